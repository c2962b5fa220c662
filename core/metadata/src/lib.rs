//! The cluster's metadata: the KRaft quorum that commits it, the controller that plans its changes,
//! the image that results from them, and the ACLs, users and quotas in that image.
//!
//! It never touches a log, a socket or a disk. The image changes only by replaying records.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod controller;
pub mod invariant;
pub mod quorum;
pub mod security;
