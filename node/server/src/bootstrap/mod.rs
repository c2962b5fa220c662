//! What happens to the log directories before a node starts: inspecting them, formatting them and
//! checking their identity.

pub mod identity;
pub mod initial_voters;
pub mod preflight;
