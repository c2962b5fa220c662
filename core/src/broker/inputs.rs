//! Routes timers, responses and store completions to the components that wait for them, and runs
//! the work that an input leaves behind.

use super::Broker;
use super::api::connections::QueuedRequest;
use super::api::share::Components;
use super::context::{CallOutcome, Deadline, LOCAL, Phase, StoreOutcome};
use super::dir_health::DirHealthMonitor;
use super::input::batches_of;
use super::io::{Fetched, Unreachable};
use super::record_check::ProduceBatches;
use klamm_log::remote::RemoteOutcome;
use klamm_log::store::StoreFault;
use klamm_protocol::RequestHeader;
use klamm_protocol::id::{CallId, ConnId, CorrelationId, Ticket};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::name::SHARE_STATE_TOPIC;

/// A component that has timers. Timers with the same expiry fire in this order.
#[derive(Clone, Copy, Debug)]
pub(super) enum TimerOwner {
    Api,
    Maintenance,
    Calls,
    Fetchers,
    Lifecycle,
    Controller,
    AlterPartition,
    Replicas,
    Metadata,
    Groups,
    Transactions,
    Markers,
    DirHealth,
    ShareState,
    Persister,
    ShareFetches,
    Tiering,
}

impl Broker {
    /// Runs what is due, and returns whether that may have made more work. Events are delivered
    /// after each unit of work.
    pub(super) fn run_pending_work(&mut self) -> bool {
        let mut has_run = self.drain(Self::fire_timer);
        self.groups.tick(&mut self.cx, self.metadata.image(), &mut self.replicas);
        self.transactions.tick(&mut self.cx, self.metadata.image(), &mut self.replicas);
        self.share_state.tick(&mut self.cx, self.metadata.image(), &mut self.replicas);
        self.metadata.tick_quorum(&mut self.cx, &self.replicas);
        self.api.delete_records.resume(&mut self.cx, self.metadata.image(), &self.replicas);
        self.deliver_events();
        has_run |=
            self.drain(|broker| broker.metadata.step_quorum(&mut broker.cx, &mut broker.replicas));
        self.metadata.fetch_if_idle(&mut self.cx, &self.replicas);
        has_run |= self.drain(Self::run_local_call);
        has_run |= self.lifecycle.stop_without_authorizer(
            &mut self.cx,
            &mut self.metadata,
            &mut self.replicas,
        );
        has_run |= self.drain(|Self { cx, metadata, replicas, api, .. }| {
            api.fetch.resume_next(cx, metadata, replicas, &api.admission.throttling)
        });
        self.api.log_gate.release(
            &self.cx,
            self.metadata.image(),
            &self.replicas,
            &mut self.api.connections,
        );
        has_run |= self.drain(Self::handle_next_request);
        has_run |= self.run_share_work();
        has_run |= self.api.verifier.send_ready(
            &mut self.cx,
            self.metadata.image(),
            &mut self.api.connections,
        );
        has_run |= self.markers.send_ready(&mut self.cx, self.metadata.image());
        self.fetchers.send_ready(&mut self.cx, self.metadata.image(), &self.replicas);
        has_run |= self.drain(|Self { cx, metadata, replicas, tiering, groups, .. }| {
            tiering.run(cx, metadata, replicas, &|index| groups.coordinator().offsets_in(index))
        });
        has_run
    }

    /// Requests are resumed first, so that one request to a share coordinator carries all their
    /// changes.
    fn run_share_work(&mut self) -> bool {
        let has_resumed = self.drain(|broker| {
            let (api, mut with) = broker.sharing();
            api.share.resume_next(&mut with, &api.admission.throttling)
        });
        let has_pruned = self.drain(|Self { cx, metadata, replicas, share_state, .. }| {
            share_state.prune_next(cx, metadata.image(), replicas)
        });
        let has_created = self.drain(|Self { cx, metadata, replicas, api, .. }| {
            let Some(name) = api.share.poll_missing_topic() else { return false };
            api.auto_create.create_dead_letter_topic(cx, metadata, replicas, &name);
            true
        });
        let archiving = self.share_state.take_archiving();
        let has_asked = self.resumer.send(&mut self.cx, self.metadata.image(), &archiving);
        let needs_topic = self.persister.take_needs_topic();
        if needs_topic {
            self.api.auto_create.create(
                &mut self.cx,
                &mut self.metadata,
                &mut self.replicas,
                &[SHARE_STATE_TOPIC.to_owned()],
            );
            self.deliver_events();
        }
        self.drain(|Self { cx, metadata, persister, .. }| persister.send_next(cx, metadata.image()))
            | has_resumed
            | has_pruned
            | has_created
            | has_asked
            | needs_topic
    }

    /// Repeats `step` until it returns `false`. Returns whether it ever returned `true`.
    fn drain(&mut self, step: impl Fn(&mut Self) -> bool) -> bool {
        let mut has_run = false;
        while step(self) {
            has_run = true;
            self.deliver_events();
        }
        has_run
    }

    pub(super) fn next_timer(&self) -> Option<(TimerOwner, (Instant, &'static str))> {
        let mut next: Option<(TimerOwner, (Instant, &'static str))> = None;
        let mut consider = |owner, deadline: Deadline| {
            if let Some(deadline) = deadline
                && next.is_none_or(|(_, (at, _))| deadline.0 < at)
            {
                next = Some((owner, deadline));
            }
        };
        consider(TimerOwner::Api, self.api.deadline());
        consider(TimerOwner::Maintenance, self.maintenance.deadline());
        consider(TimerOwner::Calls, self.cx.call_deadline());
        consider(TimerOwner::Fetchers, self.fetchers.deadline());
        consider(TimerOwner::Lifecycle, self.lifecycle.deadline());
        consider(TimerOwner::Controller, self.controller.deadline());
        consider(TimerOwner::AlterPartition, self.alter_partition.deadline());
        consider(TimerOwner::Replicas, self.replicas.deadline());
        consider(TimerOwner::Metadata, self.metadata.deadline());
        consider(TimerOwner::Groups, self.groups.deadline());
        consider(TimerOwner::Transactions, self.transactions.deadline());
        consider(TimerOwner::Markers, self.markers.deadline());
        consider(TimerOwner::DirHealth, DirHealthMonitor::deadline(&self.cx));
        consider(TimerOwner::ShareState, self.share_state.deadline());
        consider(TimerOwner::Persister, self.persister.deadline());
        consider(TimerOwner::ShareFetches, self.api.share.deadline());
        consider(TimerOwner::Tiering, self.tiering.deadline(&self.cx));
        next
    }

    /// Fires the earliest timer if it has expired.
    fn fire_timer(&mut self) -> bool {
        let Some((owner, _)) = self.next_timer().filter(|(_, (at, _))| *at <= self.cx.now()) else {
            return false;
        };
        let Self { cx, replicas, metadata, .. } = self;
        match owner {
            TimerOwner::Api => self.api.on_timer(cx, metadata, replicas),
            TimerOwner::Maintenance => {
                self.maintenance.on_timer(cx, metadata.image(), replicas, |partition| {
                    self.groups.is_loading(partition)
                        || self.transactions.is_loading(partition)
                        || self.share_state.is_loading(partition)
                })
            }
            TimerOwner::Calls => {
                if let Some(call) = cx.pop_expired_call() {
                    self.route_response(call, Err(Unreachable::TimedOut), Vec::new());
                }
            }
            TimerOwner::Fetchers => self.fetchers.on_timer(cx),
            TimerOwner::Lifecycle => self.lifecycle.on_timer(cx, metadata, replicas),
            TimerOwner::Controller => self.controller.on_timer(cx, metadata, replicas),
            TimerOwner::AlterPartition => {
                self.alter_partition.on_timer(cx, metadata.image(), replicas)
            }
            TimerOwner::Replicas => replicas.on_timer(cx, metadata.image()),
            TimerOwner::Metadata => metadata.on_timer(cx, replicas),
            TimerOwner::Groups => self.groups.on_timer(cx, metadata.image(), replicas),
            TimerOwner::Transactions => self.transactions.on_timer(cx, metadata.image(), replicas),
            TimerOwner::Markers => self.markers.on_timer(cx, metadata.image()),
            TimerOwner::ShareState => self.share_state.on_timer(cx, metadata.image(), replicas),
            TimerOwner::Persister => self.persister.on_timer(cx, metadata.image()),
            TimerOwner::ShareFetches => self.api.share.on_timer(&mut Components {
                cx,
                metadata,
                replicas,
                persister: &mut self.persister,
            }),
            TimerOwner::Tiering => self.tiering.on_timer(cx, metadata.image(), replicas),
            TimerOwner::DirHealth => {
                self.dir_health.on_timer(cx, metadata, replicas, self.fetchers.unreachable());
                self.fetchers.probe_failing_brokers(cx, metadata.image());
                replicas.restart_stalled_moves(cx, metadata.image());
                self.controller.on_health_checked(cx);
                self.api.connections.on_health_checked(cx);
                self.fetchers.on_health_checked(cx, replicas);
                self.api.fetch.on_health_checked(
                    cx,
                    metadata,
                    replicas,
                    &self.api.admission.throttling,
                );
            }
        }
        true
    }

    /// Handles a request that this node has sent to itself, or the response to one.
    fn run_local_call(&mut self) -> bool {
        if let Some((call, version, body)) = self.cx.poll_local_request() {
            let header = RequestHeader {
                api: body.api(),
                version,
                correlation: CorrelationId(0),
                client_id: None,
            };
            let batches = ProduceBatches::checked(batches_of(&body)).submitted;
            self.handle_request(
                Token { conn: LOCAL, seq: call.0 },
                QueuedRequest::new(&self.cx, header, body, batches),
            );
        } else if let Some((call, body)) = self.cx.poll_local_response() {
            self.on_response(call, Ok(body), Vec::new());
        } else {
            return false;
        }
        true
    }

    pub(super) fn on_response(&mut self, call: CallId, outcome: CallOutcome, batches: Fetched) {
        if self.cx.complete_call(call) {
            self.route_response(call, outcome, batches);
        }
    }

    pub(super) fn on_receiving(&mut self, call: CallId) {
        let Self { cx, replicas, metadata, .. } = self;
        cx.restart_call_timeout(call);
        self.fetchers.on_receiving(cx, metadata.image(), call);
        metadata.on_receiving(cx, replicas, call);
    }

    fn route_response(&mut self, call: CallId, outcome: CallOutcome, batches: Fetched) {
        let Self { cx, replicas, metadata, api, .. } = self;
        self.lifecycle.check_cluster_id(cx, &outcome);
        if self.fetchers.awaits_call(call) {
            self.fetchers.on_response(cx, metadata.image(), replicas, call, outcome, batches);
            api.topic_metadata.recheck(cx, metadata.image(), &self.fetchers);
        } else if metadata.awaits_call(call) {
            metadata.on_response(cx, replicas, call, outcome, batches);
        } else if self.lifecycle.awaits_call(call) {
            self.lifecycle.on_response(cx, metadata, replicas, call, outcome);
        } else if self.alter_partition.awaits_call(call) {
            self.alter_partition.on_response(cx, metadata.image(), replicas, call, outcome);
        } else if replicas.awaits_call(call) {
            replicas.on_response(cx, metadata.image(), call, outcome);
        } else if self.controller.awaits_call(call) {
            self.controller.on_response(cx, metadata, replicas, call, &outcome);
        } else if self.dir_health.awaits_call(call) {
            self.dir_health.on_response(cx, metadata.image(), replicas, call, outcome);
        } else if self.maintenance.awaits_call(call) {
            self.maintenance.on_response(
                cx,
                metadata.image(),
                replicas,
                (call, outcome),
                |partition| {
                    self.groups.is_loading(partition)
                        || self.transactions.is_loading(partition)
                        || self.share_state.is_loading(partition)
                },
            );
        } else if self.markers.awaits_call(call) {
            self.markers.on_response(cx, call, outcome);
        } else if self.persister.awaits_call(call) {
            self.persister.on_response(cx, metadata.image(), call, outcome);
        } else if self.resumer.awaits_call(call) {
            self.resumer.on_response(call);
        } else if api.share.awaits_call(call) {
            let with = &mut Components { cx, metadata, replicas, persister: &mut self.persister };
            api.share.on_response(with, call, outcome);
        } else if api.verifier.awaits_call(call) {
            api.verifier.on_response(cx, &mut api.connections, call, outcome);
        } else if api.forwarder.awaits_call(call) {
            api.forwarder.on_response(cx, call, outcome);
        } else if api.producer_ids.awaits_call(call) {
            api.producer_ids.on_response(cx, call, outcome);
        } else if api.streams_topics.awaits_call(call) {
            api.streams_topics.on_response(cx, call, outcome);
        } else {
            assert!(api.auto_create.awaits_call(call), "no component waits for call {call}");
            api.auto_create.on_response(cx, call, outcome);
        }
    }

    /// Some operations have no component waiting for them, but any can reveal a failed directory.
    pub(super) fn on_stored(&mut self, ticket: Ticket, outcome: StoreOutcome) {
        self.cx.complete_ticket(ticket);
        if let Err(StoreFault::Offline { dir, why }) = &outcome {
            self.replicas.on_directory_failed(&mut self.cx, self.metadata.image(), *dir, why);
            self.deliver_events();
        }
        self.route_stored(ticket, outcome);
    }

    pub(super) fn route_stored(&mut self, ticket: Ticket, outcome: StoreOutcome) {
        let Self { cx, replicas, metadata, api, .. } = self;
        if replicas.awaits(ticket) {
            replicas.on_stored(cx, metadata.image(), ticket, outcome);
        } else if api.fetch.awaits(ticket) {
            api.fetch.on_stored(cx, metadata, replicas, &api.admission.throttling, ticket, outcome);
        } else if api.list_offsets.awaits(ticket) {
            api.list_offsets.on_stored(cx, metadata.image(), replicas, ticket, outcome);
        } else if metadata.awaits(ticket) {
            metadata.on_stored(cx, replicas, ticket, outcome);
        } else if self.maintenance.awaits(ticket) {
            self.maintenance.on_stored(cx, metadata.image(), replicas, ticket, outcome);
        } else if self.groups.awaits(ticket) {
            self.groups.on_stored(cx, metadata.image(), replicas, ticket, outcome);
        } else if self.transactions.awaits(ticket) {
            self.transactions.on_stored(cx, metadata.image(), replicas, ticket, outcome);
        } else if self.share_state.awaits(ticket) {
            self.share_state.on_stored(cx, metadata.image(), replicas, ticket, outcome);
        } else if api.share.awaits(ticket) {
            api.share.on_stored(
                &mut Components { cx, metadata, replicas, persister: &mut self.persister },
                ticket,
                outcome,
            );
        } else if self.lifecycle.awaits(ticket) {
            self.lifecycle.on_stored(cx, replicas, &outcome);
        } else if self.tiering.awaits(ticket) {
            self.tiering.on_stored(cx, metadata.image(), replicas, ticket, outcome);
        }
    }

    pub(super) fn on_remote(&mut self, ticket: Ticket, outcome: RemoteOutcome) {
        if self.replicas.remote().awaits(ticket) {
            self.replicas.remote_mut().on_outcome(&mut self.cx, ticket, outcome);
        } else if self.cx.phase() != Phase::Stopping {
            let written = self.cx.written_generation();
            self.tiering.on_remote(
                &mut self.cx,
                self.metadata.image(),
                &mut self.replicas,
                ticket,
                outcome,
            );
            if self.cx.written_generation() != written {
                self.lifecycle.heartbeat_now(&self.cx);
            }
        }
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.api.on_closed(&mut self.replicas, conn);
        let (api, mut with) = self.sharing();
        api.share.on_closed(&mut with, conn);
        api.share_offsets.on_closed(with.persister, conn);
        self.controller.on_connection_closed(&mut self.cx, self.metadata.image(), conn);
    }
}
