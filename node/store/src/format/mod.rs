//! The files of a log directory other than segments and the journal: their names, formats and
//! crash-safe changes.

pub(super) mod bound;
pub(super) mod bounds;
pub(super) mod checksum;
pub(super) mod deletion;
pub(super) mod inventory;
pub(super) mod io;
pub(super) mod mark;
pub(super) mod names;
pub(super) mod ownership;
pub(super) mod properties;
pub(super) mod replace;
pub(super) mod replaced;
pub(super) mod state_file;
pub(super) mod swap;
pub(super) mod version;
