//! The report of one run, as a self-contained HTML file or as text.
//!
//! A [`Recorder`] records events during the run, without affecting it. The recording is reduced to
//! a [`Report`] that is small enough for a page, which is then written to a file.

mod data;
mod downsample;
mod finding;
mod groups;
mod messages;
mod operations;
pub mod outcome;
mod page;
mod recording;
mod story;
mod text;

pub use data::{Report, RunInfo};
pub use finding::Witness;
pub use page::page;
pub use text::text;

pub(crate) use messages::End;
pub(crate) use recording::{Recording, State};

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

/// Records the events of a run. The default one is disabled and costs nothing. Clones share the
/// recording.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Option<Rc<RefCell<Recording>>>);

impl Recorder {
    /// Creates an enabled recorder.
    #[must_use]
    pub fn on() -> Self {
        Self(Some(Rc::default()))
    }

    /// Calls `record` with the recording, if the recorder is enabled.
    pub(crate) fn record(&self, record: impl FnOnce(&mut Recording)) {
        if let Some(recording) = &self.0 {
            record(&mut recording.borrow_mut());
        }
    }

    /// Builds the report from everything recorded, even if the run ended in a panic.
    #[must_use]
    pub fn report(&self, info: RunInfo) -> Report {
        let mut recording = self
            .0
            .as_ref()
            .map(|recording| std::mem::take(&mut *recording.borrow_mut()))
            .unwrap_or_default();
        recording.copy_histories();
        Report::of(recording, info)
    }
}

/// Writes a report: as text if the file name ends in `.txt`, otherwise as HTML.
///
/// # Errors
/// If the file cannot be written.
pub fn write(report: &Report, path: &Path) -> std::io::Result<()> {
    let is_text = path.extension().is_some_and(|extension| extension == "txt");
    std::fs::write(path, if is_text { text(report) } else { page(report) })
}
