//! The operations that change which segments a log has. Its writer executes them, and they
//! coordinate with syncs and the journal.

mod create;
mod delete;
mod reload;
mod roll;
mod truncate;

pub(super) use create::create;
pub(super) use delete::{delete, discard};
pub(super) use reload::{reopen, restart};
pub(super) use roll::roll;
pub(super) use truncate::truncate;
