//! Actions on groups and offsets.

use super::{Action, actions};
use crate::client::{Client, Outcome};

pub(super) const ACTIONS: &[Action] = actions![];

pub(super) async fn clean_up(_client: &mut Client<'_>) -> Outcome {
    Ok(())
}
