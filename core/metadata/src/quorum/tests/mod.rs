//! Unit tests of the quorum's rules, and randomized tests of whole quorums.

mod changes;
mod elections;
mod files;
mod helpers;
mod leading;
mod schedule;
mod snapshots;
mod world;
