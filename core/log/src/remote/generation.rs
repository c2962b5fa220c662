//! The generations by which a cluster recognizes its bucket, and shows that it is the latest writer
//! (docs/internals/adr/0033).
//!
//! The metadata log announces each generation before a broker writes it, and records it afterwards.
//! So a bucket that lacks the recorded ones is another bucket or an older copy, and one with an
//! unknown generation has another writer.

use klamm_config::remote::Owner;
use klamm_protocol::{guard, mutant};
use std::fmt;

const PREFIX: &str = "generation-";
/// The bucket keeps this many, and two identify it. So it can lose one, and another bucket can get
/// one from a second writer whose request was in flight during a swap.
const KEPT: usize = 3;

/// An empty object in the cluster's folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation {
    /// Rises by one.
    pub number: u64,
    /// Random, so that two copies of a cluster write different ones.
    pub token: u64,
}

impl Generation {
    /// Reads what `Display` wrote.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (number, token) = name.strip_prefix(PREFIX)?.split_once('-')?;
        Some(Self { number: number.parse().ok()?, token: u64::from_str_radix(token, 16).ok()? })
            .filter(|it| it.to_string() == name)
    }

    /// The key of its object.
    #[must_use]
    pub fn key(self, owner: Owner) -> String {
        format!("{owner}/{self}")
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{:020}-{:016x}", self.number, self.token)
    }
}

/// What a listing of the cluster's folder shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// The cluster is its latest writer.
    Own,
    /// The cluster may write its first generation there, and must record that before anything else.
    Unclaimed,
    /// A copy of the cluster has written it since, or the metadata is old.
    Foreign,
    /// It is another bucket, or an older copy.
    Missing,
}

/// What the metadata log records. The default is the state of a cluster that an earlier release has
/// tiered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Generations {
    /// Drawn at each takeover, and 0 before the first. Manifests carry it.
    pub lineage: u64,
    /// Whether the first generation may be written to an empty folder.
    is_new: bool,
    /// Its number is 0 until a controller has announced one.
    pub next: Generation,
    /// Oldest first.
    written: Vec<Generation>,
}

impl Generations {
    /// The state before the first generation is written.
    pub fn first(token: u64, is_new: bool) -> Self {
        Self { is_new, next: Generation { number: 1, token }, ..Self::default() }
    }

    /// Records that `next` is in the bucket.
    pub fn advanced(&self, token: u64) -> Self {
        let earlier = &self.written[self.written.len().saturating_sub(KEPT - 1)..];
        let next = Generation { number: self.next.number + 1, token };
        Self {
            lineage: self.lineage,
            is_new: false,
            next,
            written: [earlier, &[self.next]].concat(),
        }
    }

    /// Claims whatever folder the brokers reach.
    pub fn taken_over(&self, token: u64) -> Self {
        Self {
            lineage: token,
            is_new: true,
            next: Generation { number: self.next.number + 1, token },
            written: Vec::new(),
        }
    }

    /// Whether a generation has been recorded as written since the last takeover.
    pub fn has_written(&self) -> bool {
        !self.written.is_empty()
    }

    /// Whether a takeover has yet to write its first generation.
    pub fn is_taking_over(&self) -> bool {
        self.is_new && self.lineage != 0
    }

    fn is_own(&self, generation: Generation) -> bool {
        generation == self.next || self.written.contains(&generation)
    }

    /// `names` are those in the cluster's folder.
    pub fn ownership(&self, names: &[String]) -> Ownership {
        let found = || names.iter().filter_map(|name| Generation::parse(name));
        let oldest = self.written.first().unwrap_or(&self.next).number;
        let has_foreign = found().any(|it| it.number >= oldest && !self.is_own(it));
        // The announced one may have been written to a bucket that was swapped in just before.
        let is_identified = if self.has_written() {
            found().filter(|it| self.written.contains(it)).count() >= self.written.len().div_ceil(2)
        } else {
            names.iter().any(|name| name == "catalog")
        };
        if self.is_taking_over() {
            Ownership::Unclaimed
        } else if guard!(ForeignWriterIgnored, has_foreign) {
            Ownership::Foreign
        } else if is_identified {
            Ownership::Own
        } else if self.is_new {
            Ownership::Unclaimed
        } else {
            mutant!(BucketNotIdentified, return Ownership::Own);
            Ownership::Missing
        }
    }

    /// The generations among `names` that the cluster does not need.
    pub fn obsolete(&self, names: &[String]) -> impl Iterator<Item = Generation> {
        names.iter().filter_map(|name| Generation::parse(name)).filter(|it| !self.is_own(*it))
    }

    /// Reads what `Display` wrote.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        Some(Self {
            lineage: u64::from_str_radix(fields.next()?, 16).ok()?,
            is_new: fields.next()?.parse().ok()?,
            next: Generation::parse(fields.next()?)?,
            written: fields.map(Generation::parse).collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for Generations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x},{},{}", self.lineage, self.is_new, self.next)?;
        self.written.iter().try_for_each(|generation| write!(f, ",{generation}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(generations: &[(u64, u64)]) -> Vec<String> {
        let generations =
            generations.iter().map(|&(number, token)| Generation { number, token }.to_string());
        generations.chain(["catalog".to_owned()]).collect()
    }

    #[test]
    fn a_folder_is_the_clusters_own_only_with_two_recent_generations_and_no_unknown_one() {
        let record = Generations::first(11, true).advanced(12).advanced(13).advanced(14);
        assert_eq!(Generations::parse(&record.to_string()).as_ref(), Some(&record));
        for (found, expected) in [
            (&[(2, 12), (3, 13)][..], Ownership::Own),
            (&[(1, 11), (3, 13), (4, 14)], Ownership::Own),
            (&[(1, 11), (2, 12)], Ownership::Own),
            (&[(3, 13)], Ownership::Missing),
            (&[(3, 13), (4, 14)], Ownership::Missing),
            (&[(1, 11)], Ownership::Missing),
            (&[(1, 11), (4, 14)], Ownership::Missing),
            (&[], Ownership::Missing),
            (&[(3, 13), (4, 99)], Ownership::Foreign),
            (&[(8, 18), (9, 19)], Ownership::Foreign),
        ] {
            assert_eq!(record.ownership(&names(found)), expected, "{found:?}");
        }
    }

    #[test]
    fn only_a_new_cluster_or_a_takeover_claims_an_empty_folder() {
        let taken = Generations::first(11, true).advanced(12).taken_over(7);
        for (record, when_empty, with_catalog, with_other_writer) in [
            (Generations::default(), Ownership::Missing, Ownership::Own, Ownership::Foreign),
            (Generations::first(11, false), Ownership::Missing, Ownership::Own, Ownership::Foreign),
            (
                Generations::first(11, true),
                Ownership::Unclaimed,
                Ownership::Own,
                Ownership::Foreign,
            ),
            (taken, Ownership::Unclaimed, Ownership::Unclaimed, Ownership::Unclaimed),
        ] {
            let found =
                [Vec::new(), names(&[]), names(&[(9, 19)])].map(|names| record.ownership(&names));
            assert_eq!(found, [when_empty, with_catalog, with_other_writer], "{record}");
        }
    }
}
