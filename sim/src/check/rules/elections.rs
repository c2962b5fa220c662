//! A voter of the metadata quorum votes once per epoch, and its epoch never decreases. An epoch has
//! one leader, which a majority has elected and which has all committed records.

use crate::check::facts::{broker_of, node_of};
use crate::check::rule::{Node, Rule, Stored};
use crate::check::{ELECTION_FILE, Facts};
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::{self, Monotonic, Verdict};
use klamm_metadata::quorum::{ElectionState, Replica as Voter};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, Ticket, Uuid};

/// Voters are identified by their directories.
#[derive(Debug)]
pub(crate) struct Elections {
    /// The election states that each node is saving.
    saving: SortedMap<(u32, Ticket), ElectionState>,
    epochs: Monotonic<Uuid, i32>,
    votes: SortedMap<(Uuid, LeaderEpoch), Voter>,
    leaders: SortedMap<LeaderEpoch, u32>,
}

impl Default for Elections {
    fn default() -> Self {
        let epochs = Monotonic::new("the voter's epoch");
        Self {
            saving: SortedMap::new(),
            epochs,
            votes: SortedMap::new(),
            leaders: SortedMap::new(),
        }
    }
}

impl Rule for Elections {
    fn on_formatted(&mut self, _: &Facts, node: u32) {
        self.on_start(node);
    }

    fn on_start(&mut self, node: u32) {
        self.saving.retain(|(of, _), _| *of != node);
    }

    fn on_store_op(&mut self, node: Node<'_>, ticket: Ticket, op: &StoreOp) -> Verdict {
        if let StoreOp::Save { name, bytes, .. } = op
            && name == ELECTION_FILE
        {
            self.saving.extend(decode(bytes).map(|election| ((node.id, ticket), election)));
        }
        Ok(())
    }

    fn on_stored(&mut self, facts: &Facts, stored: Stored<'_>) -> Verdict {
        let saved = self.saving.remove(&(stored.node, stored.ticket)).filter(|_| stored.is_ok);
        saved.map_or(Ok(()), |it| self.on_durable(facts.nodes[&stored.node].directory, it))
    }

    fn after_event(&mut self, node: Node<'_>) -> Verdict {
        let Some(epoch) = node.view.quorum_led() else { return Ok(()) };
        match self.leaders.get(&epoch) {
            None => self.on_elected(node.facts, node.id, epoch),
            Some(first) if *first == node.id => Ok(()),
            Some(first) => Err(format!(
                "two leaders of the metadata quorum in epoch {epoch}: {first} and {}",
                node.id
            )),
        }
    }
}

impl Elections {
    /// A vote that is durable on a disk counts, even if the process that saved it crashed before
    /// the save completed.
    pub(crate) fn on_disk_opened(&mut self, directory: Uuid, disk: &Disk) -> Verdict {
        let saved = disk.durable_content(ELECTION_FILE).and_then(|file| decode(&file));
        saved.map_or(Ok(()), |election| self.on_durable(directory, election))
    }

    /// An earlier copy of this directory has replaced it.
    pub(crate) fn on_rolled_back(&mut self, directory: Uuid) {
        self.epochs.reset(&directory);
    }

    pub(super) fn on_durable(&mut self, directory: Uuid, election: ElectionState) -> Verdict {
        let epoch = election.epoch;
        self.epochs.advance(directory, epoch.0)?;
        let Some(voted) = election.voted else { return Ok(()) };
        let first = *self.votes.entry((directory, epoch)).or_insert(voted);
        if first != voted {
            let [first, then] = [&first, &voted].map(show::voter);
            return Err(format!(
                "voted twice in quorum epoch {epoch}: for [{first}], then for [{then}]"
            ));
        }
        Ok(())
    }

    pub(super) fn on_elected(&mut self, facts: &Facts, node: u32, epoch: LeaderEpoch) -> Verdict {
        self.leaders.insert(epoch, node);
        let Some(replica) = facts.replica(node, View::METADATA) else { return Ok(()) };
        let me = (broker_of(node), facts.nodes[&node].directory);
        let vote = |voter: &Voter| self.votes.get(&(voter.1, epoch)).copied();
        invariant::elected(me, facts.voters_below(replica, Offset(i64::MAX)), vote)
            .map_err(|what| format!("epoch {epoch}: {what}"))?;
        // This leader need not have what later leaders have committed.
        let is_newest = self.leaders.keys().next_back() == Some(&epoch);
        let committed = facts.committed_logs.get(&View::METADATA).filter(|_| is_newest);
        committed.map_or(Ok(()), |log| log.check_present_on(replica)).map_err(|what| {
            format!("elected leader of the metadata quorum in epoch {epoch}: {what}")
        })
    }

    /// Whether the other voters know all that these nodes have promised in the quorum.
    pub(crate) fn are_promises_known(&self, facts: &Facts, nodes: &[u32]) -> bool {
        let voters = facts.first_voters.iter().map(|(id, _)| node_of(*id));
        let (victims, others): (Vec<_>, Vec<_>) = voters.partition(|it| nodes.contains(it));
        victims.iter().all(|victim| {
            !others.is_empty() && others.iter().all(|other| self.knows(facts, *other, *victim))
        })
    }

    fn knows(&self, facts: &Facts, other: u32, victim: u32) -> bool {
        let epoch = |node| self.epochs.get(&facts.nodes[&node].directory).copied();
        let log = |node| facts.replica(node, View::METADATA);
        let held = log(other).map_or(Offset::ZERO, |it| it.compared.min(it.durable));
        held >= facts.committed_high(View::METADATA)
            && log(victim).is_none_or(|it| held >= it.end)
            && epoch(other).is_some_and(|epoch| self.leaders.contains_key(&LeaderEpoch(epoch)))
            && epoch(other) >= epoch(victim)
            && self.saving.keys().all(|(node, _)| *node != victim)
    }
}

fn decode(file: &[u8]) -> Option<ElectionState> {
    ElectionState::decode(&String::from_utf8_lossy(file)).ok()
}
