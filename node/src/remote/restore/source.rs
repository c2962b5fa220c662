//! Finds the cluster to restore in the bucket, and reads its catalog and group offsets.

use super::Error;
use super::store::{Store, in_parallel};
use klamm_core::config::remote::Owner;
use klamm_core::remote::{Catalog, GroupOffset, SharedTopic, layout};
use klamm_core::time::Timestamp;

/// The cluster that `from` names, or else the only one besides `own`. One with tiered topics is preferred to those without.
pub(super) async fn find(store: &Store<'_>, from: Option<Owner>, own: Option<Owner>) -> Result<(Owner, Catalog), Error> {
    if let Some(from) = from {
        if Some(from) == own {
            return Err(format!("{from} is the folder of the running cluster itself; name that of another one with --from").into());
        }
        if let Some(catalog) = store.newest(&layout::catalog_dir(from), Catalog::decode).await? {
            return Ok((from, catalog));
        }
    }
    let mut found = Vec::new();
    for name in store.list("").await? {
        let Some(owner) = Owner::parse(&name).filter(|owner| Some(*owner) != own) else { continue };
        let catalog = store.newest(&layout::catalog_dir(owner), Catalog::decode).await;
        found.extend(catalog.transpose().map(|catalog| (owner, catalog)));
    }
    let may_have_records = |(_, catalog): &(Owner, Result<Catalog, String>)| catalog.as_ref().map_or(true, |it| tiered_topics(it) > 0);
    if from.is_none() && found.iter().any(may_have_records) {
        found.retain(may_have_records);
    }
    let heading = match (from, &found[..]) {
        (None, [(owner, catalog)]) => return Ok((*owner, catalog.clone()?)),
        (_, []) => "the bucket holds no other klamm cluster; check its URL, including the prefix. The objects of a Kafka plugin cannot be \
                    restored"
            .to_owned(),
        (None, _) => "the bucket holds several clusters; choose one with --from:".to_owned(),
        (Some(from), _) => format!("the bucket has no catalog in {from}; choose one of these with --from:"),
    };
    Err(Error { lines: [heading].into_iter().chain(found.iter().map(|(owner, catalog)| describe(*owner, catalog))).collect() })
}

fn tiered_topics(catalog: &Catalog) -> usize {
    catalog.topics.iter().filter(|topic| topic.remote.is_some()).count()
}

fn describe(owner: Owner, catalog: &Result<Catalog, String>) -> String {
    match catalog {
        Ok(it) => format!("  {owner}  cluster id {}, {} tiered topic(s), catalog of {}", it.cluster, tiered_topics(it), time(it.time)),
        Err(why) => format!("  {owner}  {why}"),
    }
}

/// RFC 3339, or milliseconds in a build without the calendar library.
fn time(time: Timestamp) -> String {
    #[cfg(feature = "http")]
    if let Ok(time) = jiff::Timestamp::from_millisecond(time.0) {
        return format!("{time:.0}");
    }
    time.0.to_string()
}

pub(super) async fn groups(store: &Store<'_>, owner: Owner) -> Result<(Vec<GroupOffset>, Vec<SharedTopic>), String> {
    let dir = layout::groups_dir(owner);
    let names = store.list(&dir).await?;
    let dirs: Vec<String> = names.iter().filter(|name| name.parse::<u32>().is_ok()).map(|name| format!("{dir}/{name}")).collect();
    let decode = |content: &[u8]| Ok((GroupOffset::decode_all(content)?, SharedTopic::decode_all(content)?));
    let files = in_parallel(dirs.len(), |at| store.newest(&dirs[at], decode)).await?;
    let (offsets, shared): (Vec<_>, Vec<_>) = files.into_iter().flatten().unzip();
    Ok((offsets.concat(), shared.concat()))
}
