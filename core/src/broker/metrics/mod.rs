//! What a broker reports about itself: gauges, readiness, and a state dump. All are computed on
//! demand, and no decision depends on them.

mod gauges;
mod limits;
mod readiness;
mod share;
mod stopping;
mod summary;
mod tables;
mod tiering;
mod transactions;

pub use gauges::{ClusterGauges, DirGauges, Gauges, LeaderGauges, QuorumGauges, ReplicaGauges};
pub use limits::UsageCounter;
pub use share::ShareGauges;
pub(super) use summary::summary;
pub use tiering::TieringGauges;
pub use transactions::TransactionGauges;
