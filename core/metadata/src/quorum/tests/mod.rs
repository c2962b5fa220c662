//! Unit tests of the quorum's rules. Random tests of whole quorums are in `core/testkit/tests`.

mod changes;
mod elections;
mod files;
mod helpers;
mod leading;
mod snapshots;
