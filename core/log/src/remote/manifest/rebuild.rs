//! Loads a manifest, and rebuilds it from the segments if it is corrupt, missing or outdated
//! (docs/internals/adr/0034).
//!
//! ```text
//!   load ──► read the intact manifests ──► list the segments ──► inspect the unlisted ones ──► list the manifests again
//! ```

use super::{Header, LoadStep, Manifest, ManifestLoader, RemoteSegment, Unreadable};
use crate::remote::layout::{PartitionDir, SegmentName, sequences};
use crate::remote::{RemoteFault, RemoteOp, RemoteOutcome, RemoteReply};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::{probe, required};

/// Damage counts when this many loads in a row have read the same bytes. It may have happened in
/// transit.
const CONFIRMATIONS: u8 = 3;
/// How often a request of a rebuild may fail. Starting over would repeat all downloads.
const RETRIES: u8 = 5;

#[derive(Clone, Debug)]
enum Step {
    Load(ManifestLoader),
    Read(u64),
    ListSegments,
    Inspect(SegmentName),
    Confirm,
}

/// Like a [`ManifestLoader`], but no single object is essential to it.
#[derive(Clone, Debug)]
pub struct Rebuilder {
    dir: PartitionDir,
    local_start: Offset,
    log_start: Option<Offset>,
    step: Step,
    failures: u8,
    /// The listed manifests, in ascending order.
    sequences: Vec<u64>,
    /// Why the newest cannot be loaded, and how many loads have found that.
    damage: Option<(Unreadable, u8)>,
    /// The newest manifest that could be read.
    intact: Option<Manifest>,
    segments: SortedMap<SegmentName, RemoteSegment>,
    unlisted: Vec<SegmentName>,
    newest_term: u64,
}

type Next = Result<LoadStep<Box<Rebuilder>>, String>;

impl Rebuilder {
    /// A rebuilder, and its first operation. The bucket should have all offsets below
    /// `local_start`.
    #[must_use]
    pub fn start(dir: PartitionDir, local_start: Offset) -> (Box<Self>, RemoteOp) {
        let (loader, op) = ManifestLoader::start(dir);
        let step = Step::Load(loader);
        let this = Self {
            dir,
            local_start,
            log_start: None,
            step,
            failures: 0,
            sequences: Vec::new(),
            damage: None,
            intact: None,
            segments: SortedMap::new(),
            unlisted: Vec::new(),
            newest_term: 0,
        };
        (Box::new(this), op)
    }

    /// Sets the log start offset that the metadata has. Without one, a lost manifest is taken to
    /// have started with its first segment.
    pub fn with_log_start(mut self: Box<Self>, log_start: Option<Offset>) -> Box<Self> {
        self.log_start = log_start;
        self
    }

    /// Takes the outcome of its last operation.
    ///
    /// # Errors
    /// A request keeps failing, or a writer has committed another manifest meanwhile.
    pub fn advance(mut self: Box<Self>, outcome: RemoteOutcome) -> Next {
        let reply = match (self.step.clone(), outcome) {
            (Step::Load(loader), outcome) => return self.on_load(loader, outcome),
            (step, Err(RemoteFault::Failed(_))) if self.failures < RETRIES => {
                self.failures += 1;
                return self.request(step);
            }
            (_, Err(RemoteFault::Failed(why))) => {
                return Err(format!(
                    "cannot compare {} with the manifest: {why}",
                    self.dir.segments()
                ));
            }
            (_, outcome) => outcome.ok(),
        };
        self.failures = 0;
        match self.step {
            Step::Load(_) => unreachable!("handled above"),
            Step::Read(sequence) => {
                if let Some(manifest) =
                    reply.and_then(|reply| Manifest::decode(sequence, &reply.into_content()).ok())
                {
                    self.adopt(manifest);
                }
                self.read_from(sequence + 1)
            }
            Step::ListSegments => {
                self.on_segments(&reply.map(RemoteReply::into_names).unwrap_or_default())
            }
            Step::Inspect(name) => {
                let found = reply.and_then(|reply| reply.into_inspection().ok());
                self.segments.extend(found.map(|it| (name, it.segment)));
                self.inspect_next()
            }
            Step::Confirm
                if reply.is_some_and(|reply| {
                    sequences(&reply.into_names()).max() == self.sequences.last().copied()
                }) =>
            {
                Ok(LoadStep::Done(Some(self.finish())))
            }
            Step::Confirm => Err(format!(
                "{} has changed while it was compared with the segments",
                self.dir.manifests()
            )),
        }
    }

    fn request(mut self: Box<Self>, step: Step) -> Next {
        let op = match step {
            Step::Load(_) | Step::Confirm => RemoteOp::List { dir: self.dir.manifests() },
            Step::Read(sequence) => RemoteOp::Get { key: self.dir.manifest(sequence) },
            Step::ListSegments => RemoteOp::List { dir: self.dir.segments() },
            Step::Inspect(name) => self.dir.inspect(name),
        };
        self.step = step;
        Ok(LoadStep::Next(self, op))
    }

    fn on_load(mut self: Box<Self>, loader: ManifestLoader, outcome: RemoteOutcome) -> Next {
        if let Ok(RemoteReply::Names(names)) = &outcome {
            self.sequences = sequences(names).collect();
            self.sequences.sort_unstable();
        }
        match loader.advance(outcome) {
            Ok(LoadStep::Next(loader, op)) => {
                self.step = Step::Load(loader);
                Ok(LoadStep::Next(self, op))
            }
            // A base is all that remains if the newest manifest is lost.
            Ok(LoadStep::Done(Some(manifest)))
                if !manifest.may_be_base() && manifest.end() >= self.local_start =>
            {
                Ok(LoadStep::Done(Some(manifest)))
            }
            Ok(LoadStep::Done(manifest)) => {
                self.damage = None;
                if let Some(manifest) = manifest {
                    self.adopt(manifest);
                }
                self.request(Step::ListSegments)
            }
            Err(error) if required!(ManifestNotRebuilt, error.damage.is_none()) => Err(error.why),
            Err(error) => {
                let confirmations = self
                    .damage
                    .take()
                    .filter(|(before, _)| *before == error)
                    .map_or(1, |(_, count)| count + 1);
                self.damage = Some((error, confirmations));
                let loader = ManifestLoader::start(self.dir).0;
                if confirmations < CONFIRMATIONS {
                    self.request(Step::Load(loader))
                } else {
                    self.read_from(0)
                }
            }
        }
    }

    fn read_from(self: Box<Self>, first: u64) -> Next {
        let step = self
            .sequences
            .iter()
            .find(|sequence| **sequence >= first)
            .map_or(Step::ListSegments, |sequence| Step::Read(*sequence));
        self.request(step)
    }

    fn adopt(&mut self, manifest: Manifest) {
        self.segments.extend(manifest.segments.iter().map(|segment| (segment.name, *segment)));
        self.intact = Some(manifest);
    }

    /// The newest listed manifest, if it was loaded with its base.
    fn loaded(&self) -> Option<&Manifest> {
        self.intact.as_ref().filter(|_| self.damage.is_none())
    }

    fn on_segments(mut self: Box<Self>, names: &[String]) -> Next {
        let mut names: Vec<SegmentName> =
            names.iter().filter_map(|name| SegmentName::parse(name)).collect();
        names.sort_unstable();
        self.newest_term = names.last().map_or(0, |name| name.term);
        if let Some(loaded) = self.loaded() {
            // Its writer has rejected the other unlisted ones.
            names.retain(|name| {
                name.term >= loaded.term()
                    && loaded.segments.back().is_none_or(|last| *name > last.name)
            });
        } else {
            self.segments.retain(|name, _| names.binary_search(name).is_ok());
            names.retain(|name| !self.segments.contains_key(name));
        }
        if names.is_empty() && self.damage.is_none() {
            return Ok(LoadStep::Done(self.intact));
        }
        self.unlisted = names;
        self.inspect_next()
    }

    fn inspect_next(mut self: Box<Self>) -> Next {
        let step = self.unlisted.pop().map_or(Step::Confirm, Step::Inspect);
        self.request(step)
    }

    /// Where segments overlap, the later name wins, as it did when that one was committed.
    fn chain(&self) -> Vec<RemoteSegment> {
        let mut chain: Vec<RemoteSegment> = Vec::new();
        for segment in self.segments.values().rev() {
            let end = chain.last().map_or(segment.end, |next| next.base.min(segment.end));
            if segment.base < end {
                chain.push(RemoteSegment { end, ..*segment });
            }
        }
        chain.reverse();
        chain
    }

    fn finish(self) -> Manifest {
        let mut chain = self.chain();
        let newest = self.sequences.last().copied().unwrap_or(0);
        let mut header =
            self.intact.as_ref().map_or(Manifest::empty(Offset::ZERO).header, |it| it.header);
        if let Some(loaded) = self.loaded() {
            // Uploads run side by side, so a later one may have finished alone.
            let mut end = loaded.end();
            let mut reached = 0;
            for segment in &chain {
                if segment.base > end.max(loaded.end()).max(self.local_start) {
                    break;
                }
                end = segment.end;
                reached += 1;
            }
            chain.truncate(reached);
            if chain.last().is_none_or(|last| last.end <= loaded.end()) {
                return loaded.clone();
            }
        } else if self.intact.as_ref().is_none_or(|it| it.header.sequence < newest) {
            // The segments below the lost start were deleted.
            let first =
                chain.iter().find(|it| it.end > header.start).map_or(header.start, |it| it.base);
            let first = self.log_start.map_or(first, |start| start.min(first)).max(header.start);
            header = Header { start: first, end: first, is_provisional: false, ..header };
        }
        probe!("a manifest is rebuilt from its segments");
        let epoch = chain.last().map_or(header.data_epoch, |last| last.last_epoch);
        let header = Header {
            // The next term must be above every name.
            sequence: newest.max(self.newest_term),
            leader_epoch: header.leader_epoch.max(epoch),
            data_epoch: header.data_epoch.max(epoch),
            end: chain.last().map_or(header.end, |last| last.end.max(header.end)),
            base: None,
            ..header
        };
        let why = self.damage.map_or_else(
            || format!("{} lacks the newest segments", self.dir.manifests()),
            |(error, _)| error.why,
        );
        let mut manifest = Manifest { header, rebuilt: Some(why), ..Manifest::empty(header.start) };
        for segment in chain.into_iter().filter(|it| it.end > header.start) {
            manifest.push(segment);
        }
        manifest
    }
}
