//! A script with one connection and one request at a time, which tries the nodes in turn.

use super::{Api, Io, NoResponse, Outcome, Script, ScriptActor, Trigger};
use crate::random::Random as _;
use crate::workload::SharedState;
use crate::world::actor::BoxedActor;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::ConnId;
use klamm_protocol::rng::Rng;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::{Request, Response};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_BACKOFF: Duration = Duration::from_millis(200);
const TOPICS_POLL: Duration = Duration::from_millis(100);

/// Whether a request that failed with `error` may succeed on another node, or later on the same
/// one.
pub(crate) fn should_try_next_node(error: ErrorCode) -> bool {
    [
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::UNKNOWN_TOPIC_ID,
        ErrorCode::KAFKA_STORAGE_ERROR,
        ErrorCode::NOT_COORDINATOR,
        ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ErrorCode::REQUEST_TIMED_OUT,
        ErrorCode::NOT_ENOUGH_REPLICAS,
        ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ]
    .contains(&error)
}

/// Stays with a node until the connection fails or a request times out, and then moves to the next.
pub(crate) struct Client {
    script: Script,
    nodes: Vec<Address>,
    /// The index of the current node.
    node: usize,
    conn: Option<ConnId>,
    /// The earliest time for the next connection attempt.
    connect_at: Instant,
    next_turn: Instant,
    /// Chooses the transient states that it waits for, if it is [aimed](Self::aimed).
    aim: Option<Rng>,
}

impl Client {
    /// Runs `main` against `nodes`, beginning with the first.
    pub(crate) fn actor<F: Future<Output = ()> + 'static>(
        nodes: &[Address],
        shared: &SharedState,
        main: impl FnOnce(Self) -> F,
    ) -> BoxedActor {
        Box::new(ScriptActor::new(shared, TIMEOUT, |script| {
            main(Self {
                script,
                nodes: nodes.to_vec(),
                node: 0,
                conn: None,
                connect_at: Instant::default(),
                next_turn: Instant::default(),
                aim: None,
            })
        }))
    }

    /// With an `aim`, two in three turns begin early if a broker enters one of a random half of the
    /// transient states. Later turns keep their times, so the rate of requests stays the same.
    pub(crate) fn aimed(mut self, aim: Option<Rng>) -> Self {
        self.aim = aim;
        self
    }

    pub(crate) fn shared(&self) -> &SharedState {
        self.script.shared()
    }

    pub(crate) fn now(&self) -> Instant {
        self.script.now()
    }

    pub(crate) fn wall(&self) -> Timestamp {
        self.script.wall()
    }

    pub(crate) fn violation(&self, what: String) {
        self.shared().borrow_mut().violations.push(what);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.shared().borrow().draining
    }

    pub(crate) fn have_faults_ended(&self) -> bool {
        self.shared().borrow().healed_since.is_some()
    }

    pub(crate) fn has_several_nodes(&self) -> bool {
        self.nodes.len() > 1
    }

    /// Whether the node may be a deposed leader that does not know it yet. Such a leader may
    /// wrongly reject a batch, but cannot acknowledge one.
    pub(crate) fn may_be_at_stale_leader(&self) -> bool {
        self.has_several_nodes() && !self.shared().borrow().is_healed(self.now())
    }

    // Timing.

    /// Waits until the next turn is due and a node is connected. The turn after that is due
    /// `interval` later. Returns false once the run is draining.
    pub(crate) async fn turn(&mut self, interval: Duration) -> bool {
        if let Some(rng) = &mut self.aim
            && rng.random_ratio(2, 3)
        {
            self.script.io.borrow_mut().trigger = Trigger::Armed(rng.random());
        }
        self.wait_until(self.next_turn).await;
        self.script.io.borrow_mut().trigger = Trigger::None;
        self.next_turn = self.next_turn.max(self.now()).after(interval);
        !self.is_draining()
    }

    pub(crate) fn next_turn(&self) -> Instant {
        self.next_turn
    }

    /// Makes the next turn due `delay` from now.
    pub(crate) fn delay_turn(&mut self, delay: Duration) {
        self.next_turn = self.now().after(delay);
    }

    /// Waits until the run's topics exist, or until it is draining.
    pub(crate) async fn await_topics(&mut self) {
        while !self.shared().borrow().topics_created && !self.is_draining() {
            self.wait_until(self.now().after(TOPICS_POLL)).await;
        }
    }

    /// Waits until it is `at` or later and a node is connected.
    pub(crate) async fn wait_until(&mut self, at: Instant) {
        while self.connect().await.is_err() || self.idle_until(at).await.is_err() {}
    }

    /// Waits until `at`. Fails as soon as the connection closes.
    pub(crate) async fn idle_until(&mut self, at: Instant) -> Outcome {
        let conn = self.conn.ok_or("there is no connection")?;
        let ends_early =
            |io: &mut Io| (io.is_closed(conn) || io.trigger == Trigger::Fired).then_some(());
        self.script.wait(at, ends_early).await;
        if self.script.io.borrow().is_closed(conn) {
            return self.fail("the connection was lost");
        }
        Ok(())
    }

    // The connection.

    pub(crate) fn is_connected(&self) -> bool {
        self.conn.is_some()
    }

    /// Makes one attempt to connect, unless it is connected.
    pub(crate) async fn connect(&mut self) -> Outcome {
        if self.is_connected() {
            return Ok(());
        }
        self.script.sleep(self.connect_at.since(self.now())).await;
        let conn = *self.conn.insert(self.script.open(self.nodes[self.node].clone()));
        if !self.script.await_established(conn, self.now().after(TIMEOUT)).await {
            return self.fail("cannot connect");
        }
        Ok(())
    }

    /// Closes the connection, if there is one, and continues at the next node after a backoff.
    pub(crate) fn disconnect(&mut self) {
        if self.is_connected() {
            self.close();
            self.node = (self.node + 1) % self.nodes.len();
            self.connect_at = self.now().after(RECONNECT_BACKOFF);
        }
    }

    /// Like `disconnect`, but stays connected to a single node.
    pub(crate) fn try_next_node(&mut self) {
        if self.has_several_nodes() {
            self.disconnect();
        }
    }

    /// Tries the next node if `error` calls for that, and returns whether it does.
    pub(crate) fn follow_redirect(&mut self, error: ErrorCode) -> bool {
        let is_redirect = should_try_next_node(error);
        if is_redirect {
            self.try_next_node();
        }
        is_redirect
    }

    /// Continues at the node with this index.
    pub(crate) fn go_to_node(&mut self, node: usize) {
        if node != self.node {
            self.close();
            self.node = node;
        }
    }

    fn fail<T>(&mut self, why: &str) -> Outcome<T> {
        self.disconnect();
        Err(why.to_owned())
    }

    fn close(&mut self) {
        if let Some(conn) = self.conn.take() {
            self.script.close(conn);
        }
    }

    // Requests.

    /// Sends a request as soon as a node is connected, and waits for the response.
    pub(crate) async fn call<A: Api>(&mut self, request: A) -> Outcome<A::Response> {
        let (version, request) = request.encode();
        A::decode(self.exchange(version, request).await?)
    }

    /// The same with another version of the request.
    pub(crate) async fn call_with_version<A: Api>(
        &mut self,
        version: i16,
        request: A,
    ) -> Outcome<A::Response> {
        A::decode(self.exchange(version, request.encode().1).await?)
    }

    /// The same for a request of any API.
    pub(crate) async fn exchange(&mut self, version: i16, request: Request) -> Outcome<Response> {
        self.wait_until(self.now()).await;
        let conn = self.conn.expect("it has waited for a connection");
        let call = self.script.write(conn, (version, request), true);
        self.script.await_response(conn, call).await.or_else(|why| match why {
            NoResponse::Closed => self.fail("the connection was lost"),
            NoResponse::TimedOut => self.fail("timed out"),
        })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::actor::{FromClient, ToClient, node_address};
    use klamm_protocol::rng;
    use klamm_protocol::time::Now;
    use std::cell::RefCell;
    use std::rc::Rc;

    /// The times in ms of 20 turns, a second apart, while all states are entered every 100 ms.
    fn turns(aim: Option<Rng>) -> Vec<u64> {
        let times = Rc::new(RefCell::new(Vec::new()));
        let recorded = times.clone();
        let mut actor =
            Client::actor(&[node_address(1)], &SharedState::default(), async move |it| {
                let mut client = it.aimed(aim);
                while client.turn(Duration::from_secs(1)).await {
                    recorded.borrow_mut().push(client.now().0 / 1_000_000);
                }
            });
        let mut now = Now::default();
        while times.borrow().len() < 20 {
            for state in 0..64 {
                actor.on_transient_state(state);
            }
            actor.handle(now, ToClient::Tick);
            if let Some(FromClient::Connect { conn, .. }) = actor.poll() {
                actor.handle(now, ToClient::Connected { conn });
            }
            now.at = now.at.after(Duration::from_millis(100));
        }
        times.take()
    }

    #[test]
    fn an_aimed_client_takes_some_turns_early_and_the_others_on_time() {
        let usual: Vec<u64> = (0..20).map(|turn| turn * 1_000).collect();
        assert_eq!(turns(None), usual);
        let aimed = turns(Some(rng::stream(1, "test")));
        assert!(aimed.iter().zip(&usual).all(|(aimed, usual)| aimed <= usual), "{aimed:?}");
        let early = aimed.iter().zip(&usual).filter(|(aimed, usual)| aimed < usual).count();
        assert!((5..19).contains(&early), "{aimed:?}");
    }
}
