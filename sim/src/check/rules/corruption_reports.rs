//! A node reports corruption only where some was injected. A false report costs a replica, and its
//! repair would hide the bug.

use crate::check::corruption::{names_log, reports_corruption};
use crate::check::rule::{Node, Rule};
use klamm_core::broker::Effect;
use klamm_metadata::invariant::Verdict;

#[derive(Debug, Default)]
pub(crate) struct CorruptionReports;

impl Rule for CorruptionReports {
    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        // A log that cannot be read counts as corrupt too.
        if let Effect::Note { text, .. } = effect
            && reports_corruption(text)
            && !text.contains("injected I/O error")
            && !node.state().losses.corruptions.iter().any(|it| names_log(text, &it.folder))
        {
            return Err(format!("corruption was reported although none was injected [{text}]"));
        }
        Ok(())
    }
}
