//! Collects the nodes' log lines for the report.

use crate::workload::Locked;
use klamm_core::broker::io::Level;
use klamm_protocol::collections::SortedMap;
use klamm_sys::clock::Clock;
use madsim::plugin;
use madsim::task::NodeId;
use std::fmt::{Debug, Write as _};
use std::sync::{Arc, OnceLock};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// One log line: time, node, level and text.
type Line = (u64, u32, Level, String);

/// Collects the log lines of a run. Clones share the same buffer.
#[derive(Clone, Default)]
pub(super) struct Notes {
    clock: Arc<OnceLock<Clock>>,
    nodes: Locked<SortedMap<NodeId, u32>>,
    lines: Locked<Vec<Line>>,
}

impl Notes {
    /// Sets the clock that timestamps the lines. Nothing is logged before this call.
    pub(super) fn begin(&self, clock: Clock) {
        self.clock.set(clock).expect("a run begins once");
    }

    /// Attributes this machine's lines to a node.
    pub(super) fn add_machine(&self, machine: NodeId, node: u32) {
        self.nodes.lock().insert(machine, node);
    }

    /// The lines so far.
    pub(super) fn take(&self) -> Vec<Line> {
        std::mem::take(&mut *self.lines.lock())
    }
}

impl Subscriber for Notes {
    fn enabled(&self, about: &Metadata<'_>) -> bool {
        about.is_event()
            && about.target().starts_with("klamm")
            && *about.level() <= tracing::Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let Some(clock) = self.clock.get() else { return };
        // Ignore the log lines of clients.
        let Some(node) = self.nodes.lock().get(&plugin::node()).copied() else {
            return;
        };
        let level = match *event.metadata().level() {
            tracing::Level::ERROR => Level::Error,
            tracing::Level::WARN => Level::Warn,
            _ => Level::Info,
        };
        let mut text = Text::default();
        event.record(&mut text);
        self.lines.lock().push((clock.now().at.0, node, level, text.0));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// The message, followed by the named fields.
#[derive(Default)]
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let separator = if self.0.is_empty() { "" } else { " " };
        let written = if field.name() == "message" {
            write!(self.0, "{separator}{value:?}")
        } else {
            write!(self.0, "{separator}{}={value:?}", field.name())
        };
        written.expect("writing to memory does not fail");
    }
}
