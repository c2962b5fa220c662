//! Released types and functions, as adapters.

pub(crate) mod faults;
