//! An administrator who adds and removes ACLs, SCRAM credentials and quotas at random.

use super::salted_password;
use crate::plan::Plan;
use crate::plan::security::{
    CLIENT_RANGE, FIRST_CONTROLLER_USER, FIRST_USER, SecurityKnobs, TOPICS, USERS,
};
use crate::random::Random as _;
use crate::workload::pick;
use crate::workload::script::Client;
use crate::world::actor::first_error;
use klamm_metadata::security::acl::{
    EVERYONE, Operation, PatternType, Permission, ResourceType, WILDCARD,
};
use klamm_metadata::security::quota::{CLIENT_ID, CONSUMER_BYTE_RATE, PRODUCER_BYTE_RATE, USER};
use klamm_metadata::security::scram::Scram;
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::api::alter_client_quotas::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use klamm_protocol::wire::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use klamm_protocol::wire::api::create_acls::{AclCreation, CreateAclsRequest};
use klamm_protocol::wire::api::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use klamm_protocol::wire::value::Float64;

/// Create is never allowed.
const OPERATIONS: [Operation; 5] = [
    Operation::READ,
    Operation::WRITE,
    Operation::DESCRIBE,
    Operation::DESCRIBE_CONFIGS,
    Operation::ALTER_CONFIGS,
];

pub(super) async fn run(mut client: Client, plan: Plan, knobs: SecurityKnobs) {
    let rng = rng::stream(plan.seed, "security admin");
    let mut admin = Admin { knobs, shared_topic: plan.topic_of_users(), rng, changes: 0 };
    while client.turn(knobs.think.mul_f64(admin.rng.random_range(0.05..0.6))).await {
        let request = admin.change();
        admin.changes += 1;
        let version = *request.api().versions().end();
        let Ok(response) = client.exchange(version, request).await else { continue };
        let code = first_error(version, &response);
        // A controller without an authorizer rejects the first ACL, because it would have to stop
        // after applying it.
        let is_expected = code == ErrorCode::RESOURCE_NOT_FOUND
            || (code == ErrorCode::SECURITY_DISABLED && plan.drops_authorizer());
        if !(code.is_none() || code.is_retriable() || is_expected) {
            client.violation(format!("security: a change by a super user failed with {code}"));
        }
    }
}

struct Admin {
    knobs: SecurityKnobs,
    shared_topic: &'static str,
    rng: Rng,
    changes: u32,
}

impl Admin {
    fn acl(&mut self) -> AclCreation {
        let rng = &mut self.rng;
        let (pattern, name) = match rng.random_range(0..6) {
            0 if !self.knobs.allows_by_default => (PatternType::LITERAL, WILDCARD),
            3 if !self.knobs.allows_by_default => (PatternType::LITERAL, self.shared_topic),
            1 | 2 => (PatternType::PREFIXED, pick(rng, &["secured-", "secured-a"])),
            _ => (PatternType::LITERAL, pick(rng, &TOPICS)),
        };
        let denies = rng.random_ratio(1, 4);
        AclCreation {
            resource_type: ResourceType::TOPIC.0,
            resource_name: name.to_owned(),
            resource_pattern_type: pattern.0,
            principal: if rng.random_ratio(1, 3) {
                EVERYONE.to_owned()
            } else {
                format!("User:{}", pick(rng, &USERS))
            },
            // No client is in the last range.
            host: pick(rng, &[WILDCARD, WILDCARD, CLIENT_RANGE, "192.0.2.0/24"]).to_owned(),
            operation: if denies && rng.random_ratio(1, 3) {
                Operation::ALL
            } else {
                pick(rng, &OPERATIONS)
            }
            .0,
            permission_type: if denies { Permission::DENY } else { Permission::ALLOW }.0,
        }
    }

    fn filter(&mut self) -> DeleteAclsFilter {
        DeleteAclsFilter {
            resource_type_filter: ResourceType::TOPIC.0,
            resource_name_filter: Some(
                pick(&mut self.rng, &[&TOPICS[..], &[self.shared_topic]].concat()).to_owned(),
            ),
            pattern_type_filter: pick(&mut self.rng, &[PatternType::LITERAL, PatternType::MATCH]).0,
            principal_filter: None,
            host_filter: None,
            operation: Operation::ANY.0,
            permission_type: pick(&mut self.rng, &[Permission::ANY, Permission::DENY]).0,
        }
    }

    fn passwords(&mut self, users: &[&str]) -> Request {
        let salt = self.changes.to_be_bytes();
        let upsertion = |name: &&str| ScramCredentialUpsertion {
            name: (*name).to_owned(),
            mechanism: Scram::Sha256.code(),
            iterations: 4096,
            salt: salt.to_vec().into(),
            salted_password: salted_password(&salt).expose().to_vec().into(),
        };
        AlterUserScramCredentialsRequest {
            upsertions: users.iter().map(upsertion).collect(),
            deletions: Vec::new(),
        }
        .into()
    }

    /// Changes the byte rates of an entity that matches none of the other workloads' clients.
    fn quota(&mut self, user: &str) -> Request {
        let rng = &mut self.rng;
        let client = format!("client-{}", rng.random_range(FIRST_USER..FIRST_CONTROLLER_USER));
        let (user, client) = ((USER, Some(user)), (CLIENT_ID, Some(client.as_str())));
        let entities = [
            &[user][..],
            &[user],
            &[user],
            &[user, client],
            &[user, (CLIENT_ID, None)],
            &[(USER, None), client],
            &[client],
        ];
        let part = |(kind, name): &(&str, Option<&str>)| EntityData {
            entity_type: (*kind).to_owned(),
            entity_name: name.map(str::to_owned),
        };
        let entity = pick(rng, &entities).iter().map(part).collect();
        let op = |(key, rates): (&str, [f64; 2])| OpData {
            key: key.to_owned(),
            value: Float64::new(pick(rng, &rates)),
            remove: rng.random_ratio(1, 4),
        };
        let ops = [(PRODUCER_BYTE_RATE, [50.0, 80.0]), (CONSUMER_BYTE_RATE, [300.0, 1_000.0])]
            .map(op)
            .into();
        AlterClientQuotasRequest { entries: vec![EntryData { entity, ops }], validate_only: false }
            .into()
    }

    fn change(&mut self) -> Request {
        let user = pick(&mut self.rng, &USERS);
        match if self.changes == 0 { 0 } else { self.rng.random_range(0..12) } {
            0 | 1 => self.passwords(&USERS),
            2 => {
                let deletions = vec![ScramCredentialDeletion {
                    name: user.to_owned(),
                    mechanism: Scram::Sha256.code(),
                }];
                AlterUserScramCredentialsRequest { deletions, upsertions: Vec::new() }.into()
            }
            3 | 4 => self.quota(user),
            5..=7 => DeleteAclsRequest { filters: vec![self.filter()] }.into(),
            _ => CreateAclsRequest { creations: (0..4).map(|_| self.acl()).collect() }.into(),
        }
    }
}
