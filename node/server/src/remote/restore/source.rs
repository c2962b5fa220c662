//! Finds the cluster to restore in the bucket, and reads its catalog and group offsets.

use super::store::{Decoded, Store, in_parallel};
use anyhow::Result;
use klamm_config::remote::Owner;
use klamm_log::remote::{Catalog, Generation, GroupOffset, SharedTopic, Uploaded, layout};
use klamm_log::restore::{check_source, choose_source};
use klamm_protocol::time::Timestamp;

/// The cluster that `from` names, or else the only one besides `own`.
pub(super) async fn find(
    store: &Store<'_>,
    from: Option<Owner>,
    own: Option<Owner>,
) -> Result<(Owner, Catalog)> {
    if let Some(from) = from {
        check_source(from, own).map_err(anyhow::Error::msg)?;
        if let Some(catalog) = catalog(store, from).await?.map_err(anyhow::Error::msg)? {
            return Ok((from, catalog));
        }
    }
    let mut found = Vec::new();
    for name in store.list("").await? {
        let Some(owner) = Owner::parse(&name).filter(|owner| Some(*owner) != own) else { continue };
        let catalog = catalog(store, owner).await.unwrap_or_else(|why| Err(format!("{why:#}")));
        found.extend(catalog.transpose().map(|catalog| (owner, catalog)));
    }
    Ok(choose_source(found, from, own, time)?)
}

/// The folder may be a copy of the one that its objects name.
async fn catalog(store: &Store<'_>, owner: Owner) -> Result<Decoded<Option<Catalog>>> {
    let mut catalog = store.newest(&layout::catalog_dir(owner), Catalog::decode).await?;
    catalog
        .iter_mut()
        .flatten()
        .flat_map(|it| &mut it.topics)
        .flat_map(|it| &mut it.remote)
        .for_each(|id| *id = id.within(owner));
    Ok(catalog)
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
) -> Result<(Vec<GroupOffset>, Vec<SharedTopic>)> {
    let decode =
        |content: &[u8]| Ok((GroupOffset::decode_all(content)?, SharedTopic::decode_all(content)?));
    let dir = layout::groups_dir(owner);
    let names = store.list(&dir).await?;
    let dirs: Vec<String> = names
        .iter()
        .filter(|name| name.parse::<u32>().is_ok())
        .map(|name| format!("{dir}/{name}"))
        .collect();
    let files = in_parallel(dirs.len(), |at| store.newest(&dirs[at], decode)).await?;
    lost.extend(files.iter().filter_map(|file| {
        Some(format!("the offsets of some groups are not restored: {}", file.as_ref().err()?))
    }));
    let (offsets, shared): (Vec<_>, Vec<_>) = files.into_iter().flatten().flatten().unzip();
    Ok((
        offsets
            .into_iter()
            .flatten()
            .map(|it| GroupOffset { topic: it.topic.within(owner), ..it })
            .collect(),
        shared.concat(),
    ))
}

/// How far the brokers' uploads had come. `None` if the folder is of a release that does not record
/// that.
pub(super) async fn uploads(store: &Store<'_>, owner: Owner) -> Result<Option<Vec<Uploaded>>> {
    let is_recorded =
        store.list(&owner.to_string()).await?.iter().any(|name| Generation::parse(name).is_some());
    let dir = layout::uploads_dir(owner);
    let keys: Vec<String> =
        store.list(&dir).await?.iter().map(|name| format!("{dir}/{name}")).collect();
    // A corrupt file proves no upload.
    let files = in_parallel(keys.len(), |at| store.read(&keys[at], Uploaded::decode_all))
        .await?
        .into_iter()
        .flatten();
    Ok(is_recorded.then(|| {
        files.flatten().map(|it| Uploaded { topic: it.topic.within(owner), ..it }).collect()
    }))
}
