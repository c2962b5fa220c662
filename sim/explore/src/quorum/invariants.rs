//! The invariants of every state. The history checks those of each decision.

use super::State;
use crate::show;
use klamm_metadata::invariant::{self, Verdict};
use klamm_testkit::quorum::offset;

impl State {
    /// Checks all nodes, whether or not the last step touched them.
    pub(super) fn check_invariants(&self) -> Verdict {
        self.check_log_matching()?;
        let committed = self.history.committed();
        let ends = self.members[..self.voters].iter().map(|member| {
            let disk = member.node.disk();
            let durable = &disk.log[..disk.durable];
            offset(durable.iter().zip(committed).take_while(|(a, b)| a == b).count())
        });
        invariant::committed_by_majority(offset(committed.len()), self.voters, ends)
            .map_err(|what| format!("committed records lost: {what}"))?;
        self.members.iter().try_for_each(|member| self.history.check_high_watermark(&member.node))
    }

    /// Raft 5.3: logs that have a record of the same epoch at the same offset are the same up to
    /// there.
    fn check_log_matching(&self) -> Verdict {
        for (i, a) in self.members.iter().enumerate() {
            for b in &self.members[i + 1..] {
                let (a, b) = (&a.node.disk().log, &b.node.disk().log);
                let last = a.iter().zip(b).rposition(|(a, b)| a.epoch == b.epoch);
                if let Some(last) = last
                    && a[..=last] != b[..=last]
                {
                    return Err(format!(
                        "two logs have the same epoch at offset {last} but differ before it: {} \
                         and {}",
                        show::list(a),
                        show::list(b)
                    ));
                }
            }
        }
        Ok(())
    }
}
