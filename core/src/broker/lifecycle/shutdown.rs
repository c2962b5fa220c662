//! Shutdown. A broker first waits until its followers have all acknowledged records
//! (docs/internals/adr/0031). It then has the controller move its leaderships away (KIP-841),
//! finishes its writes, and halts.

use super::{Lifecycle, Timer};
use crate::broker::context::{Context, Phase};
use crate::broker::io::Halt;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use klamm_config::keys;
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::Image;
use klamm_protocol::id::PartitionId;
use klamm_protocol::time::Instant;
use klamm_protocol::{guard, probe, required};
use std::time::Duration;

/// How long a controlled shutdown waits for followers. With the default
/// `broker.session.timeout.ms`, one that hangs is fenced by then.
const HANDOVER_MAX: Duration = Duration::from_secs(10);
/// How long it then waits for the controller.
const CONTROLLED_SHUTDOWN_MAX: Duration = Duration::from_secs(10);
/// The same for the last active broker. No other broker can take its leaderships, and the quorum
/// may already have stopped.
const LAST_BROKER_MAX: Duration = Duration::from_millis(500);
/// How long a shutdown waits for a stalled log directory.
const STALLED_DIR_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(super) enum Shutdown {
    #[default]
    NotRequested,
    /// Its leaders hand over until `until`.
    Controlled {
        awaits: Awaited,
        until: Instant,
    },
    /// `Phase::Stopping`: the broker waits for the store.
    Draining {
        why: Halt,
        since: Instant,
        has_saved: bool,
    },
    Halted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    Followers,
    Controller,
    /// The controller, by the last active broker.
    ControllerBriefly,
}

impl Lifecycle {
    pub(crate) fn is_in_controlled_shutdown(&self) -> bool {
        matches!(self.shutdown, Shutdown::Controlled { .. })
    }

    /// Whether the broker asks the controller for permission to shut down.
    pub(super) fn has_handed_over(&self) -> bool {
        matches!(
            self.shutdown,
            Shutdown::Controlled { awaits: Awaited::Controller | Awaited::ControllerBriefly, .. }
        )
    }

    /// Handles `Input::Stop`.
    pub(crate) fn request_shutdown(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        if !matches!(self.shutdown, Shutdown::NotRequested) {
            return;
        }
        let can_hand_over = cx.config().get(keys::CONTROLLED_SHUTDOWN_ENABLE)
            && metadata.image().brokers().len() > 1;
        if !can_hand_over || cx.phase() != Phase::Running || cx.status().broker_epoch().is_none() {
            return self.stop(cx, metadata, replicas, Halt::Stopped);
        }
        self.shutdown = Shutdown::Controlled {
            awaits: Awaited::Followers,
            until: cx.now().after(HANDOVER_MAX + CONTROLLED_SHUTDOWN_MAX),
        };
        self.timers.set(cx, HANDOVER_MAX, Timer::ShutdownTimeout);
        self.hand_over_leaderships(cx, metadata.image(), replicas);
        self.hurry_if_last(cx, metadata.image());
        self.heartbeat_now(cx);
    }

    /// During a controlled shutdown, begins the handover of every leader, and goes on once all can
    /// be replaced.
    pub(super) fn hand_over_leaderships(
        &mut self,
        cx: &Context,
        image: &Image,
        replicas: &mut ReplicaManager,
    ) {
        let Shutdown::Controlled { awaits, until } = self.shutdown else { return };
        let led: Vec<PartitionId> = leaders(replicas).map(|(id, _)| id).collect();
        for id in guard!(ShutdownWithoutHandover, led) {
            replicas.hand_over(cx, image, id, until);
        }
        let are_replaceable = || leaders(replicas).all(|(_, it)| it.is_replaceable());
        if awaits == Awaited::Followers && required!(ShutdownWithoutHandover, are_replaceable()) {
            self.await_controller(cx, Awaited::Controller, CONTROLLED_SHUTDOWN_MAX);
        }
    }

    fn await_controller(&mut self, cx: &Context, next: Awaited, timeout: Duration) {
        if let Shutdown::Controlled { awaits, .. } = &mut self.shutdown {
            *awaits = next;
            self.timers.reset(cx, timeout, Timer::ShutdownTimeout);
        }
    }

    pub(super) fn hurry_if_last(&mut self, cx: &Context, image: &Image) {
        if matches!(
            self.shutdown,
            Shutdown::Controlled { awaits: Awaited::Followers | Awaited::Controller, .. }
        ) && image.brokers().iter().all(|(id, broker)| *id == cx.me() || !broker.is_active())
        {
            self.await_controller(cx, Awaited::ControllerBriefly, LAST_BROKER_MAX);
        }
    }

    pub(super) fn on_shutdown_timeout(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        let Shutdown::Controlled { awaits, .. } = self.shutdown else { return };
        match awaits {
            Awaited::Followers => {
                let behind =
                    leaders(replicas).filter(|(_, leader)| !leader.is_replaceable()).count();
                cx.warn(format!(
                    "followers of {behind} partitions have not caught up within {} s; continuing \
                     the controlled shutdown. Records that were acknowledged with acks=1 are lost \
                     if such a follower is elected",
                    HANDOVER_MAX.as_secs()
                ));
                self.await_controller(cx, Awaited::Controller, CONTROLLED_SHUTDOWN_MAX);
                return self.heartbeat_now(cx);
            }
            Awaited::Controller => cx.warn(format!(
                "controlled shutdown timed out after {} s; shutting down anyway. The {} \
                 partitions that this broker leads are unavailable until it is fenced or restarted",
                CONTROLLED_SHUTDOWN_MAX.as_secs(),
                leaders(replicas).count()
            )),
            Awaited::ControllerBriefly => {}
        }
        self.stop(cx, metadata, replicas, Halt::Stopped);
    }

    /// Enters `Phase::Stopping`.
    pub(super) fn stop(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        why: Halt,
    ) {
        if cx.phase() == Phase::Stopping {
            return;
        }
        if cx.phase() == Phase::Loading {
            probe!("a broker is stopped while it loads its metadata");
            // `join` has not done this yet, and the shutdown is about to look clean.
            guard!(CleanWhileLoading, self.epoch_file.withdraw_if_unclean(cx));
        }
        cx.status_mut().set_phase(Phase::Stopping);
        self.shutdown = Shutdown::Draining { why, since: cx.now(), has_saved: false };
        metadata.with_quorum(cx, replicas, |quorum, now, _| quorum.resign(now.at));
    }

    /// Ends a shutdown once no write is in flight, or a stalled directory has had its time.
    ///
    /// After a clean shutdown Kafka trusts the transaction indexes. They are therefore saved last,
    /// and again for a log that has changed since.
    pub(crate) fn halt_if_drained(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        let Shutdown::Draining { why, since, has_saved } = &mut self.shutdown else { return };
        if required!(SavedBeforeDrain, cx.is_store_idle()) {
            let changed = cx.take_changed_logs();
            if !std::mem::replace(has_saved, true) {
                replicas.save_for_shutdown(cx);
            } else {
                guard!(SavedBeforeDrain, replicas.save_logs(cx, |log| changed.contains(&log.id())));
            }
        }
        if cx.is_store_idle() {
            cx.halt(why.clone());
        } else if let Some(dir) = cx.disks().stalled_dir()
            && cx.now().since(*since) >= STALLED_DIR_MAX
        {
            cx.halt(Halt::DirsOffline {
                why: format!(
                    "cannot shut down cleanly, so the next start runs log recovery: log directory \
                     {} is stalled",
                    cx.dir(dir).path
                ),
            });
        } else {
            return;
        }
        self.shutdown = Shutdown::Halted;
    }
}

/// The local leaders, without that of the metadata log.
fn leaders(replicas: &ReplicaManager) -> impl Iterator<Item = (PartitionId, &Leader)> {
    replicas.table().values().filter_map(|partition| {
        Some((partition.id, partition.leader().filter(|leader| leader.isr().is_some())?))
    })
}
