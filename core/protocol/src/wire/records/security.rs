//! The metadata records of ACLs, SCRAM credentials and quotas, and the principal of a forwarded
//! request.

use crate::id::Uuid;
use crate::wire::api::alter_client_quotas::EntityData;
use crate::wire::macros::message;
use crate::wire::value::Float64;
use bytes::Bytes;

message! {
    /// An ACL was created (KIP-801).
    AccessControlEntryRecord {
        id: Uuid = ..,
        resource_type: i8 = ..,
        resource_name: String = ..,
        pattern_type: i8 = ..,
        principal: String = ..,
        host: String = ..,
        operation: i8 = ..,
        permission_type: i8 = ..,
    }
}

message! {
    /// An ACL was deleted.
    RemoveAccessControlEntryRecord {
        id: Uuid = ..,
    }
}

message! {
    /// A quota was set or removed.
    ClientQuotaRecord {
        entity: Vec<EntityData> = ..,
        key: String = ..,
        value: Float64 = ..,
        remove: bool = ..,
    }
}

message! {
    /// A SCRAM credential was set.
    UserScramCredentialRecord {
        name: String = ..,
        mechanism: i8 = ..,
        salt: Bytes = ..,
        stored_key: Bytes = ..,
        server_key: Bytes = ..,
        iterations: i32 = ..,
    }
}

message! {
    /// A SCRAM credential was deleted.
    RemoveUserScramCredentialRecord {
        name: String = ..,
        mechanism: i8 = ..,
    }
}

message! {
    /// The principal in an `Envelope`, after a version number.
    DefaultPrincipalData {
        principal_type: String = ..,
        name: String = ..,
        token_authenticated: bool = ..,
    }
}
