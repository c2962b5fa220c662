//! Configuration keys of the node and of the lag monitor.

use super::{of_all_releases, recorded};
use klamm::monitoring::lag::ConfigFile;
use klamm_config::{Class, class, group, topic};

#[test]
fn released_keys_are_known() {
    let is_kept = |line: &&str| match line.split_once(' ').expect("a kind and a key") {
        ("broker", key) => class(key) == Some(Class::Used),
        ("ignored", key) => matches!(class(key), Some(Class::Used | Class::Ignored)),
        ("refused", key) => class(key).is_some(),
        ("topic", key) => topic::key(key).is_some(),
        ("group", key) => group::key(key).is_some(),
        (kind, _) => panic!("unknown kind of key: {kind}"),
    };
    let keys = of_all_releases("config-keys.txt");
    let lost: Vec<&str> = keys.lines().filter(|line| !is_kept(line)).collect();
    assert!(lost.is_empty(), "released keys are no longer supported: {lost:?}");
}

#[test]
fn released_lag_keys_are_known() {
    let text = recorded("0.1.0/lag.toml");
    let file = ConfigFile::parse(&text).expect("a valid file");
    let has_unknown_key =
        |file: &ConfigFile| file.warnings().iter().any(|warning| warning.contains("unknown"));
    assert!(!has_unknown_key(&file), "{:?}", file.warnings());
    assert!(has_unknown_key(
        &ConfigFile::parse(&format!("{text}no-such-key = 1\n")).expect("only a warning")
    ));
    let secured = ConfigFile::parse(&recorded("ad398ea/lag.toml")).expect("a valid file");
    assert!(!has_unknown_key(&secured), "{:?}", secured.warnings());

    let config = file.config();
    let (cluster, settings) = (&config.clusters["local"], &config.settings);
    assert_eq!(cluster.offset_refresh.as_secs(), 7);
    assert_eq!(
        ["ab", "a", "b", "abx", "aby"].map(|group| cluster.groups.has(group)),
        [true, false, false, false, false]
    );
    assert_eq!(
        (
            settings.intervals,
            settings.min_distance.as_secs(),
            settings.expire.as_secs(),
            settings.allowed_lag
        ),
        (12, 2, 3600, 9)
    );
    assert_eq!(config.folder, Some("lag-data".into()));
    let hooks: Vec<_> =
        config.hooks.iter().map(|hook| (hook.name.as_str(), hook.interval.as_secs())).collect();
    assert_eq!(hooks, [("hook", 11), ("mail", 60)]);
}
