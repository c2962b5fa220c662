//! Ordered containers with the interface of `BTreeMap` and `BTreeSet`, and sorts, with a small
//! fraction of their code per element type (docs/internals/adr/0018). They are shared by klamm's
//! crates, and are not part of the public API.

mod iter;
mod map;
mod set;
mod sort;
#[cfg(test)]
mod tests;
mod traits;

pub use iter::{IntoIter, Iter, IterMut, Keys, Values, ValuesMut};
pub use map::{Entry, SortedMap};
pub use set::SortedSet;
pub use sort::SharedSort;
