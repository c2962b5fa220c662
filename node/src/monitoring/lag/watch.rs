//! The monitor's polling tasks and their shared state.

use super::commits::Commits;
use super::config::{Config, Watched};
use super::file::Details;
use crate::brokers::Connected;
use klamm_client::lag::{Cluster, Committed, Observation, PollResult, Poller};
use klamm_net::client::Connector;
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_sys::clock::Clock;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tracing::{info, warn};

/// How long a broker may take to answer. The others wait for it.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How long a first look at the groups waits for what is read of the log of commits.
const COMMITS_WAIT: Duration = Duration::from_secs(20);
/// After so long what coordinators tell is taken as committed, though that log has not been read to
/// its end.
const UNREAD_MAX: Duration = Duration::from_secs(300);

/// What has been seen of all clusters.
#[derive(Debug)]
pub struct Monitor {
    pub(super) config: Config,
    pub(super) details: Details,
    pub(super) host: String,
    this: Weak<Self>,
    clock: Clock,
    clusters: SortedMap<String, Mutex<Seen>>,
}

/// What has been seen of one cluster.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) cluster: Cluster,
    /// When it was last seen whole.
    pub(super) result: Option<Timestamp>,
    /// What went wrong when it was last looked at.
    pub(super) failed: Option<String>,
}

/// Polls one cluster, and records the results in the monitor.
#[derive(Debug)]
pub struct Watcher {
    name: String,
    monitor: Arc<Monitor>,
    admin: Admin,
    poller: Poller,
    /// None while the cluster has no log of commits.
    commits: Option<Commits>,
    /// Until when offsets that are asked for wait for those that are read: of the latter it is
    /// known when they were committed.
    reads_until: Option<Instant>,
}

/// A monitor of the clusters in `config`, and for each of them who looks at it.
#[must_use]
pub fn monitor(config: Config, clock: Clock) -> (Arc<Monitor>, Vec<Watcher>) {
    monitor_with(config, Details::default(), clock)
}

/// Like [`monitor`], with TLS or SASL towards all clusters.
#[must_use]
pub fn secured_monitor(
    config: Config,
    connector: &Connector,
    clock: Clock,
) -> (Arc<Monitor>, Vec<Watcher>) {
    let connectors = config.clusters.keys().map(|name| (name.clone(), connector.clone())).collect();
    monitor_with(config, Details { connectors, ..Details::default() }, clock)
}

pub(super) fn monitor_with(
    config: Config,
    details: Details,
    clock: Clock,
) -> (Arc<Monitor>, Vec<Watcher>) {
    let unseen = || {
        Mutex::new(Seen {
            cluster: Cluster::new(config.settings.clone()),
            result: None,
            failed: None,
        })
    };
    let clusters = config.clusters.keys().map(|name| (name.clone(), unseen())).collect();
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let monitor = Arc::new_cyclic(|this| Monitor {
        config,
        details,
        host,
        this: this.clone(),
        clock,
        clusters,
    });
    let watcher = |(name, watched): (&String, &Watched)| Watcher {
        name: name.clone(),
        monitor: monitor.clone(),
        admin: Admin::new(watched.servers.clone())
            .with_connector(monitor.details.connectors.get(name).cloned().unwrap_or_default())
            .within(ANSWER_MAX),
        poller: Poller::default(),
        commits: None,
        reads_until: None,
    };
    let watchers = monitor.config.clusters.iter().map(watcher).collect();
    (monitor, watchers)
}

impl Monitor {
    /// Whether each cluster has been seen whole at least once.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.names().all(|name| self.seen(name).is_some_and(|seen| seen.result.is_some()))
    }

    pub(super) fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("a monitor exists only inside its Arc")
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.clusters.keys().map(String::as_str)
    }

    pub(super) fn seen(&self, cluster: &str) -> Option<MutexGuard<'_, Seen>> {
        self.clusters.get(cluster).map(|seen| seen.lock().expect("the lock is not poisoned"))
    }

    pub(super) fn now(&self) -> Timestamp {
        self.clock.now().wall
    }

    fn read(&self, cluster: &str, commits: &[Committed]) {
        if commits.is_empty() {
            return;
        }
        let (now, groups) = (self.now(), &self.config.clusters[cluster].groups);
        let mut seen = self.seen(cluster).expect("it is watched");
        for Committed { group, part, offset, at } in
            commits.iter().filter(|commit| groups.has(&commit.group))
        {
            seen.cluster.read_commit(now, group, part, *offset, *at);
        }
    }
}

/// Waits for a look, and reads commits meanwhile.
async fn reading<T>(
    commits: &mut Option<Commits>,
    monitor: &Monitor,
    cluster: &str,
    look: impl Future<Output = T>,
) -> T {
    let mut look = std::pin::pin!(look);
    loop {
        let Some(commits) = commits else { return look.await };
        tokio::select! {
            biased;
            result = &mut look => return result,
            read = commits.read() => monitor.read(cluster, &read),
        }
    }
}

impl Watcher {
    /// Looks for ever, at the interval that is configured, and reads what is committed all the
    /// time: a broker that hangs must not hide what others tell.
    pub async fn run(mut self) {
        let every = self.monitor.config.clusters[&self.name].offset_refresh;
        loop {
            let began = self.monitor.clock.at();
            self.look().await;
            self.read_for(every.saturating_sub(self.monitor.clock.at().since(began)), |_| false)
                .await;
        }
    }

    /// Looks once. Ends come first: what is committed meanwhile is then ahead of them, which is no
    /// lag.
    pub async fn look(&mut self) {
        let topics = reading(
            &mut self.commits,
            &self.monitor,
            &self.name,
            self.poller.look_at_topics(&mut Connected(&mut self.admin)),
        )
        .await;
        self.record_poll(&topics);
        if self.commits.is_none() {
            self.find_commits(&topics.look).await;
        }
        let watched = &self.monitor.config.clusters[&self.name].groups;
        let mut groups = reading(
            &mut self.commits,
            &self.monitor,
            &self.name,
            self.poller.look_at_groups(&mut Connected(&mut self.admin), |group| watched.has(group)),
        )
        .await;
        if self.reads_until.is_some_and(|until| self.monitor.clock.at() < until)
            && !self.has_read_all()
        {
            groups.look.groups.values_mut().for_each(|group| group.offsets = None);
        } else {
            self.reads_until = None;
        }
        self.record_poll(&groups);
        self.result(
            topics.failures.into_iter().chain(groups.failures).collect::<Vec<_>>().join("; "),
        );
    }

    /// Reads commits for so long, or until `is_done`.
    pub async fn read_for(&mut self, wait: Duration, is_done: impl Fn(&Self) -> bool) {
        let mut end = std::pin::pin!(tokio::time::sleep(wait));
        while !is_done(self) {
            let Some(commits) = &mut self.commits else { return end.await };
            let read = tokio::select! {
                biased;
                () = &mut end => return,
                read = commits.read() => read,
            };
            self.monitor.read(&self.name, &read);
        }
    }

    /// Everything that was committed when it last asked has been read.
    #[must_use]
    pub fn has_read_all(&self) -> bool {
        self.commits.as_ref().is_none_or(Commits::is_at_end)
    }

    /// Starts to read the offsets topic, if there is one. Existing commits are read first, since
    /// one commit is not enough to evaluate a group.
    async fn find_commits(&mut self, look: &Observation) {
        let Some(partitions) =
            look.topics.as_ref().and_then(|topics| *topics.get(OFFSETS_TOPIC)?)
        else {
            return;
        };
        let servers = self.monitor.config.clusters[&self.name].servers.clone();
        let Details { connectors, commit_connectors, .. } = &self.monitor.details;
        let connector = commit_connectors
            .get(&self.name)
            .or(connectors.get(&self.name))
            .cloned()
            .unwrap_or_default();
        self.commits =
            Some(Commits::new(servers, connector, partitions, self.monitor.clock.clone()));
        self.reads_until = Some(self.monitor.clock.at().after(UNREAD_MAX));
        self.read_for(COMMITS_WAIT, Self::has_read_all).await;
    }

    fn record_poll(&self, result: &PollResult) {
        let mut seen = self.monitor.seen(&self.name).expect("it is watched");
        result.record(&mut seen.cluster, self.monitor.now());
    }

    /// A look is over; `failed` is empty if nothing did.
    fn result(&self, failed: String) {
        let now = self.monitor.now();
        let failed = Some(failed).filter(|failed| !failed.is_empty());
        let mut seen = self.monitor.seen(&self.name).expect("it is watched");
        seen.cluster.record_lag(now);
        if failed.is_none() {
            seen.result = Some(now);
        }
        let before = std::mem::replace(&mut seen.failed, failed.clone());
        drop(seen);
        // Once, and not every ten seconds.
        match (before, failed) {
            (None, Some(why)) => warn!("polling of cluster `{}` is incomplete: {why}", self.name),
            (Some(_), None) => info!("polling of cluster `{}` has recovered", self.name),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }
}
