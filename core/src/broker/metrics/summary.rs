//! A short state dump, printed when a simulation makes no progress.

use crate::broker::Broker;
use crate::broker::view::View;
use klamm_log::partition::{Partition, Role};
use klamm_metadata::controller::Image;
use std::fmt::Display;

/// The phase, the quorum, each replica's role and offsets, and what the fetchers wait for.
pub(crate) fn summary(view: View<'_>) -> String {
    let Broker { cx, metadata, fetchers, replicas, .. } = view.broker();
    let quorum = metadata.quorum().map_or_else(
        || "not started".to_owned(),
        |quorum| {
            format!(
                "{:?} in epoch {}, leader {}",
                quorum.role(),
                quorum.epoch(),
                or_none(quorum.leader().map(|(id, _)| id))
            )
        },
    );
    let active = if metadata.is_active() { "; active controller" } else { "" };
    let (applied, end, epoch) = (metadata.applied(), metadata.end(), or_none(view.broker_epoch()));
    let head = format!(
        "{:?}; quorum: {quorum}; metadata applied up to {applied} of {end}; broker epoch \
         {epoch}{active}; remote searches: {}\n",
        cx.phase(),
        replicas.remote().searches()
    );
    let lines = view
        .partitions()
        .map(|partition| replica(view.image(), partition))
        .chain(fetchers.summary());
    lines.fold(head, |text, line| text + "  " + &line + "\n")
}

fn replica(image: &Image, partition: &Partition) -> String {
    let role = match &partition.role {
        Role::Opening => "opening".to_owned(),
        Role::Leader(leader) => {
            let isr = leader.isr().map(|isr| {
                format!(
                    ", ISR {}, proposed {}",
                    list(isr.confirmed()),
                    or_none(isr.proposed().map(list))
                )
            });
            format!("leader in epoch {}{}", leader.epoch, isr.unwrap_or_default())
        }
        Role::Follower(follower) => {
            format!("follower of {} in epoch {}", or_none(follower.leader), follower.epoch)
        }
        Role::Offline { why, .. } => format!("offline: {why}"),
    };
    let offsets = partition.open_log().map(|log| {
        format!(
            "; start {}, high watermark {}, durable {}, end {}",
            log.start(),
            partition.high_watermark(),
            log.durable(),
            log.end()
        )
    });
    let state = image.partition(partition.id).map(|p| {
        format!(
            "; metadata: leader {} in epoch {}, ISR {}, ELR {}, directories {}",
            or_none(p.leader),
            p.leader_epoch,
            list(&p.isr),
            list(&p.elr),
            list(&p.directories)
        )
    });
    format!(
        "{} {role}{}{}",
        partition.folder(),
        offsets.unwrap_or_default(),
        state.unwrap_or_default()
    )
}

fn or_none(value: Option<impl Display>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    format!("[{}]", items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(","))
}
