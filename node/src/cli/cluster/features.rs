//! `klamm cluster features`: shows and changes the finalized feature levels (KIP-584).

use crate::cli::ask::{accept, ask_any};
use crate::cli::configs::pair;
use crate::cli::output::{Output, Table, outln};
use crate::cli::program;
use anyhow::{Result, anyhow};
use clap::Args;
use klamm_net::client::admin::Admin;
use klamm_protocol::wire::api::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};
use serde_json::json;

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;

#[derive(Debug, Args)]
pub(super) struct Features {
    /// Change a level; may be repeated
    #[arg(long, value_name = "FEATURE=LEVEL", conflicts_with = "json")]
    set: Vec<String>,
    /// Lower the levels instead of raising them
    #[arg(long, requires = "set")]
    downgrade: bool,
    /// Validate the change without making it
    #[arg(long, requires = "set")]
    dry_run: bool,
    #[command(flatten)]
    output: Output,
}

impl Features {
    pub(super) async fn run(self, admin: &mut Admin) -> Result<()> {
        if self.set.is_empty() {
            return self.list(admin).await;
        }
        let update = |text: &String| {
            let (feature, level) = pair(text)?;
            let max_version_level =
                level.parse().map_err(|_| anyhow!("`{text}`: expected a number as the level"))?;
            let upgrade_type = if self.downgrade { SAFE_DOWNGRADE } else { UPGRADE };
            Ok(FeatureUpdateKey { feature, max_version_level, upgrade_type, ..Default::default() })
        };
        let feature_updates = self.set.iter().map(update).collect::<Result<_>>()?;
        let response = ask_any(
            admin,
            UpdateFeaturesRequest {
                feature_updates,
                validate_only: self.dry_run,
                ..Default::default()
            },
        )
        .await?;
        accept(
            "cannot change the features",
            response.error_code,
            response.error_message.as_deref(),
        )?;
        response.results.iter().try_for_each(|it| {
            accept(
                &format!("cannot change {}", it.feature),
                it.error_code,
                it.error_message.as_deref(),
            )
        })?;
        outln!("{} {}", if self.dry_run { "would set" } else { "set" }, self.set.join(", "));
        Ok(())
    }

    async fn list(&self, admin: &mut Admin) -> Result<()> {
        let response = ask_any(admin, program::request()).await?;
        let level = |name: &str| {
            response
                .finalized_features
                .iter()
                .find(|it| it.name == name)
                .map_or(0, |it| it.max_version_level)
        };
        let rows = response.supported_features.iter().map(|it| {
            [json!(it.name), json!(level(&it.name)), json!(it.min_version), json!(it.max_version)]
        });
        self.output.list(
            &Table::new(["FEATURE", "LEVEL", "MIN", "MAX"], rows),
            "the broker has no features",
        );
        Ok(())
    }
}
