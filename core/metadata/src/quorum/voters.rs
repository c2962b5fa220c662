//! The voter set. A voter is a node id *and* a directory id: a wiped disk has lost its votes, so it
//! is a different voter (KIP-853).

use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::records::raft::{
    Endpoint, KRaftVersionFeature, VotersRecord, VotersRecordVoter,
};

/// A replica of the metadata log: a node id and a directory id. A zero directory id means unknown.
pub type Replica = (BrokerId, Uuid);

/// One voter of the metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Voter {
    /// Its node id.
    pub id: BrokerId,
    /// The id of its metadata directory. Zero if unknown, as with `controller.quorum.voters`.
    pub directory: Uuid,
    /// Its controller listener.
    pub address: Address,
}

impl Voter {
    /// Whether `replica` is this voter. If either directory id is unknown, only the node ids are
    /// compared.
    #[must_use]
    pub fn is(&self, (id, directory): Replica) -> bool {
        self.id == id
            && (self.directory == Uuid::ZERO
                || directory == Uuid::ZERO
                || self.directory == directory)
    }

    /// The voter's node id and directory id.
    #[must_use]
    pub fn replica(&self) -> Replica {
        (self.id, self.directory)
    }
}

/// The voters, in order of their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Voters {
    voters: SortedMap<BrokerId, Voter>,
    /// The additional listeners of the voters that have any. Other nodes may connect through them,
    /// for example while a cluster migrates to TLS.
    other_listeners: SortedMap<BrokerId, Listeners>,
}

/// Controller listeners by name.
pub(crate) type Listeners = SortedMap<String, Address>;

impl FromIterator<Voter> for Voters {
    fn from_iter<T: IntoIterator<Item = Voter>>(voters: T) -> Self {
        Self {
            voters: voters.into_iter().map(|voter| (voter.id, voter)).collect(),
            other_listeners: SortedMap::new(),
        }
    }
}

impl Voters {
    /// Iterates over the voters.
    pub fn iter(&self) -> impl Iterator<Item = &Voter> + '_ {
        self.voters.values()
    }

    /// The voter with this node id, whatever its directory id.
    #[must_use]
    pub fn get(&self, id: BrokerId) -> Option<&Voter> {
        self.voters.get(&id)
    }

    /// Whether `replica` is a voter.
    #[must_use]
    pub fn contains(&self, replica: Replica) -> bool {
        self.get(replica.0).is_some_and(|voter| voter.is(replica))
    }

    /// The number of voters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.voters.len()
    }

    /// Whether there are no voters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.voters.is_empty()
    }

    /// Whether these are the voters of `controller.quorum.voters`, which have no directory ids and
    /// cannot change (`kraft.version` 0).
    pub fn is_static(&self) -> bool {
        self.iter().any(|voter| voter.directory == Uuid::ZERO)
    }

    /// The size of the smallest majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.len() / 2 + 1
    }

    /// Returns a copy with `voter` added or updated.
    #[cfg(test)]
    pub(super) fn with(&self, voter: Voter) -> Self {
        self.with_listeners(voter, Listeners::new())
    }

    /// Returns a copy with `voter` added or updated. `others` are its additional listeners.
    pub(crate) fn with_listeners(&self, voter: Voter, others: Listeners) -> Self {
        let mut voters = self.without(voter.id);
        if !others.is_empty() {
            voters.other_listeners.insert(voter.id, others);
        }
        voters.voters.insert(voter.id, voter);
        voters
    }

    /// A voter's listeners other than its address.
    pub fn other_listeners(&self, id: BrokerId) -> impl Iterator<Item = (&String, &Address)> {
        self.other_listeners.get(&id).into_iter().flatten()
    }

    /// All listeners of a voter. `listener` is the listener name of its address.
    pub(crate) fn endpoints(&self, voter: &Voter, listener: &str) -> Vec<Endpoint> {
        let others = self.other_listeners(voter.id).map(|(name, address)| (name.as_str(), address));
        let all = [(listener, &voter.address)].into_iter().chain(others);
        all.map(|(name, address)| Endpoint {
            name: name.into(),
            host: address.host.clone(),
            port: address.port,
        })
        .collect()
    }

    /// Returns a copy without the given voter.
    #[must_use]
    pub fn without(&self, id: BrokerId) -> Self {
        let mut voters = self.clone();
        voters.voters.remove(&id);
        voters.other_listeners.remove(&id);
        voters
    }

    /// The control record for this voter set. `listener` is the name of the controller listener.
    #[must_use]
    pub fn to_record(&self, listener: &str) -> VotersRecord {
        let voter = |voter: &Voter| VotersRecordVoter {
            voter_id: voter.id,
            voter_directory_id: voter.directory,
            endpoints: self.endpoints(voter, listener),
            k_raft_version_feature: KRaftVersionFeature {
                min_supported_version: 0,
                max_supported_version: 1,
            },
        };
        VotersRecord { version: 0, voters: self.iter().map(voter).collect() }
    }

    /// Reads the voters of a control record. A voter's address is its endpoint named `listener`, or
    /// else its first. Returns `None` if a voter has no endpoint.
    #[must_use]
    pub fn from_record(record: &VotersRecord, listener: &str) -> Option<Self> {
        record
            .voters
            .iter()
            .all(|voter| !voter.endpoints.is_empty())
            .then(|| Self::from_entries(&record.voters, listener))
    }

    /// Like `from_record`, but a voter without endpoints gets an empty address: the only voter of a
    /// single-node cluster needs none.
    pub fn from_entries(entries: &[VotersRecordVoter], listener: &str) -> Self {
        entries.iter().fold(Self::default(), |voters, entry| {
            let mut others =
                listeners(entry.endpoints.iter().map(|it| (&it.name, &it.host, it.port)));
            let address =
                others.remove(listener).or_else(|| others.remove(&entry.endpoints.first()?.name));
            let address = address.unwrap_or(Address { host: String::new(), port: 0 });
            voters.with_listeners(
                Voter { id: entry.voter_id, directory: entry.voter_directory_id, address },
                others,
            )
        })
    }
}

/// Collects the name, host and port of each listener.
pub fn listeners<'a>(endpoints: impl Iterator<Item = (&'a String, &'a String, u16)>) -> Listeners {
    endpoints
        .map(|(name, host, port)| (name.clone(), Address { host: host.clone(), port }))
        .collect()
}
