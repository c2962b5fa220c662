//! The marker of a log from which `klamm repair` has dropped records. It stays until the replica has led or has been re-replicated.

/// The marker's path within the log directory. The file is empty.
#[must_use]
pub fn marker_path(folder: &str) -> String {
    format!("{folder}/incomplete-after-repair")
}
