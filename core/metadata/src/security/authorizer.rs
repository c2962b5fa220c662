//! Decides whether a principal may perform an operation, with the semantics of Kafka's
//! `StandardAuthorizer` (KIP-801).

use super::Identity;
use super::acl::{
    Acl, Acls, CLUSTER_NAME, EVERYONE, Entries, Operation, PatternType, Permission, ResourceType,
};
use super::policy::{Policy, Registered};
use klamm_config::{Properties, keys};
use klamm_protocol::mutant;
use std::ops::RangeInclusive;

/// The key that enables authorization.
pub const AUTHORIZER: &str = keys::AUTHORIZER_CLASS_NAME.name;
/// Its only supported value.
pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// The key of the principals that may do everything, separated by semicolons.
pub const SUPER_USERS: &str = keys::SUPER_USERS.name;
/// The key that opens the resources to which no ACL applies.
pub const ALLOW_EVERYONE: &str = keys::ALLOW_EVERYONE_IF_NO_ACL_FOUND.name;

/// Why a node refuses to serve, and what the operator can do.
pub const MISSING_AUTHORIZER: &str = "the cluster has ACLs, but this node has no authorizer and would give every client full \
     access. Set authorizer.class.name and super.users as on the other nodes. To turn ACLs off on \
     purpose, remove all of them first (`klamm acl list`, `klamm acl remove`), and then set \
     authorizer.class.name to an empty value on every node";

/// The static part of authorization. The ACLs are in the metadata.
#[derive(Clone, Debug, Default)]
pub struct Authorizer {
    /// The policy of this node's own config file.
    own: Policy,
    /// The policy for all operations except those of `inter_node`.
    agreed: Policy,
    /// For `ClusterAction`, and for describing the cluster, which shows the operator where nodes
    /// disagree.
    inter_node: Policy,
}

impl Authorizer {
    /// Reads the properties of a node that knows no others.
    #[must_use]
    pub fn new(fixed: &Properties) -> Self {
        Self::in_cluster(Policy::new(fixed), &[], false)
    }

    pub(crate) fn in_cluster(own: Policy, registered: &Registered, has_acls: bool) -> Self {
        Self {
            agreed: own.agreed(registered, has_acls),
            inter_node: own.inter_node(registered),
            own,
        }
    }

    /// Whether requests are authorized, because this node or another has an authorizer.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.agreed.is_enabled()
    }

    /// Whether this node's own configuration has an authorizer.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.own.is_enabled()
    }

    /// Whether ACLs apply to this principal.
    #[must_use]
    pub fn restricts(&self, identity: &Identity) -> bool {
        self.agreed.restricts(identity)
    }

    /// Whether only the settings of other nodes keep this principal from acting as a node. `acls`
    /// is `None` until they are loaded.
    pub fn is_node_by_local_config(&self, acls: Option<&Acls>, identity: &Identity) -> bool {
        if !self.own.restricts(identity) {
            return self.restricts(identity);
        }
        let is_allowed = |acls| {
            Self::decide(
                &self.own,
                acls,
                identity,
                Operation::CLUSTER_ACTION,
                ResourceType::CLUSTER,
                CLUSTER_NAME,
            )
        };
        self.own.allows_by_default() != self.agreed.allows_by_default()
            && acls.is_some_and(is_allowed)
    }

    /// Whether the operation is allowed. A denying ACL wins over all allowing ones.
    #[must_use]
    pub fn allows(
        &self,
        acls: &Acls,
        identity: &Identity,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        let is_inter_node = resource == ResourceType::CLUSTER
            && [Operation::CLUSTER_ACTION, Operation::DESCRIBE].contains(&operation);
        Self::decide(&self.agreed, acls, identity, operation, resource, name)
            || (is_inter_node
                && Self::decide(&self.inter_node, acls, identity, operation, resource, name))
    }

    /// Whether the principal may remove a broker. The registered settings of that broker must not
    /// be able to prevent it.
    pub fn allows_unregistering(&self, acls: &Acls, identity: &Identity) -> bool {
        Self::decide(
            &self.inter_node,
            acls,
            identity,
            Operation::ALTER,
            ResourceType::CLUSTER,
            CLUSTER_NAME,
        )
    }

    fn decide(
        policy: &Policy,
        acls: &Acls,
        identity: &Identity,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        if !policy.restricts(identity) {
            return true;
        }
        let mut has_acls = false;
        let mut is_allowed = false;
        for entries in acls.applying_to(resource, name).chain(acls.unknown_patterns(resource)) {
            has_acls = true;
            for acl in of_identity(entries, identity).filter(|acl| covers(acl, operation)) {
                if acl.permission != Permission::ALLOW {
                    mutant!(DenyIgnored, continue);
                    return false;
                }
                is_allowed |= acl.has_known_pattern();
            }
        }
        if has_acls { is_allowed } else { policy.allows_by_default() }
    }

    /// Whether the principal may be allowed anything at all.
    #[must_use]
    pub fn allows_anything(&self, acls: &Acls, identity: &Identity) -> bool {
        let resources = [ResourceType::TOPIC, ResourceType::GROUP, ResourceType::CLUSTER];
        let operations = Operation(i8::MIN)..=Operation(i8::MAX);
        let has_grant =
            |resource| grants(acls, identity, resource, operations.clone()).next().is_some();
        // No literal ACL has a NUL in its name, so this finds super users and
        // `allow.everyone.if.no.acl.found`.
        let is_open = |resource| self.allows(acls, identity, Operation::DESCRIBE, resource, "\0");
        resources.into_iter().any(|resource| is_open(resource) || has_grant(resource))
    }

    /// Whether there is any topic that the principal may write to (KIP-679).
    pub fn allows_some_write(&self, acls: &Acls, identity: &Identity) -> bool {
        let may_write =
            |name: &str| self.allows(acls, identity, Operation::WRITE, ResourceType::TOPIC, name);
        // No topic has a NUL in its name, so only wildcards and prefixes apply to these two.
        let is_usable = |acl: &Acl| {
            if acl.pattern == PatternType::PREFIXED {
                may_write(&format!("{}\0", acl.name))
            } else {
                may_write(&acl.name)
            }
        };
        let is_granted = |operation| {
            grants(acls, identity, ResourceType::TOPIC, operation..=operation).any(is_usable)
        };
        may_write("\0") || is_granted(Operation::WRITE) || is_granted(Operation::ALL)
    }
}

/// The allowing ACLs for one of `operations` that apply to a client.
fn grants<'a>(
    acls: &'a Acls,
    identity: &'a Identity,
    resource: ResourceType,
    operations: RangeInclusive<Operation>,
) -> impl Iterator<Item = &'a Acl> {
    [identity.principal(), EVERYONE]
        .into_iter()
        .flat_map(move |principal| acls.grants(principal, resource, &operations))
        .filter(|acl| acl.applies_to_host(identity.ip()))
}

fn of_identity<'a>(entries: &'a Entries, identity: &'a Identity) -> impl Iterator<Item = &'a Acl> {
    let of_principal = |principal: &'a str| {
        let first = entries.partition_point(|(acl, _)| acl.principal.as_str() < principal);
        entries[first..]
            .iter()
            .map(|(acl, _)| &**acl)
            .take_while(move |acl| acl.principal == principal)
    };
    let is_host = |acl: &&Acl| acl.applies_to_host(identity.ip());
    of_principal(identity.principal()).chain(of_principal(EVERYONE)).filter(is_host)
}

/// Only allowing ACLs imply other operations. The denial of an unknown operation covers all.
fn covers(acl: &Acl, operation: Operation) -> bool {
    let is_implied = match operation {
        Operation::DESCRIBE => {
            [Operation::READ, Operation::WRITE, Operation::DELETE, Operation::ALTER]
                .contains(&acl.operation)
        }
        Operation::DESCRIBE_CONFIGS => acl.operation == Operation::ALTER_CONFIGS,
        _ => false,
    };
    acl.operation == operation
        || acl.operation == Operation::ALL
        || if acl.permission == Permission::ALLOW {
            is_implied
        } else {
            !Operation::KNOWN.contains(&acl.operation)
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::Uuid;
    use klamm_protocol::probe::{Mutation, activate};
    use proptest::prelude::*;

    fn acl() -> impl Strategy<Value = Acl> {
        let one_of = |values: &'static [&'static str]| {
            proptest::sample::select(values).prop_map(str::to_owned)
        };
        let principals = one_of(&["User:a", "User:b", "User:*"]);
        let hosts = one_of(&["*", "*", "10.0.0.1", "10.0.0.2"]);
        let names = one_of(&["*", "a", "aa", "ab", "aba", "abb", "b", "ba", "é"]);
        (3..5_i8, names, principals, hosts, 2..9_i8, 2..4_i8).prop_map(
            |(pattern, name, principal, host, operation, permission)| Acl {
                resource: ResourceType::TOPIC,
                pattern: PatternType(pattern),
                name,
                principal,
                host,
                operation: Operation(operation),
                permission: Permission(permission),
            },
        )
    }

    fn for_everyone(permission: Permission, host: &str) -> Acl {
        Acl {
            resource: ResourceType::TOPIC,
            pattern: PatternType::LITERAL,
            name: "t".to_owned(),
            principal: EVERYONE.to_owned(),
            host: host.to_owned(),
            operation: Operation::READ,
            permission,
        }
    }

    /// Whether a client at `ip` may read the topic `t`, which is open unless it has an ACL.
    fn may_read(all: &[Acl], ip: &str) -> bool {
        let mut acls = Acls::default();
        (0..).zip(all).for_each(|(id, acl)| acls.insert(Uuid([id; 16]), acl.clone()));
        let fixed = [(AUTHORIZER, STANDARD_AUTHORIZER), (ALLOW_EVERYONE, "true")];
        let fixed = fixed.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let identity = Identity::user("a", ip.parse().expect("an address"));
        Authorizer::new(&fixed).allows(&acls, &identity, Operation::READ, ResourceType::TOPIC, "t")
    }

    #[test]
    fn a_range_applies_to_exactly_its_addresses() {
        let test = || {
            for (host, ip, applies) in [
                ("10.0.0.0/24", "10.0.0.0", true),
                ("10.0.0.0/24", "10.0.0.255", true),
                ("10.0.0.0/24", "10.0.1.0", false),
                ("10.0.0.9/24", "10.0.0.1", true),
                ("10.0.0.1/32", "10.0.0.1", true),
                ("10.0.0.0/24", "::ffff:10.0.0.1", true),
                ("0.0.0.0/0", "::1", false),
                ("::/0", "10.0.0.1", false),
                ("2001:db8::/32", "2001:db8:ffff::1", true),
                ("2001:db8::/32", "2001:db9::", false),
                ("localhost", "127.0.0.1", false),
            ] {
                assert_eq!(
                    may_read(&[for_everyone(Permission::ALLOW, host)], ip),
                    applies,
                    "{host}"
                );
                let all =
                    [for_everyone(Permission::ALLOW, "*"), for_everyone(Permission::DENY, host)];
                assert_eq!(may_read(&all, ip), !applies, "{host}");
            }
        };
        test();
        activate(Some(Mutation::AclRangeAsLiteral));
        let outcome = std::panic::catch_unwind(test);
        activate(None);
        assert!(outcome.is_err(), "the mutant was not caught");
    }

    #[test]
    fn an_acl_that_cannot_be_interpreted_denies_but_never_allows() {
        let changes: [fn(Acl) -> Acl; 7] = [
            |acl| Acl { host: "010.0.0.0/8".to_owned(), ..acl },
            |acl| Acl { host: "fe80::/129".to_owned(), ..acl },
            |acl| Acl { host: "::ffff:10.0.0.0/104".to_owned(), ..acl },
            |acl| Acl { host: "fe80:0:0:0:0:0:0:1%2".to_owned(), ..acl },
            |acl| Acl { operation: Operation(99), ..acl },
            |acl| Acl { pattern: PatternType(9), name: ".*".to_owned(), ..acl },
            |acl| Acl { resource: ResourceType(99), ..acl },
        ];
        let allow = || for_everyone(Permission::ALLOW, "*");
        for change in changes {
            let denial = change(for_everyone(Permission::DENY, "*"));
            assert!(!may_read(&[allow(), denial.clone()], "fe80::1"), "{denial:?}");
            assert!(!may_read(&[change(allow())], "fe80::1"), "{denial:?}");
            assert!(may_read(&[allow(), change(allow())], "fe80::1"), "{denial:?}");
        }
        assert!(!may_read(&[allow(), for_everyone(Permission(9), "*")], "fe80::1"));
    }

    proptest! {
        #[test]
        fn grants_are_found_like_by_trying_all_names(all in proptest::collection::vec(acl(), 0..24)) {
            let mut acls = Acls::default();
            (0..).zip(&all).for_each(|(id, acl)| acls.insert(Uuid([id; 16]), acl.clone()));
            (0..24).step_by(3).for_each(|id| drop(acls.remove(Uuid([id; 16]))));
            let authorizer = Authorizer::new(&[(AUTHORIZER.to_owned(), STANDARD_AUTHORIZER.to_owned())].into());
            let identity = Identity::user("a", [10, 0, 0, 1].into());
            let mut names = all.iter().flat_map(|acl| [acl.name.clone(), format!("{}z", acl.name)]).chain(["z".to_owned()]);
            let may_write = names.any(|name| authorizer.allows(&acls, &identity, Operation::WRITE, ResourceType::TOPIC, &name));
            prop_assert_eq!(authorizer.allows_some_write(&acls, &identity), may_write);
            let has_grant = acls.iter().any(|(_, acl)| acl.permission == Permission::ALLOW && acl.principal != "User:b" && acl.host != "10.0.0.2");
            prop_assert_eq!(authorizer.allows_anything(&acls, &identity), has_grant);
        }

        #[test]
        fn the_index_decides_like_a_scan_of_all_acls(
            mut all in proptest::collection::vec(acl(), 0..24),
            name in proptest::sample::select(&["a", "ab", "abb", "abc", "ac", "bb", "c", "è", "éa", ""][..]),
            operation in (3..9_i8).prop_map(Operation),
            allows_by_default: bool,
        ) {
            let mut acls = Acls::default();
            (0..).zip(&all).for_each(|(id, acl)| acls.insert(Uuid([id; 16]), acl.clone()));
            let kept = all.len() * 2 / 3;
            (0..).zip(&all).skip(kept).for_each(|(id, acl)| assert_eq!(acls.remove(Uuid([id; 16])).as_deref(), Some(acl)));
            all.truncate(kept);
            all.retain(|acl| if acl.pattern == PatternType::PREFIXED { name.starts_with(&acl.name) } else { acl.name == name || acl.name == "*" });
            let has = |permission| {
                all.iter().any(|acl| acl.permission == permission && acl.principal != "User:b" && acl.host != "10.0.0.2" && covers(acl, operation))
            };
            let expected = if all.is_empty() { allows_by_default } else { has(Permission::ALLOW) && !has(Permission::DENY) };
            let fixed = [(AUTHORIZER, STANDARD_AUTHORIZER.to_owned()), (ALLOW_EVERYONE, allows_by_default.to_string())];
            let authorizer = Authorizer::new(&fixed.map(|(key, value)| (key.to_owned(), value)).into());
            let identity = Identity::user("a", [10, 0, 0, 1].into());
            prop_assert_eq!(authorizer.allows(&acls, &identity, operation, ResourceType::TOPIC, name), expected);
        }
    }
}
