//! Routes each request through admission to its handler, with the components that the handler
//! needs.

use super::api::Origin;
use super::api::admission::{Ruling, recognize_node};
use super::api::authentication::Sender;
use super::api::authorization::{Access, redact_metadata};
use super::api::client_metrics::Client;
use super::api::cluster::{ClusterView, advertised_controller};
use super::api::connections::QueuedRequest;
use super::api::share::{Components, ShareRequest};
use super::api::streams_topics;
use super::api::transactions::coordinator::CoordinatorRequest;
use super::api::transactions::markers::MarkerTargets;
use super::api::transactions::{inspect, offsets};
use super::controller::PlannedChange;
use super::coordination::caller;
use super::{Broker, legacy, log_ends};
use crate::broker::api::{
    describe_cluster, describe_compaction, describe_configs, describe_topic_partitions,
    find_coordinator, list_offsets, log_dirs, log_level, producer_snapshots, security,
    topic_metadata, versions,
};
use klamm_metadata::controller::security::{Planned, credentials, quotas};
use klamm_metadata::controller::{Plan, Planner, features, lists};
use klamm_metadata::security::Identity;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::mutant;
use klamm_protocol::request::Token;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::klamm::ReportLogEndsResponse;
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::wire::api::streams_group_heartbeat::StreamsGroupHeartbeatRequest;
use klamm_protocol::wire::api::update_features::UpdateFeaturesRequest;
use klamm_protocol::wire::api::vote::VoteResponse;
use klamm_protocol::wire::api::write_txn_markers::WriteTxnMarkersRequest;
use klamm_protocol::{Request, RequestHeader, Response};

impl Broker {
    /// Handles one request that is ready, and returns whether there was one.
    pub(super) fn handle_next_request(&mut self) -> bool {
        if let Some((origin, restricted, body)) = self.api.topic_metadata.poll_ready() {
            self.describe_topics(origin, restricted.as_ref(), &body);
            return true;
        }
        let Some((token, request)) = self.next_request() else { return false };
        self.handle_request(token, request);
        true
    }

    fn next_request(&mut self) -> Option<(Token, QueuedRequest)> {
        mutant!(RemoteSearchBlocks, (self.replicas.remote().searches() == 0).then_some(())?);
        self.api.forwarder.poll_taken_back().or_else(|| {
            self.api.next_request(&mut self.cx, &self.metadata, &self.replicas, &self.groups)
        })
    }

    pub(super) fn handle_request(&mut self, token: Token, mut request: QueuedRequest) {
        let Self { cx, metadata, api, .. } = self;
        let origin = Origin {
            token,
            version: request.header.version,
            listener: api.connections.listener(token.conn),
        };
        api.authentication.on_request(cx, token.conn, &mut request.body);
        let sender = match &request.forwarded_for {
            Some(client) => Sender::Client(client.clone()),
            None => recognize_node(
                cx,
                metadata,
                origin,
                api.authentication.sender(cx, token.conn),
                request.header.api,
            ),
        };
        let ruling = api.admission.check(cx, metadata, origin, &sender, &mut request);
        if let Some(until) = api.admission.throttling.muted_until(cx, token) {
            api.connections.throttle(cx, token.conn, until);
        }
        match ruling {
            Ruling::Handle => self.dispatch(origin, sender.restricted(&self.cx), request),
            Ruling::Forward => api.forwarder.forward(cx, token, sender, request),
            Ruling::Validate(configs) => {
                api.admission.security_configs.validate(cx, token, request, &configs)
            }
            Ruling::Reject(response) => {
                // A verification that ran before the rejection must not count for the next request.
                api.verifier.on_handled(token.conn);
                cx.reply(token, *response);
            }
            Ruling::NoSession => api.authentication.refuse(cx, origin, &request.body),
            Ruling::Disconnect(why) => cx.close(token.conn, why),
        }
    }

    /// `restricted` is the sender, if ACLs apply to it.
    fn dispatch(
        &mut self,
        origin: Origin,
        restricted: Option<&Identity>,
        QueuedRequest { header, body, batches, .. }: QueuedRequest,
    ) {
        let Self { cx, replicas, metadata, controller, api, .. } = self;
        let Origin { token, version, listener } = origin;
        let is_controller_listener = || origin.is_controller_listener(cx);
        if let Some(request) =
            legacy::upgrade_request(metadata.image(), &body, is_controller_listener)
        {
            let response = self.respond_at_once(&request);
            return self.cx.reply(token, legacy::downgrade_response(&body, response));
        }
        match body {
            Request::ReportHealth(_)
            | Request::ReportLogEnds(_)
            | Request::DescribeCompaction(_)
            | Request::FetchProducerState(_)
            | Request::DescribeLogDirs(_) => {
                let response = self.respond_at_once(&body);
                self.cx.reply(token, response);
            }

            // Records and offsets.
            Request::Produce(body) => {
                let (image, verifier) = (metadata.image(), &mut api.verifier);
                api.produce.handle(cx, image, replicas, verifier, origin, (&body, batches));
            }
            Request::Fetch(body) => {
                let throttling = &api.admission.throttling;
                api.fetch.handle(cx, metadata, replicas, throttling, (origin, restricted), body);
                api.delete_records.wake();
            }
            Request::ListOffsets(body) => {
                api.list_offsets.handle(cx, metadata.image(), replicas, origin, &body)
            }
            Request::OffsetForLeaderEpoch(body) => cx.reply(
                token,
                list_offsets::offset_for_leader_epoch(metadata.image(), replicas, &body),
            ),
            Request::DeleteRecords(body) => {
                api.delete_records.handle(cx, metadata.image(), replicas, token, &body)
            }
            Request::InitProducerId(body) if body.transactional_id.is_some() => {
                self.coordinate(origin, CoordinatorRequest::Init(body))
            }
            Request::InitProducerId(body) => api.producer_ids.handle(cx, token, &body),
            Request::AlterReplicaLogDirs(body) => {
                let response = log_dirs::alter(cx, metadata.image(), replicas, body);
                cx.reply(token, response);
            }

            // Reads of the metadata.
            Request::ApiVersions(body) => {
                api.client_metrics.on_api_versions(token.conn, &body);
                cx.reply(token, versions::describe(cx, metadata, origin, &body));
            }
            Request::Metadata(body) => {
                let sender = (origin, restricted);
                api.topic_metadata.submit(cx, metadata.image(), &self.fetchers, sender, body);
            }
            Request::DescribeCluster(body) => {
                let advertised = advertised_controller(cx, metadata.image(), listener);
                let response =
                    describe_cluster::describe(&self.cluster(origin), advertised, origin, &body);
                self.cx.reply(token, response);
            }
            Request::DescribeTopicPartitions(body) => {
                let response =
                    describe_topic_partitions::describe(&self.cluster(origin), restricted, &body);
                self.cx.reply(token, response);
            }
            Request::DescribeConfigs(body) => cx.reply(
                token,
                describe_configs::describe(cx.config(), metadata.image(), &api.log_level, &body),
            ),
            Request::IncrementalAlterConfigs(body) if log_level::is_requested(&body) => {
                let response = api.log_level.alter(cx, &body);
                cx.reply(token, response);
            }
            Request::ListConfigResources(body) => {
                cx.reply(token, lists::config_resources(metadata.image(), version, &body))
            }
            Request::ListPartitionReassignments(body) => {
                cx.reply(token, lists::reassignments(metadata.image(), &body))
            }

            // Client metrics.
            Request::GetTelemetrySubscriptions(body) => {
                let client = Client::of(&api.connections, token, &header);
                let response =
                    api.client_metrics.get_subscriptions(cx, metadata.image(), client, &body);
                cx.reply(token, response);
            }
            Request::PushTelemetry(body) => {
                let client = Client::of(&api.connections, token, &header);
                let response = api.client_metrics.push(cx, metadata.image(), client, &body);
                cx.reply(token, response);
            }

            // Groups.
            Request::FindCoordinator(body) => self.find_coordinator(origin, body),
            Request::JoinGroup(_)
            | Request::SyncGroup(_)
            | Request::Heartbeat(_)
            | Request::LeaveGroup(_)
            | Request::DescribeGroups(_)
            | Request::ListGroups(_)
            | Request::DeleteGroups(_)
            | Request::OffsetCommit(_)
            | Request::OffsetFetch(_)
            | Request::OffsetDelete(_)
            | Request::ConsumerGroupHeartbeat(_)
            | Request::ConsumerGroupDescribe(_)
            | Request::ShareGroupHeartbeat(_)
            | Request::ShareGroupDescribe(_)
            | Request::StreamsGroupDescribe(_)
            | Request::StreamsGroupTopologyDescriptionUpdate(_)
            | Request::AlterShareGroupOffsets(_)
            | Request::DeleteShareGroupOffsets(_) => {
                let sender = (token, api.connections.peer_ip(token.conn), restricted);
                self.groups.handle(cx, metadata.image(), replicas, sender, header, body);
            }
            Request::StreamsGroupHeartbeat(body) => {
                self.streams_heartbeat(token, restricted, header, *body)
            }

            // Share partitions.
            Request::ShareFetch(body) => self.share(token, restricted, body.into()),
            Request::ShareAcknowledge(body) => self.share(token, restricted, body.into()),
            Request::DescribeShareGroupOffsets(body) => {
                let with =
                    &mut Components { cx, metadata, replicas, persister: &mut self.persister };
                let groups = self.groups.coordinator();
                api.share_offsets.handle(with, (groups, &api.share), (token, restricted), body);
            }
            Request::ResumeDeadLetters(body) => {
                let (api, mut with) = self.sharing();
                let response = api.share.resume_dead_letters(&mut with, body);
                self.cx.reply(token, response);
            }
            Request::InitializeShareGroupState(_)
            | Request::ReadShareGroupState(_)
            | Request::WriteShareGroupState(_)
            | Request::DeleteShareGroupState(_)
            | Request::ReadShareGroupStateSummary(_) => {
                self.share_state.handle(cx, metadata.image(), replicas, token, &body)
            }

            // Transactions.
            Request::AddPartitionsToTxn(body) => {
                self.coordinate(origin, CoordinatorRequest::add_partitions(version, body))
            }
            Request::AddOffsetsToTxn(body) => {
                // A producer may commit offsets before any consumer has looked for its group.
                api.auto_create.create(cx, metadata, replicas, &[OFFSETS_TOPIC.to_owned()]);
                self.coordinate(origin, CoordinatorRequest::AddOffsets(body));
            }
            Request::EndTxn(body) => self.coordinate(origin, CoordinatorRequest::End(body)),
            Request::DescribeTransactions(body) => {
                self.coordinate(origin, CoordinatorRequest::describe(body))
            }
            Request::TxnOffsetCommit(body) => {
                let (groups, verifier) = (&mut self.groups, &mut api.verifier);
                offsets::commit(cx, metadata.image(), replicas, groups, verifier, origin, body);
            }
            Request::WriteTxnMarkers(body) => self.write_markers(token, header, body),
            Request::ListTransactions(body) => cx.reply(
                token,
                inspect::list_transactions(cx, self.transactions.coordinator(), body),
            ),
            Request::DescribeProducers(body) => {
                cx.reply(token, inspect::describe_producers(metadata.image(), replicas, &body))
            }

            // Authentication, ACLs, users and quotas.
            Request::SaslHandshake(body) => {
                api.authentication.handle_handshake(cx, origin, &body.mechanism)
            }
            Request::SaslAuthenticate(body) => {
                api.authentication.handle_message(cx, metadata, origin, &body.auth_bytes)
            }
            Request::DescribeAcls(body) => {
                cx.reply(token, security::describe_acls(cx, metadata.image(), &body))
            }
            Request::DescribeUserScramCredentials(body) => {
                cx.reply(token, credentials::describe(metadata.image(), &body))
            }
            Request::DescribeClientQuotas(body) => {
                cx.reply(token, quotas::describe(metadata.image(), &body))
            }
            Request::CreateAcls(ref acls) => {
                self.alter_security(origin, &body, |planner| planner.create_acls(acls))
            }
            Request::DeleteAcls(ref filters) => {
                self.alter_security(origin, &body, |planner| planner.delete_acls(filters))
            }
            Request::AlterUserScramCredentials(ref users) => {
                self.alter_security(origin, &body, |planner| planner.alter_credentials(users))
            }
            Request::AlterClientQuotas(ref quotas) => {
                self.alter_security(origin, &body, |planner| planner.alter_quotas(quotas))
            }

            // The active controller.
            Request::Envelope(body) => {
                if let Some(inner) = api.forwarder.unwrap(cx, token, body, metadata.is_active()) {
                    self.handle_request(token, inner);
                }
            }
            Request::BrokerRegistration(body) => {
                controller.handle_registration(cx, metadata, replicas, token, &body)
            }
            Request::BrokerHeartbeat(body) => {
                controller.handle_heartbeat(cx, metadata, replicas, token, &body)
            }
            Request::CreateTopics(body) => {
                let brokers = metadata.cluster_size(cx);
                self.plan(token, |planner| planner.create_topics(&body, brokers));
            }
            Request::DeleteTopics(body) => {
                self.plan(token, |planner| planner.delete_topics(version, &body))
            }
            Request::CreatePartitions(body) => {
                self.plan(token, |planner| planner.create_partitions(&body))
            }
            Request::AlterConfigs(body) => self.plan(token, |planner| planner.alter_configs(&body)),
            Request::IncrementalAlterConfigs(body) => {
                self.plan(token, |planner| planner.incremental_alter_configs(&body))
            }
            Request::ElectLeaders(body) => {
                let change = PlannedChange::Election(token, body);
                controller.change_leaders(cx, metadata, replicas, change);
            }
            Request::AlterPartitionReassignments(body) => {
                let change = PlannedChange::Reassignment(token, body);
                controller.change_leaders(cx, metadata, replicas, change);
            }
            Request::UpdateFeatures(body) => self.update_features(origin, &body),
            Request::UnregisterBroker(body) => {
                self.plan(token, |planner| planner.unregister_broker(&body))
            }
            Request::UnregisterController(body) => {
                self.plan(token, |planner| planner.unregister_controller(&body))
            }
            Request::AlterPartition(body) => {
                controller.handle_alter_partition(cx, metadata, replicas, token, &body)
            }
            Request::AllocateProducerIds(body) => {
                self.plan(token, |planner| planner.allocate_producer_ids(&body))
            }
            Request::ControllerRegistration(body) => {
                self.plan(token, |planner| planner.register_controller(&body))
            }
            Request::AssignReplicasToDirs(body) => {
                self.plan(token, |planner| planner.assign_replicas_to_dirs(&body))
            }

            // The metadata quorum. A vote that cannot be saved would hold up the winner's
            // announcement, which follows on the same connection.
            Request::Vote(_) if cx.is_metadata_stalled() => cx.reply(
                token,
                VoteResponse { error_code: ErrorCode::KAFKA_STORAGE_ERROR, ..Default::default() },
            ),
            Request::Vote(body) => metadata.with_quorum(cx, replicas, |quorum, now, tail| {
                quorum.vote(now.at, token, body, tail)
            }),
            Request::BeginQuorumEpoch(body) => {
                metadata.with_quorum(cx, replicas, |quorum, now, tail| {
                    quorum.begin_epoch(now.at, token, body, tail)
                })
            }
            Request::EndQuorumEpoch(body) => {
                metadata.with_quorum(cx, replicas, |quorum, now, tail| {
                    quorum.end_epoch(now.at, token, body, tail)
                })
            }
            Request::DescribeQuorum(body) => {
                metadata.with_quorum(cx, replicas, |quorum, now, tail| {
                    quorum.describe(now, token, body, tail)
                })
            }
            Request::AddRaftVoter(body) => {
                metadata.with_quorum(cx, replicas, |quorum, now, tail| {
                    quorum.add_voter(now.at, token, body, tail)
                })
            }
            Request::RemoveRaftVoter(body) => {
                metadata.with_quorum(cx, replicas, |quorum, now, tail| {
                    quorum.remove_voter(now.at, token, body, tail)
                })
            }
            Request::UpdateRaftVoter(body) => {
                metadata.with_quorum(cx, replicas, |quorum, now, tail| {
                    quorum.update_voter(now.at, token, body, tail)
                })
            }
            Request::FetchSnapshot(body) => {
                metadata.handle_fetch_snapshot(cx, replicas, token, &body)
            }
        }
    }

    /// Handles a request that may have arrived in a legacy encoding.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`dispatch` handles the others")]
    fn respond_at_once(&mut self, request: &Request) -> Response {
        let Self { cx, replicas, metadata, controller, dir_health, .. } = self;
        match request {
            Request::ReportHealth(body) => {
                controller.handle_health_report(cx, metadata, replicas, body).into()
            }
            Request::ReportLogEnds(body) => {
                controller.handle_log_ends(cx, metadata, replicas, &log_ends::decode(body));
                ReportLogEndsResponse::default().into()
            }
            Request::DescribeCompaction(body) => {
                describe_compaction::describe(replicas, body).into()
            }
            Request::FetchProducerState(body) => {
                producer_snapshots::fetch(metadata.image(), replicas, body).into()
            }
            Request::DescribeLogDirs(body) => {
                log_dirs::describe(cx, metadata.image(), replicas, dir_health, body).into()
            }
            other => unreachable!("{:?} has no legacy encoding", other.api()),
        }
    }

    fn find_coordinator(&mut self, origin: Origin, body: FindCoordinatorRequest) {
        let Self { cx, replicas, metadata, api, fetchers, groups, .. } = self;
        let Origin { token, version, listener } = origin;
        if let Some(topic) = find_coordinator::needed_topic(metadata.image(), version, &body) {
            api.auto_create.create(cx, metadata, replicas, &[topic.to_owned()]);
        }
        let cluster = ClusterView::new(cx, metadata.image(), replicas, fetchers, listener);
        let response = find_coordinator::find(&cluster, groups, version, body);
        cx.reply(token, response);
    }

    fn write_markers(&mut self, token: Token, header: RequestHeader, body: WriteTxnMarkersRequest) {
        let Self { cx, replicas, metadata, api, groups, .. } = self;
        let targets = MarkerTargets {
            image: metadata.image(),
            replicas,
            groups,
            verifier: &mut api.verifier,
        };
        api.markers.handle(cx, targets, token, header.client_id, body);
    }

    fn update_features(&mut self, origin: Origin, body: &UpdateFeaturesRequest) {
        let Self { cx, replicas, metadata, .. } = self;
        let (mut plan, upgrades_kraft) = features::plan_with_kraft_upgrade(
            &mut cx.planner(metadata.planned()),
            origin.version,
            body,
        );
        if upgrades_kraft
            && let Err(why) = metadata.upgrade_kraft_version(cx, replicas, body.validate_only)
        {
            plan = features::kraft_upgrade_error(why);
        }
        // Even without records of its own, the response waits until those of the quorum are
        // committed.
        self.plan(origin.token, |_| plan);
    }

    fn streams_heartbeat(
        &mut self,
        token: Token,
        restricted: Option<&Identity>,
        header: RequestHeader,
        body: StreamsGroupHeartbeatRequest,
    ) {
        let Self { cx, replicas, metadata, api, groups, .. } = self;
        let caller = caller(token, api.connections.peer_ip(token.conn), &header);
        let group = body.group_id.clone();
        let authorizer = cx.authorizer().clone();
        let denial = |topics: &[_]| {
            streams_topics::denial(&authorizer, metadata.image(), restricted, topics)
        };
        let obstacle = |topics: &[_]| denial(topics).or_else(|| api.streams_topics.failure(&group));
        let mut missing = Vec::new();
        groups.run(cx, metadata.image(), replicas, |groups, now| {
            missing = groups.streams_heartbeat(now, caller, body, &obstacle, metadata.image())
        });
        if denial(&missing).is_none() {
            let sender = api.authentication.sender(cx, token.conn);
            api.streams_topics.create(cx, &sender, header, group, missing);
        }
    }

    fn share(&mut self, token: Token, restricted: Option<&Identity>, request: ShareRequest) {
        let (api, mut with) = self.sharing();
        api.share.handle(&mut with, token, restricted, request);
    }

    fn coordinate(&mut self, origin: Origin, request: CoordinatorRequest) {
        let Self { cx, replicas, metadata, transactions, api, .. } = self;
        if request.may_need_id() {
            transactions.supply_id(|| api.producer_ids.take(cx));
        }
        api.transactions.handle(cx, metadata.image(), replicas, transactions, origin, request);
    }

    fn plan<R: Into<Response>>(
        &mut self,
        token: Token,
        plan: impl FnOnce(&mut Planner<'_>) -> Plan<R>,
    ) {
        self.controller.handle(&mut self.cx, &mut self.metadata, &mut self.replicas, token, plan);
    }

    fn alter_security(
        &mut self,
        origin: Origin,
        request: &Request,
        plan: impl FnOnce(&mut Planner<'_>) -> Planned,
    ) {
        security::alter(
            &mut self.cx,
            (&mut self.controller, &mut self.metadata, &mut self.replicas),
            (origin, request),
            plan,
        );
    }

    fn describe_topics(
        &mut self,
        origin: Origin,
        restricted: Option<&Identity>,
        body: &MetadataRequest,
    ) {
        let advertised =
            advertised_controller(&mut self.cx, self.metadata.image(), origin.listener);
        let (mut response, mut to_create) =
            topic_metadata::describe(&self.cluster(origin), advertised, origin.version, body);
        if let Some(identity) = restricted {
            let access = &mut Access::new(&mut self.cx, &self.metadata, identity, "Metadata");
            redact_metadata(access, (origin.version, body), &mut response, &mut to_create);
        }
        self.api.auto_create.create(
            &mut self.cx,
            &mut self.metadata,
            &mut self.replicas,
            &to_create,
        );
        self.cx.reply(origin.token, response);
    }

    fn cluster(&self, origin: Origin) -> ClusterView<'_> {
        ClusterView::new(
            &self.cx,
            self.metadata.image(),
            &self.replicas,
            &self.fetchers,
            origin.listener,
        )
    }
}
