//! `klamm group config`: shows or changes the configs of a group, which need not exist yet.

use crate::cli::configs::{self, GROUP};
use crate::cli::output::{Output, Table, outln, printable};
use anyhow::Result;
use clap::Args;
use klamm_net::client::admin::Admin;
use serde_json::json;

/// The `ConfigSource` of a value that is set for the group.
const OF_GROUP: i8 = 8;

#[derive(Debug, Args)]
pub(super) struct Config {
    /// Group id
    #[arg(value_parser = crate::cli::ask::group_id)]
    group: String,
    /// Set a config; may be repeated
    #[arg(long, value_name = "KEY=VALUE", conflicts_with = "json")]
    set: Vec<String>,
    /// Remove a config; may be repeated
    #[arg(long, value_name = "KEY", conflicts_with = "json")]
    unset: Vec<String>,
    /// Also remove keys that the broker does not know
    #[arg(long, requires = "unset")]
    force: bool,
    #[command(flatten)]
    output: Output,
}

impl Config {
    pub(super) async fn run(self, admin: &mut Admin) -> Result<()> {
        let changes = configs::changes(&self.set, &self.unset)?;
        if !changes.is_empty() {
            configs::check_keys(
                admin,
                None,
                (GROUP, &self.group),
                &changes[self.set.len()..],
                |_| self.force,
            )
            .await?;
            configs::alter(admin, None, GROUP, std::slice::from_ref(&self.group), &changes).await?;
            outln!("configured {}", printable(&self.group));
            return Ok(());
        }
        let found = configs::describe(admin, None, GROUP, &self.group).await?;
        let rows = found.iter().map(|it| {
            [
                json!(it.name),
                json!(if it.config_source == OF_GROUP { "group" } else { "broker" }),
                json!(it.value),
            ]
        });
        self.output
            .list(&Table::new(["KEY", "SOURCE", "VALUE"], rows), "the broker has no group configs");
        Ok(())
    }
}
