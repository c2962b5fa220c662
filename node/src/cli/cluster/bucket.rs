//! `klamm cluster take-over-bucket` (docs/internals/adr/0033).

use super::brokers;
use crate::cli::configs::{self, BROKER};
use crate::cli::confirm::Confirm;
use crate::cli::output::outln;
use anyhow::{Result, bail};
use clap::Args;
use klamm_config::remote::{GENERATIONS, TAKE_OVER};
use klamm_net::client::admin::Admin;

/// The alerts that a takeover ends name this command.
const COMMAND: &str = "take-over-bucket";

#[derive(Debug, Args)]
#[command(after_help = "\
First check that all brokers have the right remote.log.storage.url, endpoint and volume. Then they \
                        resume by themselves.

After a takeover, each partition uploads its local records again. What another copy of the cluster \
                        has uploaded from
those offsets on is deleted, and that copy stops using the bucket. To keep both clusters, copy the \
                        bucket, give this
cluster the URL of the copy, and take that over.")]
pub(super) struct TakeOver {
    #[command(flatten)]
    confirm: Confirm,
}

impl TakeOver {
    pub(super) async fn run(self, admin: &mut Admin) -> Result<()> {
        let metadata = admin.metadata(Some(&[])).await?;
        let mut reports = brokers::findings(admin, &metadata).await.problems;
        reports.retain(|problem| problem.contains(COMMAND));
        if reports.len() < metadata.brokers.len() {
            bail!(
                "only {} of {} broker(s) report that the bucket is not this cluster's, so nothing \
                 was changed. A broker reports that within a minute of its start. If others can \
                 use the bucket, correct the settings of those that `klamm cluster health` names",
                reports.len(),
                metadata.brokers.len()
            );
        }
        let loss = "this deletes the records that another copy of the cluster has uploaded to \
                    this bucket, and stops that copy's uploads";
        if self.confirm.approve(&[loss.to_owned()])? {
            let change = configs::change(GENERATIONS.to_owned(), Some(TAKE_OVER.to_owned()));
            configs::alter(admin, None, BROKER, &[String::new()], &[change]).await?;
            outln!(
                "the cluster takes the bucket over; `klamm cluster health` names any records that \
                 are missing from it"
            );
        }
        Ok(())
    }
}
