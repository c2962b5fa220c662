//! The released types and functions that cannot grow, as adapters over the current ones (docs/adr/0010).
//!
//! Other modules only re-export them at their released paths. Functions are `#[inline]` or generic, so only a program that calls them compiles them.

pub(crate) mod actor;
pub(crate) mod faults;
pub(crate) mod group;
pub mod line;
mod node;
pub(crate) mod profile;
pub mod solo;

#[cfg(madsim)]
pub use crate::run::madsim;

/// The released name of [`topic_churn`](crate::workload::topic_churn).
pub mod fleeting {
    pub use crate::workload::topic_churn::TopicChurn as Fleeting;
}
