//! Chooses the cluster to restore among those in the bucket.

use super::{Error, FormatTime};
use crate::remote::Catalog;
use klamm_config::remote::Owner;

const OWN_COPY: &str = "To restore from a backup of the cluster's own folder, copy that into its \
                        bucket under another name of 16 hexadecimal digits";

/// # Errors
/// `from` is the folder of the cluster that is to be filled.
pub fn check_source(from: Owner, own: Option<Owner>) -> Result<(), String> {
    if Some(from) == own {
        return Err(format!(
            "{from} is the folder of the running cluster itself; name that of another one with \
             --from. {OWN_COPY}"
        ));
    }
    Ok(())
}

/// The only cluster that was `found` besides `own`. One with tiered topics is preferred to those
/// without.
///
/// # Errors
/// There is none or several, or `from` names a folder, which has no catalog.
pub fn choose_source(
    mut found: Vec<(Owner, Result<Catalog, String>)>,
    from: Option<Owner>,
    own: Option<Owner>,
    time: FormatTime,
) -> Result<(Owner, Catalog), Error> {
    let may_have_records = |(_, catalog): &(Owner, Result<Catalog, String>)| {
        catalog.as_ref().map_or(true, |it| tiered_topics(it) > 0)
    };
    if from.is_none() && found.iter().any(may_have_records) {
        found.retain(may_have_records);
    }
    let heading = match (from, &found[..]) {
        (None, [(owner, catalog)]) => return Ok((*owner, catalog.clone()?)),
        (_, []) if own.is_some() => format!(
            "the bucket holds no other klamm cluster; check its URL, including the prefix. \
             {OWN_COPY}"
        ),
        (_, []) => "the bucket holds no other klamm cluster; check its URL, including the prefix. \
                    The objects of a Kafka plugin cannot be restored"
            .to_owned(),
        (None, _) => "the bucket holds several clusters; choose one with --from:".to_owned(),
        (Some(from), _) => {
            format!("the bucket has no catalog in {from}; choose one of these with --from:")
        }
    };
    Err(Error {
        lines: [heading]
            .into_iter()
            .chain(found.iter().map(|(owner, catalog)| describe(*owner, catalog, time)))
            .collect(),
    })
}

fn tiered_topics(catalog: &Catalog) -> usize {
    catalog.topics.iter().filter(|topic| topic.remote.is_some()).count()
}

fn describe(owner: Owner, catalog: &Result<Catalog, String>, time: FormatTime) -> String {
    match catalog {
        Ok(it) => {
            let copy = it
                .restored_from
                .map(|source| format!(", restored from {source}"))
                .unwrap_or_default();
            format!(
                "  {owner}  cluster id {}, {} tiered topic(s), catalog of {}{copy}",
                it.cluster,
                tiered_topics(it),
                time(it.time)
            )
        }
        Err(why) => format!("  {owner}  {why}"),
    }
}
