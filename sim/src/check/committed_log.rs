//! The committed records of a partition, which are learned from its leaders and never change.

use super::compacted::Keys;
use super::replica::{Content, LogEntry, Replica, Voters};
use klamm_explore::show;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;

/// The committed part of one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct CommittedLog {
    pub(super) content: Content,
    /// The voter sets, by the offset of their batch in the metadata log.
    pub(super) voters: SortedMap<Offset, Voters>,
    pub(super) high: Offset,
    /// Set only for a compacted log.
    pub(super) keys: Option<Keys>,
}

impl CommittedLog {
    /// Checks a replica that considers everything below `high` committed.
    ///
    /// # Errors
    /// Its batches differ from the committed ones, or it is a follower whose high watermark is
    /// above that of every leader.
    pub(super) fn compare(
        &mut self,
        replica: &mut Replica,
        high: Offset,
        leads: bool,
    ) -> Result<(), String> {
        if high > self.high && !leads {
            return Err(format!(
                "a follower's high watermark is {high}, but leaders have only committed up to {}",
                self.high
            ));
        }
        let from = replica.compared.max(replica.known_from());
        if from < high {
            for (base, entry) in replica.content.range(from..high) {
                match self.content.get(base) {
                    Some(other) if entry.is(other) || self.is_valid_remainder(*base, entry) => {}
                    None if *base >= self.high => {
                        self.content.insert(*base, entry.clone());
                        if let Some(keys) = &mut self.keys
                            && let Some(batch) = &entry.batch
                        {
                            keys.add_batch(batch);
                        }
                        if let Some(voters) = replica.voters.get(base) {
                            self.voters.insert(*base, voters.clone());
                        }
                    }
                    // Below the start of this leader's log. The leader that committed it has
                    // supplied its content.
                    other => {
                        return Err(format!(
                            "offset {base} holds [{entry}], but the committed batch is [{}]",
                            show::or_none(other)
                        ));
                    }
                }
            }
            // Only a compacted log may lack a batch between others.
            let mut all = self.content.range(from..high.min(replica.end));
            if self.keys.is_some()
                && let Some((base, entry)) =
                    all.find(|(base, entry)| !self.is_present_on(replica, **base, entry))
            {
                return Err(describe_mismatch(replica, *base, entry));
            }
        }
        replica.compared = replica.compared.max(high);
        self.high = self.high.max(high);
        Ok(())
    }

    /// Checks that an electable replica has all committed batches: it is durable up to their end
    /// and the last batch matches, so all earlier ones do too.
    ///
    /// # Errors
    /// It lacks committed batches.
    pub(super) fn check_durable_on(&self, replica: &Replica) -> Result<(), String> {
        self.check_present_below(replica, replica.durable)
    }

    fn check_present_below(&self, replica: &Replica, end: Offset) -> Result<(), String> {
        if end < self.high {
            return Err(format!("its log ends at {end}, below the high watermark {}", self.high));
        }
        match self
            .content
            .last_key_value()
            .filter(|(base, entry)| !self.is_present_on(replica, **base, entry))
        {
            Some((base, entry)) => Err(describe_mismatch(replica, *base, entry)),
            None => Ok(()),
        }
    }

    /// Checks that the leader of the metadata quorum has all committed batches, whether or not they
    /// are durable yet.
    ///
    /// # Errors
    /// It lacks committed batches.
    pub(super) fn check_present_on(&self, replica: &Replica) -> Result<(), String> {
        self.check_present_below(replica, replica.end)
    }

    /// Like `check_durable_on`, but compares every batch.
    ///
    /// # Errors
    /// It lacks a committed batch.
    pub(super) fn check_all_present_on(&self, replica: &Replica) -> Result<(), String> {
        match self.content.iter().find(|(base, entry)| !self.is_present_on(replica, **base, entry))
        {
            Some((base, entry)) => Err(describe_mismatch(replica, *base, entry)),
            None => self.check_durable_on(replica),
        }
    }
}

fn describe_mismatch(replica: &Replica, base: Offset, entry: &LogEntry) -> String {
    format!(
        "offset {base} holds [{}], but the committed batch is [{entry}]",
        show::or_none(replica.content.get(&base))
    )
}
