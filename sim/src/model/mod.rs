//! Models. `reference` predicts the responses during a run; the rules for an idle cluster are in the crate `klamm-spec`.
//!
//! [`partition`] and [`quorum`] are small clusters of the node's own state machines, whose every schedule [`explore`] visits within a bound.

pub(crate) mod by_offset;
pub mod canon;
pub mod explore;
mod memo;
pub mod partition;
pub mod quorum;
pub(crate) mod reference;

/// What a panic says.
fn words_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("panic without a message").to_owned()
}
