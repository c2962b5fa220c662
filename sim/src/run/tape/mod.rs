//! The tape of a run on the mesh: its plan, and what chance decided. It is a file that can be read
//! and edited, and is replayed after the code has changed: what it does not say is drawn from the
//! seed, and counted.

pub mod current;
