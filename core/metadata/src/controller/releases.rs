//! Kafka's releases, and the feature levels that a new cluster starts with.
//!
//! Source: Kafka's `MetadataVersion`, `Feature` and `Formatter`.

use super::bootstrap::{METADATA_VERSION, METADATA_VERSION_OF_DIRECTORIES};
use super::features::{METADATA_FEATURE, METADATA_VERSION_OF_ELR, SUPPORTED};
use super::image::{ELR_FEATURE, GROUP_FEATURE, SHARE_FEATURE, STREAMS_FEATURE};
use klamm_protocol::wire::api::api_versions::TRANSACTION_FEATURE;
use std::ops::RangeInclusive;

/// The releases that klamm can run beside, each with the `metadata.version` levels that it added.
pub const RELEASES: [(&str, RangeInclusive<i16>); 6] = [
    ("3.9", 21..=21),
    ("4.0", 22..=25),
    ("4.1", 26..=27),
    ("4.2", 28..=29),
    ("4.3", 30..=30),
    ("4.4", 31..=METADATA_VERSION),
];

/// The `metadata.version` of a release such as `4.3` or `4.3.1`, or of a name such as `4.4-IV1`.
///
/// # Errors
/// It is not one of `RELEASES`.
pub fn metadata_version_of(text: &str) -> Result<i16, String> {
    let of_release = |(release, levels): &(&str, RangeInclusive<i16>)| {
        let rest = text.strip_prefix(release)?;
        match rest.strip_prefix("-IV") {
            Some(index) => levels.clone().nth(index.parse().ok()?),
            None => (rest.is_empty() || rest.starts_with('.')).then_some(*levels.end()),
        }
    };
    RELEASES.iter().find_map(of_release).ok_or_else(|| {
        format!("expected one of {}", RELEASES.map(|(release, _)| release).join(", "))
    })
}

/// The level of each feature in a new cluster. `metadata.version` is the first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialLevels([(&'static str, i16); 6]);

impl Default for InitialLevels {
    fn default() -> Self {
        Self::defaults_at(METADATA_VERSION)
    }
}

impl InitialLevels {
    /// Kafka's defaults.
    fn defaults_at(metadata_version: i16) -> Self {
        let since = |first: i16| i16::from(metadata_version >= first);
        Self([
            (METADATA_FEATURE, metadata_version),
            (ELR_FEATURE, since(26)),
            (GROUP_FEATURE, since(22)),
            (SHARE_FEATURE, since(28) + since(31)),
            (STREAMS_FEATURE, since(29)),
            (TRANSACTION_FEATURE, 2 * since(24)),
        ])
    }

    /// The `chosen` levels, of which the last counts. Other features have their default at that
    /// `metadata.version`.
    ///
    /// # Errors
    /// klamm cannot serve a level, or it lacks the level that it depends on.
    pub fn new(chosen: &[(&str, i16)]) -> Result<Self, String> {
        for (name, level) in chosen {
            let Some((_, min, max)) = SUPPORTED.iter().find(|(feature, ..)| feature == name) else {
                let known: Vec<_> = SUPPORTED.iter().map(|(feature, ..)| *feature).collect();
                return Err(format!("cannot set {name}: expected one of {}", known.join(", ")));
            };
            let min =
                if *name == METADATA_FEATURE { METADATA_VERSION_OF_DIRECTORIES } else { *min };
            if !(min..=*max).contains(level) {
                return Err(format!("cannot set {name}={level}: klamm supports {min} to {max}"));
            }
        }
        let last = |name| chosen.iter().rfind(|(it, _)| *it == name).map(|(_, level)| *level);
        let defaults = Self::defaults_at(last(METADATA_FEATURE).unwrap_or(METADATA_VERSION));
        let levels = Self(defaults.0.map(|(name, level)| (name, last(name).unwrap_or(level))));
        if levels.get(ELR_FEATURE) > 0 && levels.get(METADATA_FEATURE) < METADATA_VERSION_OF_ELR {
            return Err(format!("{ELR_FEATURE}=1 needs {METADATA_FEATURE} 4.0-IV1 or later"));
        }
        Ok(levels)
    }

    /// Each feature with its level, which may be 0.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, i16)> {
        self.0.into_iter()
    }

    pub(super) fn get(&self, feature: &str) -> i16 {
        self.iter().find(|(name, _)| *name == feature).map_or(0, |(_, level)| level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(chosen: &[(&str, i16)]) -> Result<[i16; 6], String> {
        Ok(InitialLevels::new(chosen)?.0.map(|(_, level)| level))
    }

    #[test]
    fn each_release_has_kafkas_default_levels() {
        for (release, expected) in [
            ("3.9", [21, 0, 0, 0, 0, 0]),
            ("4.0-IV1", [23, 0, 1, 0, 0, 0]),
            ("4.0", [25, 0, 1, 0, 0, 2]),
            ("4.1", [27, 1, 1, 0, 0, 2]),
            ("4.2-IV0", [28, 1, 1, 1, 0, 2]),
            ("4.3.1", [30, 1, 1, 1, 1, 2]),
            ("4.4-IV0", [31, 1, 1, 2, 1, 2]),
            ("4.4", [33, 1, 1, 2, 1, 2]),
        ] {
            let level = metadata_version_of(release).expect("it is known");
            assert_eq!(levels(&[(METADATA_FEATURE, level)]), Ok(expected), "{release}");
        }
        for unknown in ["3.8", "4.5", "4.40", "4.4-IV3", "4", ""] {
            let why = "expected one of 3.9, 4.0, 4.1, 4.2, 4.3, 4.4";
            assert_eq!(metadata_version_of(unknown), Err(why.to_owned()), "{unknown}");
        }
    }

    #[test]
    fn chosen_levels_replace_the_defaults_if_they_are_supported() {
        assert_eq!(levels(&[(SHARE_FEATURE, 1), (ELR_FEATURE, 0)]), Ok([33, 0, 1, 1, 1, 2]));
        let refusal = |chosen: &[(&str, i16)]| levels(chosen).expect_err("it is refused");
        assert_eq!(
            refusal(&[(SHARE_FEATURE, 3)]),
            "cannot set share.version=3: klamm supports 0 to 2"
        );
        assert_eq!(
            refusal(&[(METADATA_FEATURE, 34)]),
            "cannot set metadata.version=34: klamm supports 17 to 33"
        );
        assert_eq!(
            refusal(&[(METADATA_FEATURE, 22), (ELR_FEATURE, 1)]),
            "eligible.leader.replicas.version=1 needs metadata.version 4.0-IV1 or later"
        );
    }
}
