//! Authentication, authorization and quotas: the state that the metadata log holds, and the
//! decisions made from it.
//!
//! Nothing here does I/O or draws randomness. TLS and the verification of OAuth tokens are the
//! driver's work (docs/internals/adr/0012).

pub mod acl;
mod authorizer;
mod identity;
mod policy;
pub mod quota;
pub mod sasl;
pub mod scram;
mod secret;
mod state;

pub use authorizer::{
    ALLOW_EVERYONE, AUTHORIZER, Authorizer, MISSING_AUTHORIZER, STANDARD_AUTHORIZER, SUPER_USERS,
};
pub use identity::Identity;
pub(crate) use policy::Policy;
pub use secret::Secret;
pub use state::Security;
