//! The active controller fences and unfences a broker exactly when its heartbeats, their absence or
//! a refused connection require it (KIP-631).

use super::{Since, Step};
use klamm_metadata::controller::Record;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Request;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::records::metadata::BrokerRegistrationChangeRecord;
use std::time::Duration;

/// A broker that has refused connections more than once may stay fenced for this long.
const FLAPPING_PENALTY: Duration = Duration::from_secs(30);

/// The other brokers, according to the controller's log. Its own heartbeats never leave the
/// process.
#[derive(Debug)]
pub(super) struct Fencing(SortedMap<BrokerId, Session>);

#[derive(Debug)]
struct Session {
    epoch: i64,
    is_fenced: bool,
    is_stopping: bool,
    last_contact: Since,
    /// The end of its penalty, once it has been fenced for a refused connection.
    penalty: Option<Instant>,
}

impl Fencing {
    /// A new controller gives every broker a full session, and one that is not a voter the time to
    /// find it.
    pub(super) fn new(step: Step<'_>, voters: &[BrokerId]) -> Self {
        let grace = step.bounds.discovery(voters.len()).saturating_sub(step.bounds.session);
        let sessions =
            step.view.image().brokers().iter().filter(|(id, _)| **id != step.view.id()).map(
                |(id, it)| {
                    let last_contact = Since::exactly(if voters.contains(id) {
                        step.now
                    } else {
                        step.now.after(grace)
                    });
                    (
                        *id,
                        Session {
                            epoch: it.epoch,
                            is_fenced: it.is_fenced,
                            is_stopping: it.is_stopping,
                            last_contact,
                            penalty: None,
                        },
                    )
                },
            );
        Self(sessions.collect())
    }

    pub(super) fn check(&mut self, step: Step<'_>) -> Verdict {
        step.events.records.iter().try_for_each(|record| self.on_record(step, record))?;
        self.0.iter_mut().try_for_each(|(id, session)| session.check_deadlines(step, *id))
    }

    fn on_record(&mut self, step: Step<'_>, record: &Record) -> Verdict {
        if let Record::RegisterBroker(it) = record
            && it.broker_id != step.view.id()
        {
            let last_contact = Since::exactly(step.now);
            let penalty = self.0.get(&it.broker_id).and_then(|session| session.penalty);
            let session = Session {
                epoch: it.broker_epoch,
                is_fenced: it.fenced,
                is_stopping: it.in_controlled_shutdown,
                last_contact,
                penalty,
            };
            self.0.insert(it.broker_id, session);
        } else if let Record::UnregisterBroker(it) = record {
            self.0.remove(&it.broker_id);
        } else if let Record::BrokerRegistrationChange(change) = record
            && let Some(session) = self.0.get_mut(&change.broker_id)
        {
            session.on_change(step, change)?;
        }
        Ok(())
    }
}

impl Session {
    fn on_change(&mut self, step: Step<'_>, change: &BrokerRegistrationChangeRecord) -> Verdict {
        let id = change.broker_id;
        let silence = step.now.since(self.last_contact.earliest);
        let has_requested = heartbeats(step, id, self.epoch)
            .any(|it| it.want_fence || it.want_shut_down || self.is_stopping);
        self.is_fenced = if change.fenced == 0 { self.is_fenced } else { change.fenced > 0 };
        self.is_stopping |= change.in_controlled_shutdown > 0;
        if change.fenced > 0 && step.events.refused.contains(&id) {
            self.penalty =
                Some(self.penalty.map_or(step.now, |_| step.now.after(FLAPPING_PENALTY)));
        } else if change.fenced > 0 && !has_requested && silence < step.bounds.session {
            return Err(format!(
                "fenced a broker whose session has not expired [broker {id}, after {silence:?}]"
            ));
        } else if change.fenced < 0 && !heartbeats(step, id, self.epoch).any(is_ready) {
            return Err(format!(
                "unfenced a broker without a heartbeat that allows it [broker {id}]"
            ));
        } else if change.in_controlled_shutdown > 0 && !has_requested {
            return Err(format!(
                "began a controlled shutdown that was not requested [broker {id}]"
            ));
        }
        Ok(())
    }

    fn check_deadlines(&mut self, step: Step<'_>, id: BrokerId) -> Verdict {
        let has_registered = step
            .events
            .requests
            .iter()
            .any(|(_, it)| matches!(it, Request::BrokerRegistration(it) if it.broker_id == id));
        if has_registered || step.view.is_metadata_stalled() {
            self.last_contact.latest = self.last_contact.latest.max(step.now);
        }
        if let Some(heartbeat) = heartbeats(step, id, self.epoch).last() {
            self.last_contact = Since::exactly(step.now);
            if self.is_fenced
                && !self.is_stopping
                && is_ready(heartbeat)
                && self.penalty.is_none_or(|until| until < step.now)
            {
                return Err(format!("did not unfence a broker that has caught up [broker {id}]"));
            }
            if !self.is_fenced
                && !self.is_stopping
                && (heartbeat.want_fence || heartbeat.want_shut_down)
            {
                return Err(format!(
                    "ignored a broker's request to be fenced or to shut down [broker {id}]"
                ));
            }
        }
        let silence = step.now.since(self.last_contact.latest);
        if !self.is_fenced && silence > step.bounds.session {
            return Err(format!(
                "did not fence a broker whose session has expired [broker {id}, after {silence:?}]"
            ));
        }
        Ok(())
    }
}

fn heartbeats(
    step: Step<'_>,
    id: BrokerId,
    epoch: i64,
) -> impl Iterator<Item = &BrokerHeartbeatRequest> {
    let all =
        step.events.requests.iter().filter_map(|(_, it)| {
            if let Request::BrokerHeartbeat(it) = it { Some(it) } else { None }
        });
    all.filter(move |it| it.broker_id == id && it.broker_epoch == epoch)
}

/// A broker's epoch is the offset of its registration, which it must have applied.
fn is_ready(heartbeat: &BrokerHeartbeatRequest) -> bool {
    !heartbeat.want_fence
        && !heartbeat.want_shut_down
        && heartbeat.current_metadata_offset.0 >= heartbeat.broker_epoch
}
