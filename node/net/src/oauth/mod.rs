//! The parts of OAUTHBEARER that need files, HTTP or signatures: verifying a client's token, and
//! getting one's own (KIP-768).

mod claims;
mod encoding;
mod endpoint;
mod key_set;
mod signatures;
mod token;
mod token_source;
mod validator;

pub(crate) use token_source::TokenSource;
pub use validator::Validator;
