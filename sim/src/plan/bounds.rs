//! How long operations may take, derived from a plan's configuration and network.

use super::Plan;
use std::time::Duration;

/// Two slow syncs of a healthy disk.
const SYNCS: Duration = Duration::from_millis(60);
/// Two retransmissions on a healthy network.
const RETRANSMISSIONS: Duration = Duration::from_millis(450);
/// After this, a node or a canary gives up on an unanswered request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// One request to an idle, healthy cluster, with the replication that it waits for.
    pub(crate) request: Duration,
    /// The same with retransmissions. It is also the tolerance of timers.
    pub(crate) slack: Duration,
    /// `broker.session.timeout.ms`
    pub(crate) session: Duration,
    /// `replica.lag.time.max.ms`
    pub(crate) lag: Duration,
    /// `log.dir.stall.timeout.ms`
    pub(crate) disk_stall: Duration,
    /// `controller.quorum.fetch.timeout.ms`
    pub(crate) quorum_fetch: Duration,
    /// From the failure of the active controller until all nodes know its successor, with three
    /// rounds of voting.
    pub(crate) election: Duration,
    /// `controller.quorum.request.timeout.ms`
    quorum_request: Duration,
    /// `controller.quorum.election.backoff.max.ms`
    election_backoff: Duration,
}

impl Plan {
    pub(crate) fn bounds(&self) -> Bounds {
        let ms = Duration::from_millis;
        let round_trip = Duration::from_nanos(self.delay.1.saturating_mul(2)) + ms(2);
        // Followers that ask for a minimum size wait for it.
        let fetch_wait =
            self.fetchers.filter(|knobs| knobs.min_bytes > 1).map_or(0, |knobs| knobs.wait_ms);
        let request = 4 * round_trip + SYNCS + 2 * ms(fetch_wait);
        let (election, backoff, fetch, timeout) =
            self.quorum_timeouts.map_or((1_000, 1_000, 2_000, 2_000), |knobs| {
                (knobs.election_ms, knobs.backoff_ms, knobs.fetch_ms, knobs.request_ms)
            });
        Bounds {
            request,
            slack: request + RETRANSMISSIONS,
            session: ms(self.session_ms),
            lag: ms(self.lag_ms),
            disk_stall: ms(self.disk_stall_ms),
            quorum_fetch: ms(fetch),
            election: 2 * (ms(fetch) + ms(timeout)) + 3 * (2 * ms(election) + ms(backoff)),
            quorum_request: ms(timeout),
            election_backoff: ms(backoff),
        }
    }
}

impl Bounds {
    /// How long a broker that is not a voter may need to find a new controller. It gives up on the
    /// previous one, waits for a fetch from each voter that may be down, backs off, and sends a
    /// heartbeat.
    pub(crate) fn discovery(self, voters: usize) -> Duration {
        let fetch_wait = Duration::from_millis(500);
        let heartbeat = Duration::from_millis(500);
        self.quorum_fetch
            + (self.quorum_request + fetch_wait) * (voters / 2) as u32
            + self.election_backoff
            + heartbeat
    }

    /// From a node's failure until clients are served by others. A client may meanwhile run into
    /// the failed node three times.
    pub(crate) fn failover(self) -> Duration {
        self.election + self.session + 3 * REQUEST_TIMEOUT + 4 * self.slack
    }

    /// From the end of an outage of any length until all replicas of an idle cluster are in sync. A
    /// heartbeat and a fetch may have to time out first.
    pub(crate) fn recovery(self) -> Duration {
        self.election + 2 * REQUEST_TIMEOUT + 4 * self.slack
    }

    /// From the onset of a disk fault until the replicas there have left the ISRs that can spare
    /// them. Several checks of 250 ms each lie between. `noticed` gives how long the fault must
    /// last, from the stall timeout.
    pub(crate) fn demotion(
        self,
        noticed: impl FnOnce(Duration) -> Duration,
        needs_election: bool,
    ) -> Duration {
        noticed(self.disk_stall)
            + Duration::from_secs(2)
            + 3 * self.slack
            + if needs_election { self.election } else { Duration::ZERO }
    }

    /// From when a leader and a follower stop reaching each other until the follower has left the
    /// ISR.
    pub(crate) fn isr_shrink(self) -> Duration {
        2 * self.lag + Duration::from_secs(1) + 2 * self.slack
    }
}
