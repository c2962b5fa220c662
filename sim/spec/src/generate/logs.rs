//! Actions on logs.

use super::{Action, actions};

pub(super) const ACTIONS: &[Action] = actions![];
