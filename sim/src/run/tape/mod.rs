//! The tape of a run on the mesh: its plan and its random decisions. The file can be read and
//! edited, and replayed after the code has changed. Decisions that it lacks are drawn from the
//! seed, and counted.

pub mod current;
