//! Access control lists, indexed by resource pattern and by principal. Source: KIP-290 and KIP-801.

use ipnet::IpNet;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::Uuid;
use klamm_protocol::mutant;
use klamm_protocol::wire::records::security::AccessControlEntryRecord;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

/// The name of the only cluster resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// As a literal resource name or a host, it matches any value.
pub const WILDCARD: &str = "*";
/// The principal that matches every user.
pub const EVERYONE: &str = "User:*";

macro_rules! codes {
    ($($(#[$doc:meta])* $Type:ident { $($code:literal $constant:ident $name:literal),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $Type(pub i8);

        impl $Type {
            /// In a filter, it matches every value.
            pub const ANY: Self = Self(1);
            $(#[doc = concat!("`", $name, "`")]
            pub const $constant: Self = Self($code);)*

            /// The values that an ACL can have.
            pub const KNOWN: &[Self] = &[$(Self::$constant),*];

            /// Kafka's name.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self.0 {
                    1 => "Any",
                    $($code => $name,)*
                    _ => "Unknown",
                }
            }

            /// The value with this name. Case, `-` and `_` are ignored.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                Self::KNOWN.iter().copied().find(|known| known.name().eq_ignore_ascii_case(&name.replace(['-', '_'], "")))
            }

            fn includes(self, other: Self) -> bool {
                self == Self::ANY || self == other
            }
        }
    )*};
}

codes! {
    /// The kind of a resource, by its number on the wire.
    ResourceType { 2 TOPIC "Topic", 3 GROUP "Group", 4 CLUSTER "Cluster", 5 TRANSACTIONAL_ID "TransactionalId", 6 DELEGATION_TOKEN "DelegationToken", 7 USER "User" }
    /// How an ACL's resource name is compared.
    PatternType { 3 LITERAL "Literal", 4 PREFIXED "Prefixed" }
    /// An operation on a resource.
    Operation {
        2 ALL "All", 3 READ "Read", 4 WRITE "Write", 5 CREATE "Create", 6 DELETE "Delete", 7 ALTER "Alter", 8 DESCRIBE "Describe",
        9 CLUSTER_ACTION "ClusterAction", 10 DESCRIBE_CONFIGS "DescribeConfigs", 11 ALTER_CONFIGS "AlterConfigs",
        12 IDEMPOTENT_WRITE "IdempotentWrite", 13 CREATE_TOKENS "CreateTokens", 14 DESCRIBE_TOKENS "DescribeTokens", 15 TWO_PHASE_COMMIT "TwoPhaseCommit",
    }
    /// Whether an ACL allows or denies.
    Permission { 2 DENY "Deny", 3 ALLOW "Allow" }
}

impl PatternType {
    /// In a filter, it matches every pattern that applies to the named resource.
    pub const MATCH: Self = Self(2);
}

/// Reads a range in CIDR notation, such as `10.0.0.0/8` (KIP-1276). A range of IPv4-mapped
/// addresses is invalid, because those clients count as IPv4 clients.
#[must_use]
pub fn address_range(host: &str) -> Option<IpNet> {
    let (address, length) = host.split_once('/')?;
    let address = address.parse::<IpAddr>().ok().filter(|it| *it == it.to_canonical())?;
    IpNet::new(address, length.parse().ok().filter(|_| !length.starts_with('+'))?).ok()
}

/// One ACL. The fields are in sort order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// The kind of resource.
    pub resource: ResourceType,
    /// How `name` is compared.
    pub pattern: PatternType,
    /// A resource name, a prefix of names, or [`WILDCARD`].
    pub name: String,
    /// Such as `User:alice`, or [`EVERYONE`].
    pub principal: String,
    /// An IP address, an [`address_range`], or [`WILDCARD`].
    pub host: String,
    /// The operation.
    pub operation: Operation,
    /// Allow or deny.
    pub permission: Permission,
}

impl Acl {
    pub(super) fn of_record(record: &AccessControlEntryRecord) -> Self {
        Self {
            resource: ResourceType(record.resource_type),
            pattern: PatternType(record.pattern_type),
            name: record.resource_name.clone(),
            principal: record.principal.clone(),
            host: record.host.clone(),
            operation: Operation(record.operation),
            permission: Permission(record.permission_type),
        }
    }

    /// The metadata record that creates it under this id.
    #[must_use]
    pub fn record(&self, id: Uuid) -> AccessControlEntryRecord {
        AccessControlEntryRecord {
            id,
            resource_type: self.resource.0,
            resource_name: self.name.clone(),
            pattern_type: self.pattern.0,
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: self.operation.0,
            permission_type: self.permission.0,
        }
    }

    /// Whether klamm knows its resource type and its pattern type.
    pub(super) fn has_known_pattern(&self) -> bool {
        ResourceType::KNOWN.contains(&self.resource) && PatternType::KNOWN.contains(&self.pattern)
    }

    /// Whether it applies to a client with this canonical address. A host name applies to none, as
    /// in Kafka. If klamm cannot tell, only a denial applies.
    pub(super) fn applies_to_host(&self, ip: IpAddr) -> bool {
        let is_denial = self.permission != Permission::ALLOW;
        if self.host.contains('/') {
            mutant!(AclRangeAsLiteral, return false);
            return address_range(&self.host).map_or(is_denial, |range| range.contains(&ip));
        }
        // Kafka also compares the zone of an IPv6 address, which klamm does not keep.
        let address = match self.host.split_once('%') {
            Some((address, _)) if is_denial => address,
            _ => &self.host,
        };
        self.host == WILDCARD || address.parse().is_ok_and(|it: IpAddr| it.to_canonical() == ip)
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.name.len() + self.principal.len() + self.host.len()
    }
}

/// Selects ACLs. `None` and `ANY` match everything; other values must be equal, so wildcards are
/// not expanded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filter<'a> {
    pub(crate) resource: ResourceType,
    pub(crate) pattern: PatternType,
    pub(crate) name: Option<&'a str>,
    pub(crate) principal: Option<&'a str>,
    pub(crate) host: Option<&'a str>,
    pub(crate) operation: Operation,
    pub(crate) permission: Permission,
}

impl Filter<'_> {
    /// Whether it matches one of the [`Acls::candidates`].
    pub(crate) fn matches_entry(&self, acl: &Acl) -> bool {
        self.principal.is_none_or(|principal| principal == acl.principal)
            && self.host.is_none_or(|host| host == acl.host)
            && self.operation.includes(acl.operation)
            && self.permission.includes(acl.permission)
    }
}

/// The ACLs of one resource pattern with their ids, sorted, and so grouped by principal.
pub(crate) type Entries = Vec<(Arc<Acl>, Uuid)>;
type ByName = SortedMap<Vec<u8>, Entries>;
/// A checksum stands for the principal, which would take several times the memory.
type GrantKey = (u32, ResourceType, Operation, Uuid);

fn grant_key(principal: &str, resource: ResourceType, operation: Operation, id: Uuid) -> GrantKey {
    (crc32c::crc32c(principal.as_bytes()), resource, operation, id)
}

/// All ACLs of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Acls {
    by_id: BTreeMap<Uuid, Arc<Acl>>,
    by_pattern: SortedMap<(ResourceType, PatternType), ByName>,
    /// The allowing ACLs.
    grants: SortedSet<GrantKey>,
    fingerprint: u64,
    /// The number of ACLs without a known pattern.
    unknown: usize,
}

impl Acls {
    /// Every ACL, by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Uuid, &Acl)> {
        self.by_id.iter().map(|(id, acl)| (*id, &**acl))
    }

    /// A number that changes with the set of ACLs. Their ids are random.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    fn toggle_fingerprint(&mut self, id: Uuid) {
        for half in id.0.as_chunks().0 {
            self.fingerprint ^= u64::from_be_bytes(*half);
        }
    }

    pub(crate) fn has_id(&self, id: Uuid) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn contains(&self, acl: &Acl) -> bool {
        self.exactly(acl.resource, acl.pattern, &acl.name)
            .is_some_and(|entries| entries.binary_search_by(|(it, _)| (**it).cmp(acl)).is_ok())
    }

    /// The id must be unused.
    pub(super) fn insert(&mut self, id: Uuid, acl: Acl) {
        self.toggle_fingerprint(id);
        self.unknown += usize::from(!acl.has_known_pattern());
        if acl.permission == Permission::ALLOW {
            self.grants.insert(grant_key(&acl.principal, acl.resource, acl.operation, id));
        }
        let entries = self
            .by_pattern
            .entry((acl.resource, acl.pattern))
            .or_default()
            .entry(acl.name.clone().into())
            .or_default();
        let entry = (Arc::new(acl), id);
        self.by_id.insert(id, Arc::clone(&entry.0));
        entries.insert(entries.partition_point(|other| *other < entry), entry);
    }

    pub(super) fn remove(&mut self, id: Uuid) -> Option<Arc<Acl>> {
        let entry = (self.by_id.remove(&id)?, id);
        self.toggle_fingerprint(id);
        self.unknown -= usize::from(!entry.0.has_known_pattern());
        self.grants.remove(&grant_key(&entry.0.principal, entry.0.resource, entry.0.operation, id));
        let kind = (entry.0.resource, entry.0.pattern);
        let name = entry.0.name.as_bytes();
        let names = self.by_pattern.get_mut(&kind).expect("every ACL is indexed");
        let entries = names.get_mut(name).expect("every ACL is indexed");
        entries.remove(entries.binary_search(&entry).expect("every ACL is indexed"));
        if entries.is_empty() {
            names.remove(name);
        }
        if names.is_empty() {
            self.by_pattern.remove(&kind);
        }
        Some(entry.0)
    }

    fn exactly(
        &self,
        resource: ResourceType,
        pattern: PatternType,
        name: &str,
    ) -> Option<&Entries> {
        self.by_pattern.get(&(resource, pattern))?.get(name.as_bytes())
    }

    /// The patterns that apply to a resource: its name, the wildcard, and its prefixes.
    pub(super) fn applying_to<'a>(
        &'a self,
        resource: ResourceType,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Entries> {
        let literal = move |name| self.exactly(resource, PatternType::LITERAL, name);
        let prefixed = self
            .by_pattern
            .get(&(resource, PatternType::PREFIXED))
            .into_iter()
            .flat_map(|names| prefixes(names, name.as_bytes()));
        let wildcard = if name == WILDCARD { None } else { literal(WILDCARD) };
        literal(name).into_iter().chain(wildcard).chain(prefixed)
    }

    /// The patterns of an unknown type, or for an unknown kind of resource. They may apply to any
    /// resource of this kind.
    pub(super) fn unknown_patterns(
        &self,
        resource: ResourceType,
    ) -> impl Iterator<Item = &Entries> {
        let may_apply = move |(other, pattern): (ResourceType, PatternType)| {
            !ResourceType::KNOWN.contains(&other)
                || (other == resource && !PatternType::KNOWN.contains(&pattern))
        };
        let kinds = (self.unknown > 0).then(|| self.by_pattern.iter()).into_iter().flatten();
        kinds.filter(move |(kind, _)| may_apply(**kind)).flat_map(|(_, names)| names.values())
    }

    /// The ACLs that allow exactly this principal one of `operations` on a kind of resource.
    pub(super) fn grants<'a>(
        &'a self,
        principal: &'a str,
        resource: ResourceType,
        operations: &RangeInclusive<Operation>,
    ) -> impl Iterator<Item = &'a Acl> + use<'a> {
        let first = grant_key(principal, resource, *operations.start(), Uuid::ZERO);
        let last = grant_key(principal, resource, *operations.end(), Uuid([u8::MAX; 16]));
        let found = self.grants.range(first..=last).map(|(.., id)| &*self.by_id[id]);
        found.filter(move |acl| acl.principal == principal)
    }

    /// The patterns that match the resource part of a filter.
    pub(crate) fn candidates<'a>(&'a self, filter: &Filter<'a>) -> Vec<&'a Entries> {
        let mut found = Vec::new();
        let resources = ResourceType::KNOWN
            .iter()
            .copied()
            .filter(|resource| filter.resource.includes(*resource));
        if let (PatternType::MATCH, Some(name)) = (filter.pattern, filter.name) {
            return resources.flat_map(|resource| self.applying_to(resource, name)).collect();
        }
        for ((resource, pattern), names) in &self.by_pattern {
            if filter.resource.includes(*resource)
                && (filter.pattern == PatternType::MATCH || filter.pattern.includes(*pattern))
            {
                match filter.name {
                    Some(name) => found.extend(names.get(name.as_bytes())),
                    None => found.extend(names.values()),
                }
            }
        }
        found
    }
}

/// The entries whose key is a prefix of `name`. Each search skips the keys that the last one found
/// has ruled out.
fn prefixes<'a>(names: &'a ByName, name: &'a [u8]) -> impl Iterator<Item = &'a Entries> {
    let mut longest = Some(name.len());
    std::iter::from_fn(move || {
        loop {
            let (key, entries) = names
                .range::<[u8], _>((Bound::Unbounded, Bound::Included(&name[..longest?])))
                .next_back()?;
            let common = key.iter().zip(name).take_while(|(a, b)| a == b).count();
            if common == key.len() {
                longest = common.checked_sub(1);
                return Some(entries);
            }
            longest = Some(common);
        }
    })
}
