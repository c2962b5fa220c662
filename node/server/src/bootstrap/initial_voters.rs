//! Plans the metadata quorum that `klamm format` writes: the initial voters and their directory
//! ids.
//!
//! Pure: `identity` writes the result. Source: Kafka's `StorageTool` and `Formatter` (KIP-853).

use crate::bootstrap::identity::{Plan, Voter, new_uuid};
use anyhow::{Result, anyhow, bail};
use klamm_config::{Endpoint, quorum};
use klamm_net::config::Config;
use klamm_protocol::address::Address;
use klamm_protocol::id::Uuid;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::records::control::first_checkpoint;
use klamm_store::Identity;
use klamm_sys::host::kernel_host_name;

/// The operator's choice of the initial controllers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitialVoters {
    /// Nothing.
    Unspecified,
    /// `--standalone`: this node alone.
    Standalone,
    /// `--initial-controllers`
    Listed(Vec<Voter>),
    /// `--no-initial-controllers`: there is a quorum, or will be; this node finds it, and may be
    /// made a voter later.
    Elsewhere,
}

/// Plans the format of a node of `cluster`. `known` is the directory id of its metadata directory
/// if that is formatted already.
///
/// # Errors
/// One line: what the operator said does not fit the configuration.
pub fn plan(
    config: &Config,
    cluster: String,
    voters_option: InitialVoters,
    known: Option<Uuid>,
    now: Timestamp,
) -> Result<Plan> {
    let (metadata_id, voters) = match voters(config, voters_option)? {
        InitialVoters::Standalone => {
            let id = known.unwrap_or_else(new_uuid);
            (Some(id), vec![quorum::voter(config.node, id, &config.controllers())])
        }
        InitialVoters::Listed(listed) => {
            let own = listed.iter().find(|voter| voter.node == config.node).map(|voter| voter.dir);
            let voters = if config.roles.controller {
                listed.iter().map(|voter| entry(config, voter)).collect()
            } else {
                Vec::new()
            };
            (own, voters)
        }
        InitialVoters::Unspecified | InitialVoters::Elsewhere => (None, Vec::new()),
    };
    let checkpoint = (!voters.is_empty()).then(|| first_checkpoint(voters, now));
    let owner = Identity { cluster, node: config.node };
    Ok(Plan {
        owner,
        metadata_dir: config.metadata_dir,
        metadata_id,
        checkpoint,
        bootstrap: None,
        ignore_formatted: false,
    })
}

/// What holds where nothing was said; `Unspecified` is then a node that has no part in it.
fn voters(config: &Config, option: InitialVoters) -> Result<InitialVoters> {
    let fixed =
        config.given.get("controller.quorum.voters").is_some_and(|voters| !voters.is_empty());
    if fixed && option != InitialVoters::Unspecified {
        bail!(
            "`controller.quorum.voters` already defines the voters; remove either that key or the \
             option"
        );
    }
    if fixed {
        return Ok(InitialVoters::Unspecified);
    }
    let is_controller = config.roles.controller;
    match option {
        InitialVoters::Standalone if !is_controller => Err(anyhow!(
            "--standalone requires the `controller` role, which this node does not have"
        )),
        InitialVoters::Listed(listed)
            if is_controller && listed.iter().all(|voter| voter.node != config.node) =>
        {
            Err(anyhow!(
                "--initial-controllers does not list this node ({}), which has the role \
                 `controller`; to join the quorum later, use --no-initial-controllers",
                config.node
            ))
        }
        InitialVoters::Elsewhere if is_controller && servers(config).is_empty() => Err(anyhow!(
            "--no-initial-controllers requires `controller.quorum.bootstrap.servers`, so that this \
             node can find the quorum"
        )),
        InitialVoters::Unspecified if is_controller && is_alone(config) => {
            Ok(InitialVoters::Standalone)
        }
        InitialVoters::Unspecified if is_controller => Err(anyhow!(
            "this controller is one of several, so the initial voters must be specified: use \
             --initial-controllers LIST (the same on all controllers), --standalone (only this \
             node), or --no-initial-controllers (join an existing quorum)"
        )),
        option @ (InitialVoters::Unspecified
        | InitialVoters::Standalone
        | InitialVoters::Listed(_)
        | InitialVoters::Elsewhere) => Ok(option),
    }
}

/// Whether no key speaks of another controller.
#[must_use]
pub fn is_alone(config: &Config) -> bool {
    let mut own: Vec<Address> =
        config.controllers().into_iter().map(|e| Address { host: e.host, port: e.port }).collect();
    // A listener without a host is advertised under the canonical name, but the short name reaches
    // it too.
    let hostless = config.listeners.advertised_controllers.iter().filter(|e| e.host.is_empty());
    own.extend(hostless.map(|e| Address { host: kernel_host_name(), port: e.port }));
    servers(config).iter().all(|server| own.contains(server))
}

/// Where `controller.quorum.bootstrap.servers` says that the quorum is.
#[must_use]
pub fn servers(config: &Config) -> Vec<Address> {
    quorum::addresses(config.given.get("controller.quorum.bootstrap.servers").unwrap_or_default())
        .expect("validated with the configuration")
}

/// The controllers that the configuration names, as bootstrap servers or as voters, without this
/// node.
#[must_use]
pub fn other_controllers(config: &Config) -> Vec<Address> {
    let voters = quorum::voters(config.given.get("controller.quorum.voters").unwrap_or_default())
        .expect("validated with the configuration");
    let voters =
        voters.into_iter().filter(|(id, _)| *id != config.node).map(|(_, address)| address);
    let servers = if is_alone(config) { Vec::new() } else { servers(config) };
    let own = config.controllers();
    voters
        .chain(servers)
        .filter(|other| !own.iter().any(|e| e.host == other.host && e.port == other.port))
        .collect()
}

fn entry(config: &Config, voter: &Voter) -> klamm_protocol::wire::records::raft::VotersRecordVoter {
    let names = config.given.get("controller.listener.names").unwrap_or("CONTROLLER");
    let name = names.split(',').next().unwrap_or_default().trim().to_ascii_uppercase();
    let Address { host, port } = voter.address.clone();
    quorum::voter(voter.node, voter.dir, &[Endpoint { name, host, port, security: 0 }])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::identity;
    use klamm_net::config;
    use klamm_net::config::given::Given;
    use klamm_protocol::wire::records::control::quorum_of;

    const CONTROLLER: &str = "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093";
    const LIST: &str =
        "1@127.0.0.1:9093:AAAAAAAAAAAAAAAAAAABAA,2@[::1]:9094:AAAAAAAAAAAAAAAAAAACAA";

    fn plan_of(options: &[&str], voters_option: InitialVoters) -> Result<Plan> {
        let mut given = Given::default();
        options.iter().for_each(|option| given.option(option).expect("key=value"));
        let config = config::read(given).expect("a valid configuration").config;
        plan(&config, "c".to_owned(), voters_option, None, Timestamp(1))
    }

    fn listed() -> InitialVoters {
        InitialVoters::Listed(identity::voters(LIST).expect("well-formed"))
    }

    fn voters_of(plan: &Plan) -> Vec<(i32, Uuid, Vec<String>)> {
        let Some(checkpoint) = &plan.checkpoint else { return Vec::new() };
        let voters = quorum_of(checkpoint).expect("a snapshot").voters.into_iter();
        let address = |e: klamm_protocol::wire::records::raft::Endpoint| {
            format!("{}://{}:{}", e.name, e.host, e.port)
        };
        voters
            .map(|v| {
                (v.voter_id.0, v.voter_directory_id, v.endpoints.into_iter().map(address).collect())
            })
            .collect()
    }

    #[test]
    fn a_node_alone_votes_alone() {
        for options in [
            &[][..],
            &[CONTROLLER],
            &[CONTROLLER, "controller.quorum.bootstrap.servers=127.0.0.1:9093"],
        ] {
            let plan = plan_of(options, InitialVoters::Unspecified).expect("alone");
            let [(1, directory, _)] = voters_of(&plan)[..] else { panic!("{options:?}") };
            assert_eq!(Some(directory), plan.metadata_id);
        }
    }

    #[test]
    fn listed_controllers_are_the_voters_of_each_of_them() {
        let servers = "controller.quorum.bootstrap.servers=127.0.0.1:9093,[::1]:9094";
        let plan = plan_of(&[CONTROLLER, servers], listed()).expect("it is listed");
        assert_eq!(plan.metadata_id, Uuid::parse("AAAAAAAAAAAAAAAAAAABAA"));
        let endpoints: Vec<_> = voters_of(&plan)
            .into_iter()
            .map(|(id, _, endpoints)| (id, endpoints[0].clone()))
            .collect();
        assert_eq!(
            endpoints,
            [
                (1, "CONTROLLER://127.0.0.1:9093".to_owned()),
                (2, "CONTROLLER://::1:9094".to_owned())
            ]
        );
        let broker =
            plan_of(&["process.roles=broker", "node.id=7", servers], listed()).expect("a broker");
        assert_eq!((broker.metadata_id, broker.checkpoint), (None, None));
        let joins =
            plan_of(&[CONTROLLER, servers], InitialVoters::Elsewhere).expect("it joins later");
        assert_eq!((joins.metadata_id, joins.checkpoint), (None, None));
    }

    #[test]
    fn options_that_contradict_the_configuration_are_refused() {
        let servers = "controller.quorum.bootstrap.servers=127.0.0.1:9093,b:9093";
        for (options, voters_option, why) in [
            (
                &[CONTROLLER, servers][..],
                InitialVoters::Unspecified,
                "the initial voters must be specified",
            ),
            (&[CONTROLLER, servers, "node.id=3"], listed(), "does not list this node (3)"),
            (&[CONTROLLER], InitialVoters::Elsewhere, "bootstrap.servers"),
            (
                &["process.roles=broker", servers],
                InitialVoters::Standalone,
                "requires the `controller` role",
            ),
            (
                &[CONTROLLER, "controller.quorum.voters=1@127.0.0.1:9093"],
                listed(),
                "`controller.quorum.voters` already defines",
            ),
        ] {
            let got =
                format!("{:#}", plan_of(options, voters_option).expect_err("it does not fit"));
            assert!(got.contains(why), "{got}");
        }
        let fixed = plan_of(
            &[CONTROLLER, "controller.quorum.voters=1@127.0.0.1:9093"],
            InitialVoters::Unspecified,
        )
        .expect("Kafka's older way");
        assert_eq!(fixed.checkpoint, None);
    }
}
