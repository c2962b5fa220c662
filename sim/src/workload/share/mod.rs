//! A share group that reads the transactional topics during the faults.

pub(crate) mod dead_letters;
mod ledger;

pub(crate) use ledger::Ledger;
use ledger::Lock;

use super::SharedState;
use super::script::{Ack, Outcome, Script, ScriptActor, ShareMember, require, require_ok};
use crate::plan::transactions::{INPUT, KEYED};
use crate::plan::{Plan, ShareKnobs, ShareReset};
use crate::random::Random as _;
use crate::world::actor::{BoxedActor, ClientId};
use klamm_protocol::id::LeaderEpoch;
use klamm_protocol::rng::{self, Rng};
use std::time::Duration;

pub(crate) const GROUP: &str = "queue";
/// Two members read partition 0 of each.
pub(crate) const TOPICS: [&str; 2] = [INPUT, KEYED];
const FIRST_CLIENT: u32 = 690;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const DELIVERIES_MAX: i16 = 10;
/// How long a record is certainly locked. A node's clock may be fast.
const LOCK_MIN: Duration = Duration::from_millis(2_700);
const CONFIGS: [(&str, &str); 3] = [
    ("share.record.lock.duration.ms", "3000"),
    ("share.delivery.count.limit", "10"),
    ("share.partition.max.record.locks", "100"),
];

pub(crate) fn clients(plan: &Plan, shared: &SharedState) -> Vec<(ClientId, BoxedActor)> {
    if plan.share_group.is_none() {
        return Vec::new();
    }
    let client = |id: u32| -> (ClientId, BoxedActor) {
        let topic = TOPICS[id as usize % TOPICS.len()];
        let main = |script| run(script, plan.clone(), id, topic);
        (ClientId(id), Box::new(ScriptActor::new(shared, REQUEST_TIMEOUT, main)))
    };
    let mut all: Vec<_> = (FIRST_CLIENT..FIRST_CLIENT + 4).map(client).collect();
    if plan.dead_letters().is_some_and(|knobs| knobs.has_mistakes) {
        let plan = plan.clone();
        let operate = move |script| dead_letters::operate(script, plan);
        let operator = ScriptActor::new(shared, REQUEST_TIMEOUT, operate);
        all.push((ClientId(FIRST_CLIENT + 4), Box::new(operator)));
    }
    all
}

fn group_configs(plan: &Plan, knobs: ShareKnobs) -> Vec<(&'static str, &'static str)> {
    let reset = match knobs.reset {
        ShareReset::Earliest => "earliest",
        ShareReset::Latest => "latest",
        ShareReset::ByDuration => "by_duration:PT1S",
    };
    let isolation = if knobs.reads_committed { "read_committed" } else { "read_uncommitted" };
    let mut configs =
        vec![("share.auto.offset.reset", reset), ("share.isolation.level", isolation)];
    configs.extend(CONFIGS);
    configs.extend((!knobs.may_renew).then_some(("share.renew.acknowledge.enable", "false")));
    configs.extend(dead_letters::group_configs(plan));
    configs
}

async fn run(script: Script, plan: Plan, id: u32, topic: &'static str) {
    let mut consumer = Consumer::new(script, &plan, id, topic);
    while !consumer.script.shared().borrow().draining {
        // Errors are expected during faults. `Ledger` detects the violations.
        let has_failed = consumer.poll(true).await.is_err();
        let pause = consumer.rng.random_range(if has_failed { 200..600 } else { 10..400 });
        consumer.script.sleep(Duration::from_millis(pause)).await;
    }
}

/// `None` abandons the record, so that its lock expires.
fn choose_ack(rng: &mut Rng, is_erratic: bool) -> Option<Ack> {
    if !is_erratic {
        return Some(Ack::Accept);
    }
    match rng.random_range(0..12u32) {
        0 => None,
        1 => Some(Ack::Release),
        2 => Some(Ack::Reject),
        _ => Some(Ack::Accept),
    }
}

fn report(shared: &SharedState, verdict: Outcome) {
    if let Err(what) = verdict {
        shared.borrow_mut().violations.push(format!("share group: {what}"));
    }
}

pub(crate) struct Consumer {
    script: Script,
    id: u32,
    topic: &'static str,
    brokers: Vec<u32>,
    configs: Vec<(&'static str, &'static str)>,
    knobs: ShareKnobs,
    rng: Rng,
    member: Option<ShareMember>,
    /// These are forgotten after an error.
    leader: Option<(u32, LeaderEpoch)>,
    is_assigned: bool,
    /// The records that it has abandoned in its session with that leader.
    locks: Vec<Lock>,
    /// Whether it abandons a new record whenever it has no such lock, and continues its session
    /// while it has one. The other member of its topic then finds a lock that expires too early.
    keeps_locks: bool,
}

impl Consumer {
    pub(crate) fn new(script: Script, plan: &Plan, id: u32, topic: &'static str) -> Self {
        let brokers = plan.brokers().collect();
        let rng = rng::stream(plan.seed, &format!("share consumer {id}"));
        let knobs = plan.share_group.expect("the plan has a share group");
        Self {
            script,
            id,
            topic,
            brokers,
            configs: group_configs(plan, knobs),
            knobs,
            rng,
            member: None,
            leader: None,
            is_assigned: false,
            locks: Vec::new(),
            keeps_locks: knobs.renews && id >= FIRST_CLIENT + TOPICS.len() as u32,
        }
    }

    pub(crate) fn member(&self) -> Option<&ShareMember> {
        self.member.as_ref()
    }

    /// Fetches once, and acknowledges. If it `is_erratic`, it also releases, rejects and abandons
    /// records.
    pub(crate) async fn poll(&mut self, is_erratic: bool) -> Outcome {
        let mut locks = std::mem::take(&mut self.locks);
        let (node, epoch) = match self.leader.take() {
            Some(leader) => leader,
            None => {
                locks.clear();
                self.find_leader().await?
            }
        };
        let Self { script, topic, rng, member: Some(member), .. } = self else {
            unreachable!("`find_leader` has created it")
        };
        let (shared, sent) = (script.shared(), script.now());
        shared.borrow_mut().share.on_fetch_sent(topic);
        let fetched = member
            .fetch(node, if is_erratic { rng.random_range(1..8) } else { 50 }, rng.random())
            .await?;
        let verdict = shared.borrow_mut().share.on_fetched(
            topic,
            node,
            (sent, epoch),
            script.now(),
            fetched.as_deref().unwrap_or_default(),
        );
        report(shared, verdict);

        let received = script.now();
        let earlier = locks.len();
        let mut acks = Vec::new();
        for (offset, count) in fetched? {
            let needs_lock = is_erratic && self.keeps_locks && locks.is_empty() && count == 1;
            match choose_ack(rng, is_erratic).filter(|_| !needs_lock) {
                Some(ack) => acks.push((offset, ack)),
                None => locks.push(Lock {
                    offset,
                    node,
                    from: received,
                    until: sent.after(LOCK_MIN),
                    is_renewed: false,
                }),
            }
        }
        let done: Vec<i64> = acks
            .iter()
            .filter(|(_, ack)| *ack != Ack::Release)
            .map(|(offset, _)| *offset)
            .collect();
        let may_end_session = !self.keeps_locks || locks.is_empty();
        if !acks.is_empty() {
            shared.borrow_mut().share.on_acknowledged(topic, &acks);
            let closes = is_erratic && may_end_session && rng.random_ratio(1, 10);
            require_ok("ShareAcknowledge", member.acknowledge(&acks, closes).await?)?;
        }
        // The node's current epoch is at least the one in which it accepted the acknowledgements.
        let (leader, latest) = script.leader(node, (topic, 0)).await?;
        shared.borrow_mut().share.on_confirmed(topic, (script.now(), latest.max(epoch)), &done);
        if (leader, latest) == (node, epoch) {
            // The fetch has continued the session, so the earlier locks had not been released when
            // it was sent.
            let verdict = locks[..earlier]
                .iter()
                .try_for_each(|lock| shared.borrow().share.check_lock(topic, lock, sent));
            report(shared, verdict);
            if script.now() < sent.after(LOCK_MIN) {
                for (offset, _) in acks.iter().filter(|(_, ack)| *ack == Ack::Reject) {
                    shared.borrow_mut().share.on_rejected_in_time(topic, *offset);
                }
            }
            self.locks = locks.into_iter().filter(|lock| sent < lock.until).collect();
        }
        self.is_assigned &= !(may_end_session && rng.random_ratio(1, 20));
        self.leader = (leader == node && self.is_assigned && member.has_session(node))
            .then_some((node, latest));
        if self.knobs.renews && self.leader.is_some() {
            self.renew(node).await.inspect_err(|_| self.leader = None)?;
        }
        Ok(())
    }

    /// Renews a lock of which half is over, once.
    async fn renew(&mut self, node: u32) -> Outcome {
        let sent = self.script.now();
        let is_due = |it: &&mut Lock| !it.is_renewed && it.until < sent.after(LOCK_MIN / 2);
        let (Some(lock), Some(member)) = (self.locks.iter_mut().find(is_due), &mut self.member)
        else {
            return Ok(());
        };
        lock.is_renewed = true;
        let code = member.acknowledge(&[(lock.offset, Ack::Renew)], false).await?;
        if code.is_none() && !self.knobs.may_renew {
            report(
                self.script.shared(),
                Err("a lock was renewed although that is disabled".into()),
            );
        }
        // After the lock has expired, this may have renewed a later one.
        if code.is_none() && self.script.now() < lock.until {
            lock.until = sent.after(LOCK_MIN);
        }
        require("the session continues", member.has_session(node), true)
    }

    /// Returns a node that reports itself as the partition's leader and has the group's configs.
    async fn find_leader(&mut self) -> Outcome<(u32, LeaderEpoch)> {
        let script = &self.script;
        let source = self.brokers[self.rng.random_range(0..self.brokers.len())];
        let member = match &mut self.member {
            Some(member) => member,
            none => {
                let described = script.describe_topic(source, self.topic).await?;
                require_ok("Metadata", described.error_code)?;
                none.insert(ShareMember::new(
                    script.fork(),
                    GROUP,
                    format!("member-{}", self.id),
                    (self.topic, described.topic_id),
                ))
            }
        };
        let (node, _) = script.leader(source, (self.topic, 0)).await?;
        script.require_group_configs(node, GROUP, &self.configs).await?;
        if !self.is_assigned {
            self.is_assigned =
                member.heartbeat(script.coordinator(source, 0, GROUP).await?).await?;
        }
        let (leader, epoch) = script.leader(node, (self.topic, 0)).await?;
        if leader != node || !self.is_assigned {
            return Err("it has no assignment, or the leader changed".to_owned());
        }
        Ok((node, epoch))
    }
}
