//! The names of the files and folders in a log directory.

use klamm_protocol::id::Offset;

/// The marker of a clean shutdown.
pub const CLEAN_FILE: &str = "clean-shutdown";
/// Its name in Kafka, and before format version 12.
pub const KAFKA_CLEAN_FILE: &str = ".kafka_cleanshutdown";
/// The name of the bounds file before format version 12.
pub const OLD_BOUNDS_FILE: &str = "durable-bounds.tmp";
/// The state file with the directory's format version.
pub const VERSION_FILE: &str = "format-version";
pub(crate) const KAFKA_GUARD: &str = "not-for-kafka-or-older-klamm";
/// Empty folders that stop the programs which do not read [`VERSION_FILE`]. Kafka refuses the
/// first, which is no partition. Releases before format version 10 read the second as a file
/// before they change anything, and versions 10 and 11 the third.
pub(crate) const GUARDS: [&str; 3] = [KAFKA_GUARD, KAFKA_CLEAN_FILE, OLD_BOUNDS_FILE];
pub(crate) const LOCK_FILE: &str = ".lock";
pub(crate) const POINTS_FILE: &str = "recovery-point-offset-checkpoint";
/// In a log's folder.
pub(crate) const EPOCHS_FILE: &str = "leader-epoch-checkpoint";
/// In the folder of a log that may have gaps.
pub(crate) const COMPACTED_FILE: &str = "compaction-checkpoint";
/// The suffix of a compacted segment whose swap is committed.
pub(crate) const SWAP: &str = ".swap";
/// The suffix of a compaction's files before that.
pub(crate) const CLEANED: &str = ".cleaned";
/// The suffix of the file that commits the restart of a log.
pub(crate) const RESTART: &str = ".anew";
/// The suffix of a segment that was set aside. The node never reads or removes such a file.
pub const CORRUPT: &str = ".corrupt";
/// The longest name of a folder.
const NAME_BYTES_MAX: usize = 255;

/// Which of a segment's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The batches.
    Log,
    /// The offset index.
    Offsets,
    /// The time index.
    Times,
    /// The layout file, which most segments do not have.
    Layout,
}

impl Kind {
    /// All files that a segment can have.
    pub(crate) const ALL: [Self; 4] = [Self::Log, Self::Offsets, Self::Times, Self::Layout];

    /// What the file's name ends with.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Offsets => "index",
            Self::Times => "timeindex",
            Self::Layout => "layout",
        }
    }

    /// The file's path within its log directory.
    pub(crate) fn path(self, folder: &str, base: Offset) -> String {
        format!("{folder}/{:020}.{}", base.0, self.suffix())
    }
}

/// The producer snapshot at `offset`.
pub(crate) fn snapshot_path(folder: &str, offset: Offset) -> String {
    format!("{folder}/{:020}.snapshot", offset.0)
}

/// The offset that a file is named after, from its name up to the dot.
pub(crate) fn offset_of(stem: &str) -> Option<Offset> {
    (stem.len() == 20).then(|| stem.parse().ok().map(Offset)).flatten()
}

/// Whether a folder's name is `topic-partition`.
pub(crate) fn is_log_folder(name: &str) -> bool {
    name.rsplit_once('-').is_some_and(|(topic, partition)| {
        !topic.is_empty()
            && !partition.is_empty()
            && partition.len() <= 10
            && partition.bytes().all(|c| c.is_ascii_digit())
    })
}

/// The folder of a path; `""` for the root.
pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// The last component of a path.
pub(crate) fn name_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// The path of a file in a folder, which is `""` for the root.
pub(crate) fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") }
}

/// The name of a log's folder while it is created or deleted. Kafka also removes such a folder at
/// startup.
pub(crate) fn deleted_name(folder: &str, id: u64) -> String {
    suffixed(folder, &format!(".{id:032x}-delete"))
}

/// The name of a folder that was set aside.
pub(crate) fn stray_name(folder: &str, number: u64) -> String {
    suffixed(folder, &format!(".{number:032x}-stray"))
}

fn suffixed(folder: &str, suffix: &str) -> String {
    let room = NAME_BYTES_MAX - suffix.len();
    if folder.len() <= room {
        return format!("{folder}{suffix}");
    }
    let (topic, partition) = folder.rsplit_once('-').expect("a log's folder is topic-partition");
    format!("{}-{partition}{suffix}", &topic[..room - partition.len() - 1])
}

/// Whether the name is `topic-partition.ID-delete`.
pub(crate) fn is_deleted_folder(name: &str) -> bool {
    name.strip_suffix("-delete").is_some_and(is_log_folder_with_id)
}

/// Whether the name is `topic-partition.ID-stray`.
pub(crate) fn is_stray_folder(name: &str) -> bool {
    name.strip_suffix("-stray").is_some_and(is_log_folder_with_id)
}

/// Kafka's ids have 32 hexadecimal digits too.
fn is_log_folder_with_id(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(folder, id)| {
        is_log_folder(folder) && id.len() == 32 && id.bytes().all(|c| c.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_topic_partition_is_a_log() {
        for (name, is) in [
            ("t-0", true),
            ("a-b-12", true),
            ("t-0.1f-delete", false),
            ("-0", false),
            ("t-", false),
            ("lost+found", false),
        ] {
            assert_eq!(is_log_folder(name), is, "{name}");
        }
    }

    #[test]
    fn the_folder_of_the_longest_topic_can_be_deleted_and_set_aside() {
        let folder = format!("{}-12", "t".repeat(249));
        let (deleted, stray) = (deleted_name(&folder, 7), stray_name(&folder, 7));
        assert_eq!([deleted.len(), stray.len()], [NAME_BYTES_MAX; 2]);
        assert!(is_deleted_folder(&deleted) && deleted.contains("t-12."));
        assert!(!is_deleted_folder(&stray) && !is_log_folder(&stray) && is_stray_folder(&stray));
        assert!(!is_deleted_folder("backup.1-delete") && !is_deleted_folder("build-1.old-delete"));
    }
}
