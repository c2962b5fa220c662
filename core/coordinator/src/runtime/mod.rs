//! What all coordinators have in common.

pub(crate) mod appends;
mod decision;

pub use appends::Mark;
pub use decision::Decision;
