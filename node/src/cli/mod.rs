//! The command line, with one file per command. Help texts show examples, and errors say what to do
//! next.

#[macro_use]
mod terminal;

mod acl;
mod ask;
mod bench;
mod check;
mod cluster;
mod configs;
mod configure;
mod confirm;
mod consume;
mod container;
mod descriptors;
mod dev;
mod failure;
mod format;
mod group;
mod http;
mod lag;
mod leader_watch;
mod logging;
mod offsets;
mod output;
mod position;
mod prepare;
mod produce;
mod program;
mod quota;
mod record_json;
mod repair;
mod restore;
mod scram;
mod serve;
mod signals;
mod time;
mod topic;
mod transaction;
mod user;

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser, Subcommand};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

/// A Kafka-compatible replicated log: broker, client and admin commands.
#[derive(Debug, Parser)]
#[command(
    name = "klamm",
    version = env!("VERSION_WITH_COMMIT"),
    arg_required_else_help = true,
    after_help = "\
Examples:
  klamm serve                            run a single-node cluster with its data in ./klamm-data
  klamm dev --brokers 3                  run a three-node cluster in one process
  klamm dev --secure                     the same with TLS, SASL and ACLs
  klamm dev --chaos                      a local cluster with injected faults, to test an application
  klamm topic create words -P 6          create a topic with six partitions
  seq 5 | klamm produce words            produce one record per line
  klamm consume words --from-beginning   read them back

Run `klamm COMMAND --help` for details on a command."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Serve(serve::Serve),
    Format(format::Format),
    Check(check::Check),
    PrepareForKafka(prepare::Prepare),
    Container(container::Container),
    Repair(repair::Repair),
    Restore(restore::Restore),
    Dev(dev::Dev),
    Chaos(dev::Trigger),
    Cluster(cluster::Cluster),
    Topic(topic::Topic),
    Produce(produce::Produce),
    Consume(consume::Consume),
    Group(group::Group),
    Transaction(transaction::Transaction),
    Acl(acl::Acl),
    User(user::User),
    Quota(quota::Quota),
    Lag(lag::Lag),
    Bench(bench::Bench),
    /// Print a new cluster id or directory id
    #[command(visible_alias = "random-uuid")]
    Id,
    /// Print a shell completion script
    #[command(after_help = "Example:\n  klamm completions bash > \
                            ~/.local/share/bash-completion/completions/klamm")]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write man pages
    #[command(after_help = "Example:\n  klamm man ~/.local/share/man/man1")]
    Man {
        /// Directory to write them to
        dir: PathBuf,
    },
}

pub fn main() -> ExitCode {
    klamm_sys::fs::private::restrict_umask();
    let done = match Cli::parse_from(command_first(std::env::args_os().collect())).command {
        Command::Serve(serve) => serve.run(),
        Command::Format(format) => format.run(),
        Command::Check(check) => check.run(),
        Command::PrepareForKafka(prepare) => prepare.run(),
        Command::Id => {
            output::outln!("{}", klamm_server::bootstrap::identity::new_uuid());
            Ok(())
        }
        Command::Container(container) => container.run(),
        Command::Repair(repair) => repair.run(),
        Command::Restore(restore) => restore.run(),
        Command::Dev(dev) => dev.run(),
        Command::Chaos(trigger) => trigger.run(),
        Command::Cluster(cluster) => cluster.run(),
        Command::Topic(topic) => topic.run(),
        Command::Produce(produce) => produce.run(),
        Command::Consume(consume) => consume.run(),
        Command::Group(group) => group.run(),
        Command::Transaction(transaction) => transaction.run(),
        Command::Acl(acl) => acl.run(),
        Command::User(user) => user.run(),
        Command::Quota(quota) => quota.run(),
        Command::Lag(lag) => lag.run(),
        Command::Bench(bench) => bench.run(),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "klamm", &mut script);
            output::outln!("{}", String::from_utf8_lossy(&script).trim_end());
            Ok(())
        }
        Command::Man { dir } => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &dir))
            .with_context(|| format!("cannot write to {}", dir.display())),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            failure::messages(error).iter().for_each(|line| eprintln!("klamm: {line}"));
            ExitCode::FAILURE
        }
    }
}

/// Moves the command in front of the connection options that precede it.
fn command_first(mut args: Vec<OsString>) -> Vec<OsString> {
    let mut at = 1;
    while let Some(arg) = args.get(at).map(|arg| arg.to_string_lossy()) {
        let Some(rest) = ["-b", "-F", "--bootstrap-server", "--bootstrap", "--command-config"]
            .iter()
            .find_map(|option| arg.strip_prefix(option))
        else {
            args[1..=at].rotate_right(1);
            break;
        };
        at += if rest.is_empty() { 2 } else { 1 };
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
