//! Finds the cluster to restore in the bucket, and reads its catalog and group offsets.

use super::Error;
use super::store::{Store, in_parallel};
use klamm_core::config::remote::Owner;
use klamm_core::remote::{Catalog, Generation, GroupOffset, SharedTopic, Uploaded, layout};
use klamm_core::time::Timestamp;

const OWN_COPY: &str =
    "To restore from a backup of the cluster's own folder, copy that into its bucket under another name of 16 hexadecimal digits";

/// The cluster that `from` names, or else the only one besides `own`. One with tiered topics is preferred to those without.
pub(super) async fn find(store: &Store<'_>, from: Option<Owner>, own: Option<Owner>) -> Result<(Owner, Catalog), Error> {
    if let Some(from) = from {
        if Some(from) == own {
            return Err(
                format!("{from} is the folder of the running cluster itself; name that of another one with --from. {OWN_COPY}").into()
            );
        }
        if let Some(catalog) = catalog(store, from).await?? {
            return Ok((from, catalog));
        }
    }
    let mut found = Vec::new();
    for name in store.list("").await? {
        let Some(owner) = Owner::parse(&name).filter(|owner| Some(*owner) != own) else { continue };
        found.extend(catalog(store, owner).await.flatten().transpose().map(|catalog| (owner, catalog)));
    }
    let may_have_records = |(_, catalog): &(Owner, Result<Catalog, String>)| catalog.as_ref().map_or(true, |it| tiered_topics(it) > 0);
    if from.is_none() && found.iter().any(may_have_records) {
        found.retain(may_have_records);
    }
    let heading = match (from, &found[..]) {
        (None, [(owner, catalog)]) => return Ok((*owner, catalog.clone()?)),
        (_, []) if own.is_some() => format!("the bucket holds no other klamm cluster; check its URL, including the prefix. {OWN_COPY}"),
        (_, []) => "the bucket holds no other klamm cluster; check its URL, including the prefix. The objects of a Kafka plugin cannot be \
                    restored"
            .to_owned(),
        (None, _) => "the bucket holds several clusters; choose one with --from:".to_owned(),
        (Some(from), _) => format!("the bucket has no catalog in {from}; choose one of these with --from:"),
    };
    Err(Error { lines: [heading].into_iter().chain(found.iter().map(|(owner, catalog)| describe(*owner, catalog))).collect() })
}

/// The folder may be a copy of the one that its objects name.
async fn catalog(store: &Store<'_>, owner: Owner) -> Result<Result<Option<Catalog>, String>, String> {
    let mut catalog = store.newest(&layout::catalog_dir(owner), Catalog::decode).await?;
    catalog.iter_mut().flatten().flat_map(|it| &mut it.topics).flat_map(|it| &mut it.remote).for_each(|id| *id = id.within(owner));
    Ok(catalog)
}

fn tiered_topics(catalog: &Catalog) -> usize {
    catalog.topics.iter().filter(|topic| topic.remote.is_some()).count()
}

fn describe(owner: Owner, catalog: &Result<Catalog, String>) -> String {
    match catalog {
        Ok(it) => {
            let copy = it.restored_from.map(|source| format!(", restored from {source}")).unwrap_or_default();
            format!("  {owner}  cluster id {}, {} tiered topic(s), catalog of {}{copy}", it.cluster, tiered_topics(it), time(it.time))
        }
        Err(why) => format!("  {owner}  {why}"),
    }
}

/// RFC 3339, or milliseconds in a build without the calendar library.
pub(super) fn time(time: Timestamp) -> String {
    #[cfg(feature = "http")]
    if let Ok(time) = jiff::Timestamp::from_millisecond(time.0) {
        return format!("{time:.0}");
    }
    time.0.to_string()
}

/// Adds the files that are corrupt to `lost`.
pub(super) async fn groups(
    store: &Store<'_>,
    owner: Owner,
    lost: &mut Vec<String>,
) -> Result<(Vec<GroupOffset>, Vec<SharedTopic>), String> {
    let decode = |content: &[u8]| Ok((GroupOffset::decode_all(content)?, SharedTopic::decode_all(content)?));
    let dir = layout::groups_dir(owner);
    let names = store.list(&dir).await?;
    let dirs: Vec<String> = names.iter().filter(|name| name.parse::<u32>().is_ok()).map(|name| format!("{dir}/{name}")).collect();
    let files = in_parallel(dirs.len(), |at| store.newest(&dirs[at], decode)).await?;
    lost.extend(files.iter().filter_map(|file| Some(format!("the offsets of some groups are not restored: {}", file.as_ref().err()?))));
    let (offsets, shared): (Vec<_>, Vec<_>) = files.into_iter().flatten().flatten().unzip();
    Ok((offsets.into_iter().flatten().map(|it| GroupOffset { topic: it.topic.within(owner), ..it }).collect(), shared.concat()))
}

/// How far the brokers' uploads had come. `None` if the folder is of a release that does not record that.
pub(super) async fn uploads(store: &Store<'_>, owner: Owner) -> Result<Option<Vec<Uploaded>>, String> {
    let is_recorded = store.list(&owner.to_string()).await?.iter().any(|name| Generation::parse(name).is_some());
    let dir = layout::uploads_dir(owner);
    let keys: Vec<String> = store.list(&dir).await?.iter().map(|name| format!("{dir}/{name}")).collect();
    // A corrupt file proves no upload.
    let files = in_parallel(keys.len(), |at| store.read(&keys[at], Uploaded::decode_all)).await?.into_iter().flatten();
    Ok(is_recorded.then(|| files.flatten().map(|it| Uploaded { topic: it.topic.within(owner), ..it }).collect()))
}
