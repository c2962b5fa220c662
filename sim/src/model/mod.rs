//! The reference model, which predicts the responses during a run. The rules for an idle cluster
//! are in the crate `klamm-spec`.

pub(crate) mod by_offset;
pub(crate) mod reference;
