//! `cargo jepsen run`: starts a cluster of real processes, lets clients work while faults come and
//! go, heals it, reads everything to its end, and judges what the clients saw.

mod args;
mod client;
mod cluster;
mod nemesis;
mod operations;
mod page;
mod share;
mod store;
mod tiered;
mod worker;
mod world;

use anyhow::{Context as _, Result, anyhow};
use cluster::{Cluster, START_MAX, Shape};
use indicatif::{ProgressBar, ProgressStyle};
use klamm_checker::check::{self, Verdict};
use klamm_checker::workload::Workload;
use nemesis::Faults;
use operations::Operations;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::{Outcome, Store};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use worker::Worker;

pub(crate) use args::Run;

/// How long all of the last phase may take: a minute, and a fifth of the main phase, since there is
/// more to read then.
const LAST_PHASE_MIN: Duration = Duration::from_secs(60);

impl Run {
    /// Runs the test, and says what came of it.
    pub(crate) fn run(mut self) -> Result<Verdict> {
        let program = self.program()?;
        self.check()?;
        world::require(&["setpriv"])?;
        if self.nemesis.iter().any(|nemesis| nemesis.needs_disks()) {
            world::require(&["mkfs.ext4", "mount", "umount"])?;
        }
        if self.nemesis.contains(&nemesis::Nemesis::PowerLoss) {
            world::require(&["python3"])?;
        }
        let freezes = self.nemesis.iter().any(|nemesis| nemesis.freezes());
        if freezes {
            world::require(&["bash", "fsfreeze"])?;
        }
        if !self.no_namespaces && !world::is_inside() {
            // The end of a PID namespace would kill the process that thaws a disk.
            return Err(world::enter(!freezes));
        }
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.context("cannot start threads")?;
        runtime.block_on(async {
            let signals = |kind| signal(kind).context("cannot install signal handlers");
            let (mut int, mut term) =
                (signals(SignalKind::interrupt())?, signals(SignalKind::terminate())?);
            let (stop, stopped) = watch::channel(false);
            let interrupted = async {
                int.recv().await;
                eprintln!(
                    "stopping: ending all faults and checking the history so far; interrupt again \
                     to abort"
                );
                stop.send_replace(true);
                int.recv().await;
            };
            tokio::select! {
                verdict = self.test(&program, stopped) => verdict,
                () = interrupted => Err(anyhow!("interrupted")),
                _ = term.recv() => Err(anyhow!("terminated")),
            }
        })
    }

    async fn test(&self, program: &Path, stopped: watch::Receiver<bool>) -> Result<Verdict> {
        let store = Store::create(&self.folder())?;
        let bar = progress(self.time);
        eprintln!("store {}, seed {}", store.folder().display(), self.seed());
        let mut cluster = Cluster::found(self.shape(program, store.folder())?)?;
        bar.set_message("starts");
        let ids = cluster.ids();
        ids.iter().try_for_each(|node| cluster.start(*node))?;
        cluster.listening(&ids, START_MAX).await?;
        let whole = tokio::time::timeout(START_MAX, nemesis::assembled(&cluster)).await;
        whole.map_err(|_| {
            anyhow!(
                "the nodes did not form a cluster within {} s; see their logs",
                START_MAX.as_secs()
            )
        })?;

        if self.shares() {
            share::configure(cluster.bootstrap(), self.isolation()).await?;
        }
        let tiering = self.tiered.then(|| tiered::Tiering::start(cluster.world(), self.nodes));

        let clients = Arc::new(self.clients(cluster.bootstrap())?);
        let operations = Arc::new(Operations::new(
            Workload::new(self.workload()),
            self.shares(),
            clients.clock.clone(),
            self.seed(),
        ));
        let workers = (0..self.concurrency)
            .map(|thread| Worker::new(thread, Arc::clone(&clients), Arc::clone(&operations)))
            .collect();
        let (mut cluster, brought, workers) =
            self.main_phase(cluster, workers, &operations, &bar, stopped).await?;
        bar.set_message("final reads");
        let readers = workers.len();
        let unread = self.last_phase(workers, &operations).await;
        let is_read = unread < readers;
        let bucket_bytes_read =
            if let Some(tiering) = tiering { Some(tiering.finish().await) } else { None };
        bar.finish_and_clear();

        cluster.reap_exited();
        let history = operations.take_history();
        let report = check::check(&history, &self.check_options());
        let deaths = cluster.deaths().to_vec();
        let outcome = Outcome {
            report,
            unread,
            is_read,
            bucket_bytes_read,
            deaths,
            faults: brought,
            run: self.summary(),
        };
        store.write(&history, &outcome)?;
        println!("{outcome}");
        let verdict = outcome.verdict();
        if verdict == Verdict::Valid {
            // The logs are no longer needed.
            cluster.remove()?;
        }
        Ok(verdict)
    }

    /// Runs clients and faults until the time is over or the user interrupts.
    async fn main_phase(
        &self,
        cluster: Cluster,
        workers: Vec<Worker>,
        operations: &Arc<Operations>,
        bar: &ProgressBar,
        mut stopped: watch::Receiver<bool>,
    ) -> Result<(Cluster, BTreeMap<String, usize>, Vec<Worker>)> {
        let (stop, stops) = watch::channel(false);
        let (wrong, mut active_faults) = watch::channel(String::new());
        let period = Duration::from_secs(1) * self.concurrency / self.rate;
        let mut working = JoinSet::new();
        for (nth, worker) in workers.into_iter().enumerate() {
            let (stops, ahead) =
                (stops.clone(), period * u32::try_from(nth).expect("few") / self.concurrency);
            working.spawn(async move {
                tokio::time::sleep(ahead).await;
                worker.main_phase(period, stops).await
            });
        }
        let faults =
            Faults::new(cluster, self.nemesis.clone(), Arc::clone(operations), self.seed(), wrong)
                .run(stops);
        let timing = async {
            for _ in 0..self.time.as_secs().max(1) {
                if tokio::time::timeout(Duration::from_secs(1), stopped.wait_for(|stop| *stop))
                    .await
                    .is_ok()
                {
                    break;
                }
                bar.inc(1);
                let operations::Ended { ok, fail, info } = operations.ended();
                bar.set_message(format!(
                    "{ok} ok, {fail} failed, {info} unknown; {}",
                    *active_faults.borrow_and_update()
                ));
            }
            stop.send_replace(true);
            bar.set_message("heals");
            Ok(())
        };
        let ((cluster, brought), ()) = tokio::try_join!(faults, timing)?;
        Ok((cluster, brought, working.join_all().await))
    }

    /// Answers how many threads had not read everything when the time was over.
    async fn last_phase(&self, workers: Vec<Worker>, operations: &Operations) -> usize {
        operations.nemesis(page::LAST_PHASE, "");
        operations.begin_last_phase();
        let (stop, stops) = watch::channel(false);
        let mut reading: JoinSet<bool> =
            workers.into_iter().map(|worker| worker.last_phase(stops.clone())).collect();
        let limit = tokio::time::sleep(LAST_PHASE_MIN + self.time / 5);
        tokio::pin!(limit);
        let mut unread = 0;
        loop {
            tokio::select! {
                biased;
                read = reading.join_next() => match read {
                    Some(read) => unread += usize::from(!read.expect("a worker does not panic")),
                    None => return unread,
                },
                () = &mut limit, if !*stop.borrow() => drop(stop.send_replace(true)),
            }
        }
    }

    fn shape(&self, program: &Path, folder: &Path) -> Result<Shape> {
        let world = if self.no_namespaces {
            world::World::Shared { port: self.port }
        } else {
            world::World::Apart
        };
        Ok(Shape {
            world: world.build(self.nodes + 1)?,
            nodes: self.nodes,
            program: program.to_owned(),
            upgrade: self.other_program()?,
            upgrade_is_kafka: self.target == args::Target::Mixed,
            stops_soon: self.target == args::Target::Klamm,
            folder: folder.to_owned(),
            properties: self.properties(),
            is_tiered: self.tiered,
            faketime: self.faketime()?,
            own_disks: self.nemesis.iter().any(|nemesis| nemesis.needs_disks()),
            seed: self.seed(),
        })
    }
}

fn progress(time: Duration) -> ProgressBar {
    // Draws on a terminal only.
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} s  {wide_msg}")
        .expect("a valid template");
    ProgressBar::new(time.as_secs()).with_style(style)
}
