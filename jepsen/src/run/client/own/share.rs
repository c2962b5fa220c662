//! A client of the share workload. It sends as any other, and polls with a share consumer.

use super::super::{Clients, key, topic};
use super::{Own, POLL_MAX, common, drive, polled};
use crate::run::share::{DELIVERIES_MAX, GROUP, KEYS};
use klamm_checker::history::{Acknowledged, Action, Completion, Disposition, Key, Offset, Process};
use klamm_client::producer::Token;
use klamm_client::share::{Acknowledgement, Command, Config, Delivery, Event, ShareConsumer};
use klamm_net::client::driver::Client;
use klamm_protocol::rng::{self, Rng};
use rand::RngExt as _;
use std::collections::BTreeSet;
use std::time::Duration;

pub(in crate::run) struct Share {
    sender: Own,
    consumer: Client<ShareConsumer>,
    rng: Rng,
    is_polling: bool,
    /// The records of the last poll, and any that have arrived since.
    held: Vec<Delivery>,
}

impl Share {
    pub(in crate::run) fn new(clients: &Clients, process: Process) -> Self {
        let mut rng = rng::stream(clients.seed, &format!("share consumer of {process}"));
        let mut config = Config::new(
            common(clients),
            GROUP,
            (0..KEYS).map(|key| topic(Key(key))).collect::<BTreeSet<_>>(),
        );
        config.fetch_max_wait = Duration::from_millis(100);
        let consumer = Client::new(
            ShareConsumer::new(config, rng.random()),
            clients.clock.clone(),
            "jepsen-share",
        );
        Self {
            sender: Own::new(clients, process),
            consumer,
            rng,
            is_polling: false,
            held: Vec::new(),
        }
    }

    pub(in crate::run) async fn act(&mut self, action: &Action) -> Completion {
        if Acknowledged::is_action(action) {
            return self.acknowledge().await;
        }
        if *action == Action::poll() {
            return self.poll().await;
        }
        tokio::select! {
            completion = self.sender.act(action) => completion,
            never = drive(&mut self.consumer) => match never {},
        }
    }

    async fn poll(&mut self) -> Completion {
        if !std::mem::replace(&mut self.is_polling, true) {
            self.consumer.tell(Command::Poll { max_records: self.rng.random_range(1..50) });
        }
        match tokio::time::timeout(POLL_MAX, self.consumer.event()).await {
            Ok(Event::Records(deliveries)) => (self.held, self.is_polling) = (deliveries, false),
            Ok(other) => return Completion::fail(format!("{other:?}")),
            Err(_) => {}
        }
        Completion::ok(Action::polled(polled(
            self.held.iter().map(|it| (it.part.clone(), vec![it.record.clone()])).collect(),
        )))
    }

    /// Accepts most records. It rejects or releases some, and lets the locks of a few expire.
    async fn acknowledge(&mut self) -> Completion {
        let choose = |delivery| match self.rng.random_range(0..200) {
            0 => (delivery, None),
            1..20 => (delivery, Some(Acknowledgement::Release)),
            20..40 => (delivery, Some(Acknowledgement::Reject)),
            _ => (delivery, Some(Acknowledgement::Accept)),
        };
        let chosen: Vec<(Delivery, _)> =
            std::mem::take(&mut self.held).into_iter().map(choose).collect();
        let acknowledgements = chosen
            .iter()
            .filter_map(|(delivery, kind)| Some((delivery.receipt, (*kind)?)))
            .collect();
        self.consumer.tell(Command::Acknowledge { token: Token(0), acknowledgements });
        let failed = loop {
            if let Event::Acknowledged { failed, .. } = self.consumer.event().await {
                break failed;
            }
        };
        let describe = |(delivery, kind): &(Delivery, Option<Acknowledgement>)| {
            let key = key(&delivery.part).expect("only partitions of the workload are read");
            let mut it = Acknowledged::new(
                key,
                Offset(delivery.record.offset.0),
                delivery.receipt.broker().0,
                delivery.fetched_at.0,
            );
            it.is_last = delivery.count >= DELIVERIES_MAX;
            it.disposition = match kind {
                None => Disposition::Ignored,
                Some(Acknowledgement::Release) => Disposition::Released,
                Some(_) if failed.iter().any(|(receipt, _)| *receipt == delivery.receipt) => {
                    Disposition::Unconfirmed
                }
                Some(_) => Disposition::Confirmed,
            };
            it
        };
        Completion::ok(Acknowledged::action(&chosen.iter().map(describe).collect::<Vec<_>>()))
    }

    /// Drives its machines; never ends.
    pub(in crate::run) async fn idle(&mut self) {
        tokio::select! {
            () = self.sender.idle() => {}
            _ = drive(&mut self.consumer) => {}
        }
    }

    pub(in crate::run) async fn close(&mut self) {
        self.consumer.tell(Command::Close);
        while self.consumer.event().await != Event::Closed {}
    }
}
