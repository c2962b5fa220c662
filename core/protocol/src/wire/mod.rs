//! Kafka's wire formats, without I/O. All encoding and decoding, in both directions, goes through
//! this module.

pub mod api;
pub(crate) mod apis;
#[cfg(test)]
pub(crate) mod arbitrary;
pub mod batch;
pub mod compress;
mod decode_errors;
pub mod frame;
mod limits;
mod macros;
pub(crate) mod message;
#[cfg(test)]
mod oracle;
pub mod primitive;
pub mod record;
#[cfg(test)]
mod recorded;
pub mod records;
pub mod reduce;
pub mod scan;
pub mod structure;
pub mod value;
pub mod work;

pub use frame::{Chunk, Frame, Records};
pub use message::{decode_body, encode_body};
pub use primitive::Malformed;
