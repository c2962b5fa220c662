//! A partition's log.

#[derive(Clone, Debug, Default)]
pub(crate) struct Log {}

impl Log {
    /// Whether nothing was ever appended.
    pub(crate) fn is_unused(&self) -> bool {
        true
    }
}
