//! Starts, watches and stops the nodes of `klamm dev`.

use crate::cli::http::Pages;
use crate::cli::serve::{disks, world};
use anyhow::{Context as _, Result, anyhow};
use klamm_core::broker::View;
use klamm_net::config::Config;
use klamm_server::security::Security;
use klamm_server::{Node, Stopped, remote};
use klamm_sys::fs::Disk;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

/// The nodes of the cluster. Node `n` has index `n - 1`.
pub(super) struct Nodes<'a> {
    configs: &'a [Config],
    cluster: &'a str,
    started: Vec<Started>,
}

struct Started {
    node: Node,
    pages: Option<Pages>,
    disks: Vec<Disk>,
}

impl<'a> Nodes<'a> {
    /// Starts all nodes. If one fails to start, stops the others.
    pub(super) async fn start(configs: &'a [Config], cluster: &'a str) -> Result<Self> {
        let mut nodes = Self { configs, cluster, started: Vec::new() };
        for at in 0..configs.len() {
            match nodes.launch(at).await {
                Ok(node) => nodes.started.push(node),
                Err(why) => {
                    drop(nodes.stop().await);
                    return Err(why);
                }
            }
        }
        Ok(nodes)
    }

    /// Waits until every node serves clients, and knows that all others do.
    pub(super) async fn await_serving(&mut self) -> Result<()> {
        let (viewers, count) = (
            Vec::from_iter(self.started.iter().map(|started| started.node.viewer())),
            self.started.len(),
        );
        let all_serve = async {
            for viewer in viewers {
                let is_ready = move |view: View<'_>| {
                    view.is_serving()
                        && view.image().brokers().values().filter(|it| it.is_active()).count()
                            == count
                };
                let wait = Wait::every(Duration::from_millis(10));
                poll_until!(wait, viewer.look(is_ready).await, |it| it == Some(true));
            }
        };
        tokio::select! {
            biased;
            why = self.first_to_end() => Err(why),
            () = all_serve => Ok(()),
        }
    }

    /// Waits until a node ends by itself, and returns the reason.
    pub(super) async fn first_to_end(&mut self) -> anyhow::Error {
        let mut waiting: Vec<_> =
            self.started.iter_mut().map(|started| Box::pin(started.node.stopped())).collect();
        poll_fn(|cx| {
            for (at, wait) in waiting.iter_mut().enumerate() {
                if let Poll::Ready(stopped) = wait.as_mut().poll(cx) {
                    return Poll::Ready(
                        outcome(at, stopped)
                            .err()
                            .unwrap_or_else(|| anyhow!("node {}: stopped unexpectedly", at + 1)),
                    );
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Shuts one node down, and closes its HTTP port.
    pub(super) async fn stop_one(&mut self, at: usize) -> Result<()> {
        let Started { node, pages, .. } = &mut self.started[at];
        node.stop();
        outcome(at, node.stopped().await)?;
        if let Some(pages) = pages.take() {
            pages.close().await;
        }
        Ok(())
    }

    /// Starts a node that [`stop_one`](Self::stop_one) has stopped.
    pub(super) async fn start_again(&mut self, at: usize) -> Result<()> {
        self.started[at] = self.launch(at).await?;
        Ok(())
    }

    /// Makes the disks of one node hang until the result is dropped.
    pub(super) fn stall_disks(&self, at: usize) -> impl Send + use<> {
        self.started[at].disks.iter().map(Disk::stall).collect::<Vec<_>>()
    }

    pub(super) fn set_disks_full(&self, at: usize, are_full: bool) {
        self.started[at].disks.iter().for_each(|disk| disk.set_full(are_full));
    }

    /// Stops all nodes, and returns the first failure.
    pub(super) async fn stop(self) -> Result<()> {
        self.started.iter().for_each(|started| started.node.stop());
        let mut first = Ok(());
        for (at, Started { mut node, .. }) in self.started.into_iter().enumerate() {
            first = first.and(outcome(at, node.stopped().await));
        }
        first
    }

    async fn launch(&self, at: usize) -> Result<Started> {
        let config = &self.configs[at];
        let disks = disks(config)?;
        let pages = Pages::open(config, &disks, false).await?;
        let world = world(self.cluster.to_owned(), &disks, self.configs.len());
        let disks = disks.into_iter().map(|(_, disk)| disk).collect();
        let of_node = || format!("node {}", config.node);
        let security = Security::load(config).with_context(of_node)?;
        let bucket = remote::open(config).with_context(of_node)?;
        let node = Node::start(config, security, bucket, world).await.with_context(of_node)?;
        pages.iter().for_each(|pages| pages.show(config, &node));
        Ok(Started { node, pages, disks })
    }
}

fn outcome(at: usize, stopped: Stopped) -> Result<()> {
    match stopped {
        Stopped::Clean => Ok(()),
        Stopped::Failed(why) => Err(anyhow!("node {}: {why}", at + 1)),
    }
}
