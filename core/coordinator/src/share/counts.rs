//! Counts what becomes of the records of a share group.

/// Numbers of records by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Accepted by a member.
    pub accepted: i64,
    /// Available again after a release, a lock timeout or the end of a session.
    pub released: i64,
    /// Rejected by a member.
    pub rejected: i64,
    /// Archived after a rejection or at the delivery limit.
    pub archived: i64,
    /// Those of `archived` that have no dead letter, or were deleted before they could be copied.
    pub discarded: i64,
}

impl Counts {
    /// Adds `other` to each number.
    pub fn add(&mut self, other: Self) {
        self.accepted += other.accepted;
        self.released += other.released;
        self.rejected += other.rejected;
        self.archived += other.archived;
        self.discarded += other.discarded;
    }

    /// Each number with the name of its field.
    pub fn by_outcome(self) -> [(&'static str, i64); 5] {
        [
            ("accepted", self.accepted),
            ("released", self.released),
            ("rejected", self.rejected),
            ("archived", self.archived),
            ("discarded", self.discarded),
        ]
    }
}
