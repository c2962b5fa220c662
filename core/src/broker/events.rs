//! Delivers the events of the components to the layers above them, and completed requests to their
//! connections.

use super::Broker;
use super::api::cluster::ClusterView;
use super::api::leader_hints;
use super::api::share::Components;
use super::context::{Completion, LOCAL};
use super::controller::ControllerEvent;
use super::coordination::{Requester, Results};
use super::lifecycle::LifecycleEvent;
use super::metadata::MetadataEvent;
use super::replica::{Leadership, ReplicaEvent};
use crate::broker::Effect;
use klamm_config::keys;
use klamm_config::limits::Limits;
use klamm_coordinator::transaction;
use klamm_log::store::Stored;
use klamm_metadata::controller::Change;
use klamm_metadata::controller::image::ResourceKind;
use klamm_protocol::Response;
use klamm_protocol::guard;
use klamm_protocol::id::CallId;
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;

impl Broker {
    /// Runs until no event is left. Lower layers go first, so a handler never sees a layer below it
    /// with undelivered events from an earlier step.
    pub(super) fn deliver_events(&mut self) {
        loop {
            if let Some(event) = self.replicas.poll_event() {
                self.on_replica_event(event);
            } else if let Some(event) = self.metadata.poll_event() {
                self.on_metadata_event(event);
            } else if let Some(event) = self.controller.poll_event() {
                self.on_controller_event(event);
            } else if let Some(event) = self.lifecycle.poll_event() {
                self.on_lifecycle_event(event);
            } else if let Some(event) = self.transactions.poll_event() {
                self.on_transaction_event(event);
            } else if let Some((shard, id)) = self.markers.poll_written() {
                let Self { cx, replicas, metadata, transactions, .. } = self;
                transactions.run(cx, metadata.image(), replicas, |coordinator, now| {
                    coordinator.on_markers_written(now, shard, &id)
                });
            } else if let Some((group, task)) = self.groups.poll_share_task() {
                self.persister.submit_task(&self.cx, self.metadata.image(), group, task);
            } else if let Some((requester, results)) = self.persister.poll_completed() {
                self.on_share_results(requester, results);
            } else if let Some(completion) = self.cx.poll_completion() {
                self.on_completion(completion);
            } else if let Some(id) = self.replicas.poll_changed() {
                self.api.fetch.on_partition_changed(id);
                self.fetchers.on_partition_changed(&self.replicas, id);
                self.tiering.on_partition_changed(&self.replicas, id);
                let (api, mut with) = self.sharing();
                api.share.on_partition_changed(&mut with, id);
            } else {
                return;
            }
        }
    }

    fn on_replica_event(&mut self, event: ReplicaEvent) {
        let Self { cx, replicas, metadata, api, .. } = self;
        match event {
            ReplicaEvent::ProduceCompleted { wait, code } => {
                api.produce.on_completed(cx, wait, code);
                api.markers.on_completed(cx, wait, code);
            }
            ReplicaEvent::FetchWoken(token) => api.fetch.wake(token),
            ReplicaEvent::LowWatermarksChanged => api.delete_records.wake(),
            ReplicaEvent::Coordinator { topic, id, change } => {
                self.groups.on_leadership(cx, metadata.image(), replicas, &topic, id, change);
                self.transactions.on_leadership(cx, metadata.image(), replicas, &topic, id, change);
                self.share_state.on_leadership(cx, metadata.image(), replicas, &topic, id, change);
                // The first producer would otherwise have to retry.
                if change == Leadership::Gained && &*topic == TRANSACTIONS_TOPIC {
                    api.producer_ids.prefetch(cx);
                }
            }
            ReplicaEvent::StartedFollowing { id, leader } => {
                self.fetchers.add_partition(cx, replicas, id, leader)
            }
            ReplicaEvent::StoppedFollowing { id, leader } => {
                self.fetchers.remove_partition(cx, id, leader)
            }
            ReplicaEvent::FollowerFlushed { id, leader } => self.fetchers.on_flushed(id, leader),
            ReplicaEvent::IsrProposed { id, is_repeat } => {
                self.alter_partition.on_proposed(cx, replicas, id, is_repeat)
            }
            ReplicaEvent::CreationFinished(id) => self.controller.on_log_created(cx, id),
            ReplicaEvent::TopicDeleted { name, id } => {
                self.groups.run(cx, metadata.image(), replicas, |groups, now| {
                    groups.topic_deleted(now, &name, id)
                })
            }
            ReplicaEvent::DiskSpaceRecovered => self.lifecycle.on_disk_space_recovered(cx),
            ReplicaEvent::TieredStartRequested => self.lifecycle.heartbeat_now(cx),
            ReplicaEvent::MetadataLog(event) => metadata.on_log_event(cx, replicas, event),
            ReplicaEvent::TimeFound { ticket, outcome } => {
                self.route_stored(ticket, outcome.map(Stored::Found))
            }
        }
    }

    /// Gives the components the limits of the current image. Broker configs change them, and so do
    /// snapshots.
    fn refresh_limits(&mut self) {
        let (cx, image) = (&mut self.cx, self.metadata.image());
        let limits = Limits::new(image.layers(cx.config()));
        if guard!(LimitsReadOnce, limits != self.replicas.limits()) {
            self.replicas.set_limits(limits);
            self.groups.run(cx, image, &mut self.replicas, |groups, _| groups.set_limits(limits));
            self.transactions.run(cx, image, &mut self.replicas, |transactions, _| {
                transactions.set_limits(limits)
            });
            self.share_state.run(cx, image, &mut self.replicas, |share_state, _| {
                share_state.set_limits(limits)
            });
        }
    }

    /// Gives the coordinators the expiration times that the nodes agree on.
    fn refresh_expirations(&mut self) {
        let (cx, image) = (&self.cx, self.metadata.image());
        self.groups
            .set_offsets_retention(cx.property(image, keys::OFFSETS_RETENTION_MINUTES).into());
        self.transactions
            .set_id_expiration(cx.property(image, keys::TRANSACTIONAL_ID_EXPIRATION_MS).into());
    }

    fn on_metadata_event(&mut self, event: MetadataEvent) {
        let is_broker_config = |change: &Change| matches!(change, Change::Configured { resource } if resource.kind == ResourceKind::Broker);
        if !matches!(&event, MetadataEvent::Committed { changes, .. } if !changes.iter().any(is_broker_config))
        {
            self.refresh_limits();
            self.refresh_expirations();
        }
        self.transactions.on_metadata_changed(self.metadata.image());
        let Self { cx, replicas, metadata, api, .. } = self;
        match event {
            MetadataEvent::Loaded => {
                self.lifecycle.join(cx, metadata.image(), replicas);
                self.alter_partition.start(cx);
                api.connections.on_phase_changed(cx);
                // A node without the broker role never reaches `LifecycleEvent::Serving`.
                if !cx.quorum_config().roles.broker {
                    self.maintenance.start_scrubber(cx);
                    replicas.start_without_broker(cx, metadata.image());
                }
            }
            MetadataEvent::Committed { changes, proposals, mut creating } => {
                creating.retain(|id| replicas.is_being_created(metadata.image(), *id));
                self.controller.on_committed(cx, &changes, &proposals, &creating);
                if changes.is_empty() {
                    return;
                }
                self.groups.on_metadata_changed(&changes);
                self.tiering.on_metadata_changed(cx, metadata.image(), &changes);
                self.lifecycle.note_handover_requests(cx, metadata.image(), &changes);
                self.lifecycle.on_metadata_changed(cx, metadata, replicas);
                api.delete_records.wake();
                api.share.on_metadata_changed();
                api.topic_metadata.recheck(cx, metadata.image(), &self.fetchers);
                api.auto_create.on_metadata_changed(metadata.image());
            }
            MetadataEvent::ProposalsLost(proposals) => {
                self.controller.on_proposals_lost(&proposals)
            }
            MetadataEvent::ReadyToActivate => self.controller.activate(cx, metadata, replicas),
            MetadataEvent::Following { has_leader } => {
                self.controller.deactivate(cx, metadata);
                // A controller notices a broker's death by the connection of its heartbeats, so the
                // new one needs a heartbeat at once.
                if has_leader {
                    self.lifecycle.heartbeat_now(cx);
                }
            }
        }
        // Last, so that the response to a change of credentials precedes the end of their sessions.
        self.api.authentication.on_metadata_changed(
            &mut self.cx,
            self.metadata.image().security(),
            &self.api.connections,
        );
    }

    fn on_controller_event(&mut self, event: ControllerEvent) {
        match event {
            ControllerEvent::Activated => {
                self.lifecycle.heartbeat_now(&self.cx);
                self.api.forwarder.on_activated(&mut self.cx);
            }
            ControllerEvent::Abandoned { token, api } => {
                self.api.forwarder.redirect(&mut self.cx, token, api)
            }
        }
    }

    fn on_lifecycle_event(&mut self, event: LifecycleEvent) {
        let Self { cx, replicas, metadata, .. } = self;
        match event {
            LifecycleEvent::Registered => {
                replicas.send_assignments(cx, metadata.image());
                self.alter_partition.send(cx, replicas);
                self.fetchers.on_registered();
            }
            LifecycleEvent::Serving => {
                self.maintenance.start(cx, metadata.image());
                self.tiering.start(cx, metadata.image());
                metadata.start_retention(cx);
                self.api.connections.on_phase_changed(cx);
            }
        }
    }

    fn on_transaction_event(&mut self, event: transaction::Event) {
        let Self { cx, replicas, metadata, markers, api, .. } = self;
        match event {
            transaction::Event::Completed(part, outcome) => {
                api.transactions.on_completed(cx, metadata.image(), part, outcome)
            }
            transaction::Event::WriteMarkers(decided) => {
                // Without a leader, `Unloaded` follows.
                if let Some(leader) = replicas
                    .resolve(metadata.image(), TRANSACTIONS_TOPIC, decided.shard)
                    .and_then(|id| replicas.leader(id))
                {
                    markers.add(cx, metadata.image(), decided, leader.epoch);
                }
            }
            transaction::Event::Unloaded(shard) => markers.cancel(shard),
        }
    }

    fn on_share_results(&mut self, requester: Requester, results: Results) {
        let Self { cx, metadata, replicas, persister, api, .. } = self;
        let image = metadata.image();
        match requester {
            Requester::Group(group) => {
                let results: Vec<_> =
                    results.into_iter().map(|(id, result)| (id, result.map(drop))).collect();
                self.groups.run(cx, image, replicas, |groups, now| {
                    groups.on_share_results(now, &group, &results, image)
                });
            }
            Requester::Partition(key) => api.share.on_state_results(
                &mut Components { cx, metadata, replicas, persister },
                &key,
                results,
            ),
            Requester::Describe(token) => api.share_offsets.on_results(
                &mut Components { cx, metadata, replicas, persister },
                token,
                results,
            ),
        }
    }

    fn on_completion(&mut self, completion: Completion) {
        let Self { cx, api, .. } = self;
        match completion {
            Completion::Response(token, mut body) => {
                if matches!(
                    body,
                    Response::Produce(_)
                        | Response::Fetch(_)
                        | Response::ShareFetch(_)
                        | Response::ShareAcknowledge(_)
                ) {
                    let cluster = ClusterView::new(
                        cx,
                        self.metadata.image(),
                        &self.replicas,
                        &self.fetchers,
                        api.connections.listener(token.conn),
                    );
                    leader_hints::add(&cluster, &mut body);
                }
                if let Some(until) =
                    api.admission.on_completed(cx, &self.metadata, token, Some(&mut body))
                {
                    api.connections.throttle(cx, token.conn, until);
                }
                if matches!(body, Response::AlterUserScramCredentials(_)) {
                    api.authentication.on_credentials_altered(cx, token.conn);
                }
                // A node that is about to become the active controller forwards to itself.
                api.forwarder.wrap(token, &mut body);
                if token.conn == LOCAL {
                    cx.push_local_response(CallId(token.seq), body)
                } else {
                    api.connections.complete(cx, token, Some(body))
                }
            }
            Completion::Silent(token) => {
                if let Some(until) = api.admission.on_completed(cx, &self.metadata, token, None) {
                    api.connections.throttle(cx, token.conn, until);
                }
                api.connections.complete(cx, token, None);
            }
            Completion::Close(conn, why) => {
                if api.connections.listener(conn).is_some() {
                    cx.emit(Effect::Close { conn, why });
                    self.on_closed(conn);
                }
            }
        }
    }
}
