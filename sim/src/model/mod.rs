//! What the checks share with the response model, which is in the crate `klamm-spec`.

pub(crate) mod by_offset;
pub(crate) mod reference;

pub(crate) use klamm_spec::reads::with_topics;
