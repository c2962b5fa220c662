//! Delivers input to the nodes of a mesh and executes their effects.

use super::{Event, Mesh, PendingCrash, Step};
use crate::check::Oracle;
use crate::cluster::link::{self, ClientMessage, LinkId, Outgoing, ToNode};
use crate::cluster::node::Done;
use crate::cluster::peers::Peers;
use crate::report::State;
use crate::world::bucket::Pending;
use crate::world::disk::Disk;
use klamm_core::broker::io::{Halt, Unreachable};
use klamm_core::broker::{Effect, Input, ProduceBatches, View};
use klamm_protocol::id::{CallId, ConnId, CorrelationId, LogId, Ticket};
use klamm_protocol::probe;
use klamm_protocol::wire::{Chunk, Records};
use klamm_protocol::{ApiKey, Response};
use klamm_server::observer::Activity;

/// One inspection of a node in this many is a full one.
const FULL_INSPECTION_EVERY: u64 = 256;
/// After this many metadata records a node shares its metadata with the others, so that large
/// clusters fit into memory.
const SHARED_EVERY: u64 = 1_000;

impl Mesh {
    pub(super) fn deliver_to_node(&mut self, id: LinkId) -> Step {
        let Some(link) = self.links.get(id) else { return Step::Event };
        let now = self.timeline.now();
        let until = self.held_until(link, true);
        let node = link.node;
        let listener = link.listener;
        let is_down = self.hosts[&node].node.broker().is_none();
        // A voter's former addresses still resolve to it. Otherwise its vote might be needed to
        // elect the leader that has to record its new address (KIP-853).
        let has_left = listener.0 == 0
            && link
                .address_index
                .is_some_and(|address_index| address_index != self.hosts[&node].address_index);
        let link = self.links.get_mut(id).expect("it was checked above");
        if until > now {
            link.last_to_node = link.last_to_node.max(until);
            self.timeline.at(until, Event::ToNode { link: id });
            return Step::Event;
        }
        let Some(what) = link.to_node.pop_front() else { return Step::Event };
        let (is_open, client) = (link.open, link.client);
        let conn = ConnId(id.0);
        match what {
            ToNode::Connect if is_down && now < self.hosts[&node].teardown_until => {
                self.send_to_client(id, ClientMessage::Connected);
                self.close_link(id);
            }
            ToNode::Connect if is_down || has_left || self.net.is_refusing(node, now) => {
                self.end_link(id, true)
            }
            ToNode::Connect => {
                self.links.get_mut(id).expect("it was checked above").open = true;
                self.send_to_client(id, ClientMessage::Connected);
                let at = self.now_at(node);
                self.counts.inputs += 1;
                probe::drain_recent(drop);
                self.host_mut(node).node.accept(at, conn, client, listener);
                return self.process_input(node);
            }
            ToNode::Request { header, body, batches } if is_open => {
                self.recorder.record(|recording| recording.on_arrival(now, id, true));
                self.trace.record(now, node, "request", &*body);
                let batches = ProduceBatches::checked(batches);
                return self.input(node, Input::Request { conn, header, body: *body, batches });
            }
            ToNode::Close if is_open => {
                self.links.remove(id);
                return self.input(node, Input::Closed { conn });
            }
            ToNode::Request { .. } | ToNode::Close => {}
        }
        Step::Event
    }

    pub(in crate::cluster) fn input(&mut self, id: u32, input: Input) -> Step {
        let now = self.now_at(id);
        self.counts.inputs += 1;
        // Probes that clients hit do not belong to this node.
        probe::drain_recent(drop);
        self.oracle.on_input(id, &input);
        self.host_mut(id).node.handle_input(now, input);
        self.process_input(id)
    }

    pub(super) fn disk_done(&mut self, id: u32, incarnation: u64, number: u64) -> Step {
        let now = self.timeline.now();
        let host = &self.hosts[&id];
        if host.node.incarnations() != incarnation {
            return Step::Event;
        }
        if host.paused_until > now {
            self.timeline.at(host.paused_until, Event::Disk { node: id, incarnation, number });
            return Step::Event;
        }
        host.node.latency().finish(number);
        probe::drain_recent(drop);
        self.run_until_blocked(id, false)
    }

    pub(super) fn remote_done(
        &mut self,
        id: u32,
        incarnation: u64,
        ticket: Ticket,
        pending: Pending,
    ) -> Step {
        let (now, host) = (self.timeline.now(), &self.hosts[&id]);
        if host.node.incarnations() == incarnation && host.paused_until > now {
            self.timeline
                .at(host.paused_until, Event::Remote { node: id, incarnation, ticket, pending });
            return Step::Event;
        }
        let outcome = self.oracle.bucket().expect("the run has a bucket").finish(pending);
        if host.node.incarnations() != incarnation || host.node.broker().is_none() {
            return Step::Event;
        }
        self.input(id, Input::Remote { ticket, outcome })
    }

    pub(super) fn node_tick(&mut self, id: u32, incarnation: u64) -> Step {
        let now = self.timeline.now();
        let host = self.host_mut(id);
        if host.node.incarnations() != incarnation || host.tick.is_none_or(|at| at > now) {
            return Step::Event;
        }
        host.tick = None;
        if host.paused_until > now {
            let until = host.paused_until;
            host.tick = Some(until);
            self.timeline.at(until, Event::NodeTick { node: id, incarnation });
            return Step::Event;
        }
        let at = self.now_at(id);
        probe::drain_recent(drop);
        self.host_mut(id).node.handle_input(at, Input::Tick);
        self.process_input(id)
    }

    /// Executes a node's effects and polls its store until it has to wait for time to pass.
    pub(super) fn process_input(&mut self, id: u32) -> Step {
        self.run_until_blocked(id, true)
    }

    /// Like `process_input`, but the broker may have had no input since its last inspection: most
    /// disk operations complete without an input to the broker.
    fn run_until_blocked(&mut self, id: u32, mut has_input: bool) -> Step {
        const ITERATIONS_MAX: u32 = 1_000_000;
        let mut step = Step::Event;
        for iteration in 0.. {
            assert!(
                iteration < ITERATIONS_MAX,
                "node {id} is in a busy loop: it keeps working while no time passes"
            );
            if self.crash_if_disk_is_due(id) {
                return step;
            }
            self.check_probe_trigger(id);
            while let Some(effect) = self.host_mut(id).node.poll_effect() {
                if let Some(halted) = self.execute(id, effect) {
                    return halted;
                }
                if self.crash_if_effect_is_due(id) {
                    return step;
                }
            }
            if std::mem::take(&mut self.host_mut(id).has_sent_new_state) {
                self.inspect_changes(id);
            }
            if has_input && let Some(broker) = self.hosts[&id].node.broker() {
                broker.check();
            }
            let done = self.poll_node(id);
            has_input |= done.is_some();
            match done {
                None => break,
                Some(Done::Stored { ticket, is_ok }) => self.on_stored(id, ticket, is_ok),
                Some(Done::Opened) => {
                    self.oracle.on_disk_opened(id, self.hosts[&id].node.disk());
                    self.record_state(id, State::Up, "finished recovery");
                    step = Step::Opened(id);
                }
                Some(Done::Failed(why)) => {
                    self.record_state(id, State::Down, &why);
                    return Step::Halted(id, why);
                }
                Some(Done::Closed) => {
                    self.record_state(id, State::Down, "stopped");
                    return Step::Halted(id, "stopped".to_owned());
                }
                Some(Done::Read { link, read, bytes }) => self.read_done(id, link, read, bytes),
            }
        }
        if self.crash_if_disk_is_due(id) {
            return step;
        }
        // Check the probes that its store has hit.
        self.check_probe_trigger(id);
        self.schedule_disk_operations(id);
        if has_input {
            self.inspect_changes(id);
            self.schedule_tick(id);
        }
        step
    }

    /// Takes the node's next completion, and shows the results of its store to the oracle.
    fn poll_node(&mut self, id: u32) -> Option<Done> {
        let now = self.now_at(id);
        let host = self.hosts.get_mut(&id).expect("the node belongs to this mesh");
        let incarnation = host.node.incarnations();
        host.node.poll_completion(now, &mut |view, disks, activity| {
            if let Activity::Recovered(recovered) = activity {
                self.oracle.on_recovered(id, disks, recovered);
            } else if let Activity::Input(Input::Stored { ticket, outcome }) = activity {
                self.oracle.on_store_result(id, disks, *ticket, outcome);
                if outcome.is_err() {
                    self.oracle.check_node(id, incarnation, view);
                }
            }
        })
    }

    fn on_stored(&mut self, id: u32, ticket: Ticket, is_ok: bool) {
        self.oracle.on_store_completed(id, ticket, is_ok);
        self.oracle.check_epoch_checkpoint(id, ticket, is_ok, self.hosts[&id].node.disks());
        self.counts.inputs += 1;
        if let Some(log) = self.oracle.take_cleaned_log(id, ticket) {
            self.compare_files(id, Some(log));
        }
    }

    /// Inspects a node that is about to crash. Its decisions count, because other nodes may have
    /// received them.
    pub(super) fn inspect_before_exit(&mut self, id: u32) {
        while let Some(effect) = self.host_mut(id).node.poll_effect() {
            if let Some(broker) = self.hosts[&id].node.broker() {
                self.oracle.on_effect(
                    id,
                    self.hosts[&id].node.incarnations(),
                    broker.view(),
                    &effect,
                );
            }
        }
        self.inspect_changes(id);
    }

    /// Inspects all nodes fully at the end of a run.
    pub(crate) fn inspect_all_fully(&mut self) {
        for id in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.hosts.get_mut(&id).expect("listed above").inspections = FULL_INSPECTION_EVERY - 1;
            self.inspect_changes(id);
        }
    }

    /// Inspects what has changed, and periodically everything, so that unreported changes are
    /// detected too.
    fn inspect_changes(&mut self, id: u32) {
        let host = self.hosts.get_mut(&id).expect("the node belongs to this mesh");
        host.inspections += 1;
        let oracle = &mut self.oracle;
        let recorder = &self.recorder;
        let incarnation = host.node.incarnations();
        let now = self.timeline.now();
        host.node.inspect(host.inspections.is_multiple_of(FULL_INSPECTION_EVERY), |view| {
            oracle.check_node(id, incarnation, view);
            recorder.record(|recording| recording.on_view(now, id, view, oracle));
        });
        let applied = host.node.broker().map_or(0, |broker| broker.view().applied().0);
        if applied.abs_diff(host.shared_at) >= SHARED_EVERY {
            host.shared_at = applied;
            host.node.share_metadata(oracle.image());
        }
    }

    /// Compares a node's compacted logs with what was appended to them. `only` restricts this to
    /// one log.
    pub(crate) fn compare_files(&mut self, id: u32, only: Option<LogId>) {
        let node = &self.hosts[&id].node;
        if let Some(broker) = node.broker() {
            self.oracle.compare_files(id, broker.view(), node.disks(), only);
        }
    }

    /// Inspects a node, if it is running.
    pub(crate) fn inspect<T>(
        &mut self,
        id: u32,
        with: impl FnOnce(&mut Oracle, View<'_>, &[Disk]) -> T,
    ) -> Option<T> {
        let node = &self.hosts[&id].node;
        Some(with(&mut self.oracle, node.broker()?.view(), node.disks()))
    }

    /// Resumes the operations that a node's stalled disk has released.
    pub(crate) fn poll_store(&mut self, id: u32) {
        let node = &self.hosts[&id].node;
        if !node.is_down() {
            self.timeline.after(
                0,
                Event::Disk { node: id, incarnation: node.incarnations(), number: u64::MAX },
            );
        }
    }

    fn schedule_disk_operations(&mut self, id: u32) {
        let host = &self.hosts[&id];
        let incarnation = host.node.incarnations();
        for (number, duration) in host.node.latency().take_started() {
            self.timeline.after(duration, Event::Disk { node: id, incarnation, number });
        }
    }

    pub(super) fn schedule_tick(&mut self, id: u32) {
        let host = self.host_mut(id);
        let Some(deadline) = host.node.deadline().map(|at| host.clock.when(at)) else { return };
        if host.tick.is_some_and(|at| at <= deadline) {
            return;
        }
        host.tick = Some(deadline);
        let incarnation = host.node.incarnations();
        self.timeline.at(deadline, Event::NodeTick { node: id, incarnation });
    }

    fn crash_if_effect_is_due(&mut self, id: u32) -> bool {
        let host = self.host_mut(id);
        let Some(PendingCrash { effects, power }) = &mut host.pending_crash else { return false };
        if *effects > 0 {
            *effects -= 1;
            return false;
        }
        let power = *power;
        self.crash(id, power);
        true
    }

    /// Whether the disk operation at which the node crashes has begun.
    fn crash_if_disk_is_due(&mut self, id: u32) -> bool {
        let host = &self.hosts[&id];
        let Some(PendingCrash { power, .. }) = host.pending_crash else { return false };
        let is_over = host.node.latency().is_crash_due();
        if is_over {
            self.crash(id, power);
        }
        is_over
    }

    fn execute(&mut self, id: u32, effect: Effect) -> Option<Step> {
        self.counts.effects += 1;
        let now = self.timeline.now();
        if let Some(broker) = self.hosts[&id].node.broker() {
            self.oracle.on_effect(id, self.hosts[&id].node.incarnations(), broker.view(), &effect);
            if matches!(effect, Effect::Halt { why: Halt::Stopped }) {
                self.oracle.check_clean_shutdown(id, broker.view(), self.hosts[&id].node.disks());
            }
        }
        match effect {
            Effect::Reply { conn, correlation, version: _, body } => {
                self.trace.record(now, id, "reply", &body);
                if self.oracle.may_reveal_high_watermark(&body) {
                    self.host_mut(id).has_sent_new_state = true;
                }
                self.check_acknowledgement_trigger(id, &body);
                self.reply(id, LinkId(conn.0), correlation, body);
            }
            Effect::Store { ticket, op } => {
                self.trace.record(now, id, "store", &op);
                if let Some((after, power)) =
                    self.swaps.as_ref().and_then(|swaps| swaps.crashes_in(id, &op))
                {
                    self.crash_after(id, after, power);
                    self.counts.swaps += 1;
                }
                self.host_mut(id).node.start_operation(ticket, op);
            }
            Effect::Remote { ticket, op } => {
                self.trace.record(now, id, "remote", &op);
                let pending = self.oracle.bucket().expect("the run has a bucket").start(now, op);
                let incarnation = self.hosts[&id].node.incarnations();
                self.timeline
                    .at(pending.ends, Event::Remote { node: id, incarnation, ticket, pending });
            }
            Effect::Close { conn, why } => {
                self.trace.record(now, id, "close", &why);
                self.end_link(LinkId(conn.0), false);
            }
            Effect::Note { level, text } => {
                self.trace.record(now, id, "note", &text);
                self.recorder.record(|recording| recording.on_log_line(now, id, level, &text));
                self.notes.push((now, id, level, text));
            }
            Effect::Halt { why } => {
                self.trace.record(now, id, "halt", &why);
                return self.halt(id, why);
            }
            Effect::Call { call, to, version, body } => {
                self.trace.record(now, id, "call", &body);
                self.counts.snapshot_chunks += u64::from(body.api() == ApiKey::FetchSnapshot);
                self.record_proposal(id, &to, &body);
                self.call(id, call, to, version, body);
            }
            Effect::HangUp { call } => {
                self.trace.record(now, id, "hang up", &call);
                self.hang_up(id, call);
            }
            // Flow control belongs to the driver, which the madsim tier runs.
            Effect::Done { .. } | Effect::Mute { .. } | Effect::Unmute { .. } => {}
            Effect::Security(_) | Effect::SetLogLevel { .. } => {
                unreachable!("the node drops these")
            }
            Effect::CheckRecords { .. } | Effect::ProduceDecided { .. } => {
                unreachable!("the mesh checks records before the broker gets them")
            }
        }
        None
    }

    fn halt(&mut self, id: u32, why: Halt) -> Option<Step> {
        self.inspect_before_exit(id);
        self.end_links_of(id);
        self.end_calls_of(id, true);
        match &why {
            Halt::Stopped => self.record_state(id, State::Closing, "shutting down on request"),
            Halt::Unregistered { why }
            | Halt::Misconfigured { why }
            | Halt::DirsOffline { why }
            | Halt::Metadata { why }
            | Halt::MetadataConflict { why } => self.record_state(id, State::Down, why),
        }
        let node = &mut self.host_mut(id).node;
        match why {
            Halt::Stopped => {
                node.close();
                None
            }
            Halt::Unregistered { why }
            | Halt::Misconfigured { why }
            | Halt::DirsOffline { why }
            | Halt::Metadata { why }
            | Halt::MetadataConflict { why } => {
                node.crash(false);
                Some(Step::Halted(id, why))
            }
        }
    }

    // --- responses ---

    fn reply(&mut self, node: u32, id: LinkId, correlation: CorrelationId, mut body: Response) {
        let regions = link::regions_of(&mut body);
        let host = self.host_mut(node);
        let read = (!regions.is_empty()).then(|| host.node.read(id, regions));
        let Some(link) = self.links.get_mut(id) else { return };
        link.outgoing.push_back(Outgoing { correlation, body, read });
        self.flush(id);
    }

    fn read_done(&mut self, node: u32, id: LinkId, read: u64, bytes: Option<bytes::Bytes>) {
        let waiting = self
            .links
            .get_mut(id)
            .and_then(|link| link.outgoing.iter_mut().find(|out| out.read == Some(read)));
        let Some(out) = waiting else { return };
        let Some(bytes) = bytes else {
            // A driver must do the same when a file is shorter than expected.
            let conn = ConnId(id.0);
            self.end_link(id, false);
            let now = self.now_at(node);
            self.oracle.on_input(node, &Input::Closed { conn });
            self.host_mut(node).node.handle_input(now, Input::Closed { conn });
            return;
        };
        link::fill(&mut out.body, bytes);
        out.read = None;
        self.flush(id);
    }

    fn flush(&mut self, id: LinkId) {
        loop {
            let Some(link) = self.links.get_mut(id) else { return };
            if link.outgoing.front().is_none_or(|out| out.read.is_some()) {
                return;
            }
            let out = link.outgoing.pop_front().expect("it was checked above");
            let mut body = out.body;
            make_records_contiguous(&mut body);
            if let Some(awaited) = link.awaited.get(&out.correlation) {
                body =
                    link::prepare_response(awaited, out.correlation, body, self.net.config.bytes);
            }
            self.send_to_client(
                id,
                ClientMessage::Response { correlation: out.correlation, body: Box::new(body) },
            );
        }
    }

    // --- calls to other nodes ---

    pub(in crate::cluster) fn peers_of(&mut self, node: u32) -> &mut Peers {
        &mut self.host_mut(node).peers
    }

    /// Fails the calls as lost after a short delay.
    pub(in crate::cluster) fn fail_calls_later(&mut self, node: u32, calls: Vec<CallId>) {
        let incarnation = self.hosts[&node].node.incarnations();
        if !calls.is_empty() {
            self.timeline.after(0, Event::Lost { node, incarnation, calls });
        }
    }

    pub(super) fn calls_lost(&mut self, node: u32, incarnation: u64, calls: Vec<CallId>) -> Step {
        let mut step = Step::Event;
        for call in calls {
            if self.hosts[&node].node.incarnations() == incarnation
                && let halted @ Step::Halted(..) =
                    self.complete_call(node, call, Err(Unreachable::Lost))
            {
                step = halted;
            }
        }
        step
    }
}

/// Makes each partition's records contiguous, as a consumer reads them from a socket.
fn make_records_contiguous(body: &mut Response) {
    let Response::Fetch(fetch) = body else { return };
    for partition in fetch.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
        if let Some(records) = &mut partition.records
            && !matches!(records.0.as_slice(), [] | [Chunk::Bytes(_)])
            && let Some(whole) = records.bytes()
        {
            *records = if whole.is_empty() {
                Records::default()
            } else {
                Records(vec![Chunk::Bytes(whole)])
            };
        }
    }
}
