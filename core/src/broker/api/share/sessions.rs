//! Share sessions: the partitions from which each member fetches on this broker. A session lasts
//! until it or its connection is closed.
//!
//! A fetch examines only the partitions that were queued since they last had nothing, so idle
//! partitions cost nothing.

use super::request::{CLOSE, OPEN, ShareRequest};
use klamm_coordinator::share::{Holder, ShareKey};
use klamm_protocol::ApiKey;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::ConnId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::request::Token;
use std::collections::VecDeque;
use std::sync::Arc;

/// The partitions of all sessions together, and of one.
const PARTITIONS_MAX: usize = 200_000;
const SESSION_PARTITIONS_MAX: usize = 20_000;

#[derive(Clone, Debug)]
struct Session {
    group: Arc<str>,
    member: Arc<str>,
    conn: ConnId,
    /// That of the next request.
    epoch: i32,
    /// Whether each is in `queue`.
    partitions: SortedMap<PartitionId, bool>,
    queue: VecDeque<PartitionId>,
    /// The latest fetch, which may have been answered.
    waiting: Option<Token>,
}

impl Session {
    /// Returns whether the partition was not queued yet.
    fn queue(&mut self, id: PartitionId) -> bool {
        let is_new = self
            .partitions
            .get_mut(&id)
            .is_some_and(|is_queued| !std::mem::replace(is_queued, true));
        self.queue.extend(is_new.then_some(id));
        is_new
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    all: SortedMap<Holder, Session>,
    by_member: SortedMap<(Arc<str>, Arc<str>), Holder>,
    last_holder: Holder,
    partitions: usize,
}

impl Sessions {
    /// Finds or opens the session of a request, and advances its epoch. A member that opens its
    /// session again keeps its locks.
    pub(super) fn admit(
        &mut self,
        conn: ConnId,
        request: &ShareRequest,
        sessions_max: usize,
    ) -> Result<Holder, ErrorCode> {
        let (group, member) = (request.group.clone(), request.member.clone());
        let known = self.by_member.get(&(group.clone(), member.clone())).copied();
        let is_new = |id: &&PartitionId| {
            known.is_none_or(|holder| !self.all[&holder].partitions.contains_key(id))
        };
        let added = if request.api == ApiKey::ShareFetch {
            request.partitions.keys().filter(is_new).count()
        } else {
            0
        };
        let own = known.map_or(0, |holder| self.all[&holder].partitions.len());
        let is_full =
            self.partitions + added > PARTITIONS_MAX || own + added > SESSION_PARTITIONS_MAX;
        let holder = match known {
            None if request.epoch != OPEN => return Err(ErrorCode::SHARE_SESSION_NOT_FOUND),
            Some(holder) if ![OPEN, CLOSE, self.all[&holder].epoch].contains(&request.epoch) => {
                return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
            }
            _ if is_full && request.epoch != CLOSE => {
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }
            None if self.all.len() >= sessions_max => {
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }
            Some(holder) => holder,
            None => {
                self.last_holder = (1..)
                    .map(|step| self.last_holder.wrapping_add(step))
                    .find(|it| !self.all.contains_key(it))
                    .expect("one is free");
                self.by_member.insert((group.clone(), member.clone()), self.last_holder);
                let (partitions, queue) = Default::default();
                self.all.insert(
                    self.last_holder,
                    Session { group, member, conn, epoch: OPEN, partitions, queue, waiting: None },
                );
                self.last_holder
            }
        };
        let session = self.all.get_mut(&holder).expect("it was found or added");
        (session.conn, session.epoch) = (conn, request.epoch.checked_add(1).unwrap_or(1));
        Ok(holder)
    }

    /// Applies a request's changes of partitions. Returns those that were added, and those that
    /// were removed afterwards.
    pub(super) fn update(
        &mut self,
        holder: Holder,
        request: &ShareRequest,
    ) -> (Vec<PartitionId>, Vec<PartitionId>) {
        let Some(session) = self.all.get_mut(&holder).filter(|_| request.api == ApiKey::ShareFetch)
        else {
            return Default::default();
        };
        let added: Vec<_> = request
            .partitions
            .keys()
            .copied()
            .filter(|id| !session.partitions.contains_key(id))
            .collect();
        session.partitions.extend(added.iter().map(|id| (*id, true)));
        session.queue.extend(&added);
        let removed: Vec<_> = if request.epoch == OPEN {
            session
                .partitions
                .extract_if(.., |id, _| !request.partitions.contains_key(id))
                .map(|(id, _)| id)
                .collect()
        } else {
            request
                .forgotten
                .iter()
                .copied()
                .filter(|id| session.partitions.remove(id).is_some())
                .collect()
        };
        if !removed.is_empty() {
            session.queue.retain(|id| session.partitions.contains_key(id));
        }
        self.partitions = self.partitions + added.len() - removed.len();
        (added, removed)
    }

    /// Returns the session's share partitions, and its latest fetch.
    pub(super) fn remove(&mut self, holder: Holder) -> (Vec<ShareKey>, Option<Token>) {
        let Some(Session { group, member, partitions, waiting, .. }) = self.all.remove(&holder)
        else {
            return Default::default();
        };
        self.by_member.remove(&(group.clone(), member));
        self.partitions -= partitions.len();
        (partitions.into_keys().map(|id| ShareKey { id, group: group.clone() }).collect(), waiting)
    }

    pub(super) fn contains(&self, holder: Holder) -> bool {
        self.all.contains_key(&holder)
    }

    pub(super) fn set_waiting(&mut self, holder: Holder, token: Token) {
        if let Some(session) = self.all.get_mut(&holder) {
            session.waiting = Some(token);
        }
    }

    /// Queues a partition behind the others. Returns the fetch to wake.
    pub(super) fn queue(&mut self, holder: Holder, id: PartitionId) -> Option<Token> {
        let session = self.all.get_mut(&holder)?;
        session.queue(id).then_some(session.waiting)?
    }

    /// Returns the fetches to wake.
    pub(super) fn queue_all(&mut self) -> impl Iterator<Item = Token> {
        self.all.values_mut().filter_map(|session| {
            let idle = session
                .partitions
                .iter_mut()
                .filter_map(|(id, is_queued)| (!std::mem::replace(is_queued, true)).then_some(*id));
            session.queue.extend(idle);
            session.waiting
        })
    }

    /// Takes the first queued partition that `is_done` does not exclude. Those that it excludes are
    /// behind all older ones.
    pub(super) fn next_queued(
        &mut self,
        holder: Holder,
        is_done: &dyn Fn(PartitionId) -> bool,
    ) -> Option<ShareKey> {
        let session = self.all.get_mut(&holder)?;
        session.queue.rotate_left(session.queue.iter().position(|id| !is_done(*id))?);
        let id = session.queue.pop_front()?;
        session.partitions.insert(id, false);
        Some(ShareKey { id, group: session.group.clone() })
    }

    pub(super) fn of_connection(&self, conn: ConnId) -> Vec<Holder> {
        self.all
            .iter()
            .filter(|(_, session)| session.conn == conn)
            .map(|(holder, _)| *holder)
            .collect()
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.all.values().map(|session| session.conn)
    }
}
