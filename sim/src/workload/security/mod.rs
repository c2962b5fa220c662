//! The security workload: an administrator changes ACLs, SCRAM credentials and quotas, while users
//! log in and try operations.
//!
//! `check::rules::access` compares each decision with the metadata log. The users check what a client can
//! see by itself.

mod admin;
mod user;

use super::SharedState;
use super::script::Client;
use crate::plan::Plan;
use crate::plan::controller_endpoint;
use crate::plan::security::{ADMIN, FIRST_CONTROLLER_USER, FIRST_USER, SASL_PORT};
use crate::world::actor::{BoxedActor, ClientId};
use klamm_metadata::security::Secret;
use klamm_protocol::address::Address;

/// Stands in for the hash of a password, which would take milliseconds. Each password has its own
/// salt.
fn salted_password(salt: &[u8]) -> Secret {
    Secret::new(salt.repeat(32 / salt.len()))
}

pub(crate) fn clients(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
) -> Vec<(ClientId, BoxedActor)> {
    let Some(knobs) = plan.security else { return Vec::new() };
    let with_sasl: Vec<Address> =
        at.iter().map(|at| Address { port: SASL_PORT, ..at.clone() }).collect();
    let controllers = plan
        .voters()
        .filter(|_| plan.nodes > 1)
        .map(controller_endpoint)
        .map(|it| Address { host: it.host, port: it.port });
    let of_brokers = (FIRST_USER..FIRST_CONTROLLER_USER).map(|id| (id, with_sasl.clone()));
    let users =
        of_brokers.chain((FIRST_CONTROLLER_USER..).zip(controllers.map(|address| vec![address])));
    let admin = Client::actor(at, shared, |it| admin::run(it, plan.clone(), knobs));
    let mut clients = vec![(ClientId(ADMIN), admin)];
    for (id, at) in users {
        let user = Client::actor(&at, shared, |it| user::run(it, plan.clone(), knobs, id));
        clients.push((ClientId(id), user));
    }
    clients
}
