//! Receives one request frame: charges its memory as its bytes arrive, and gives up on a peer that
//! sends it too slowly.

use super::budget::Announced;
use super::flow::Flow;
use super::{End, Shared};
use bytes::Bytes;
use klamm_net::framing::{Frames, SHORT_BYTES_MAX};
use klamm_protocol::{guard, mutant};
use klamm_sys::limiter::{Charge, Limiter};
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

/// How much of a long frame must have arrived before any memory is set aside for it.
const START_BYTES: usize = 2 << 10;
/// Each part of this size has a deadline of its own.
const PART_BYTES: usize = 64 << 10;
/// How long a part may take, and a short frame.
const PART_TIME_MAX: Duration = Duration::from_secs(30);
/// While other connections wait for the memory that a frame holds: how long a part may take, and
/// the whole frame.
const CONTENDED_PART_TIME_MAX: Duration = Duration::from_secs(2);
const CONTENDED_FRAME_TIME_MAX: Duration = Duration::from_secs(30);
/// How often the deadlines are checked while nothing arrives.
const TICK: Duration = Duration::from_millis(500);

/// A complete frame, with its memory and its place in the connection's window.
pub(super) struct Received<'a> {
    pub(super) announced: Announced,
    pub(super) frame: Bytes,
    pub(super) charge: Charge,
    pub(super) place: SemaphorePermit<'a>,
    /// Recent records of this connection were expensive to check.
    pub(super) is_expensive: bool,
}

/// The next frame; `None` if the peer has closed the connection between two frames.
pub(super) async fn receive<'a>(
    shared: &Shared,
    flow: &'a Flow,
    frames: &mut Frames<'_>,
) -> Result<Option<Received<'a>>, End> {
    let Some(length) = frames.length().await? else { return Ok(None) };
    let Some(len) = usize::try_from(length).ok().filter(|len| *len <= shared.frame_bytes_max)
    else {
        return Err(End::fault(format!(
            "invalid request size of {length} bytes; `socket.request.max.bytes` is {}",
            shared.frame_bytes_max
        )));
    };
    // A short frame is read whole into the connection's buffer.
    let is_short = len <= SHORT_BYTES_MAX;
    let start = if is_short { len } else { START_BYTES };
    if frames.buffered().len() < start {
        timeout(PART_TIME_MAX, frames.buffer(start))
            .await
            .map_err(|_| too_slow(frames.buffered().len(), len, false))??;
    }
    let announced = Announced::new(len, &frames.buffered()[..start]);
    flow.set_node(announced.is_from_node);
    let place = flow.place(announced.api).await;
    let is_expensive = announced.is_produce() && flow.next_is_expensive();
    let limiter = shared.budget.limiter(&announced, is_expensive);
    let (frame, charge) = if is_short {
        let charge = flow.charge(&announced, limiter).await;
        (frames.body(len).await?, charge)
    } else {
        flow.turn(&announced).await;
        long_frame(shared, frames, len, limiter).await?
    };
    Ok(Some(Received { announced, frame, charge, place, is_expensive }))
}

/// Doubles the frame's buffer whenever it is full, unless the limiter grants all of it at once.
async fn long_frame(
    shared: &Shared,
    frames: &mut Frames<'_>,
    len: usize,
    limiter: &Limiter,
) -> Result<(Bytes, Charge), End> {
    let mut charge = limiter.charge();
    let start = frames.take_start(len);
    let wanted = len.min(2 * start.len());
    mutant!(FrameChargedAtOnce, let wanted = len);
    let mut room = charge.grow(wanted, len).await;
    let mut frame =
        if room == len { shared.pool.lend(len) } else { shared.pool.lend_exactly(room) };
    frame.buffer().extend_from_slice(&start);
    drop(start);
    let mut pace = Pace::default();
    while frame.as_ref().len() < len {
        let filled = frame.as_ref().len();
        if filled == room {
            room += charge.grow(room.min(len - room), len - room).await;
            frame.buffer().reserve_exact(room - filled);
        }
        let before = shared.clock.at();
        let got = timeout(TICK, frames.read_into(frame.buffer(), room - filled))
            .await
            .unwrap_or(Ok(0))?;
        // More than a tick means that this process did not run, which is not the peer's fault.
        pace.note(got, shared.clock.at().since(before).min(TICK));
        if filled + got < len && guard!(FrameChargedAtOnce, pace.is_late(true)) {
            let is_contended = charge.is_contended();
            if pace.is_late(is_contended) {
                return Err(too_slow(filled + got, len, is_contended));
            }
        }
    }
    Ok((frame.freeze(), charge))
}

fn too_slow(received: usize, len: usize, is_contended: bool) -> End {
    let others = if is_contended {
        " while other connections wait for memory (`queued.max.request.bytes`)"
    } else {
        ""
    };
    End::fault(format!("a request arrives too slowly{others}: received {received} of {len} bytes"))
}

/// How long a frame has waited for its peer. Time spent waiting for memory does not count.
#[derive(Default)]
struct Pace {
    frame_time: Duration,
    part_time: Duration,
    part_bytes: usize,
}

impl Pace {
    fn note(&mut self, bytes: usize, waited: Duration) {
        self.frame_time += waited;
        self.part_time += waited;
        self.part_bytes += bytes;
        if self.part_bytes >= PART_BYTES {
            (self.part_time, self.part_bytes) = (Duration::ZERO, 0);
        }
    }

    fn is_late(&self, is_contended: bool) -> bool {
        if is_contended {
            self.part_time >= CONTENDED_PART_TIME_MAX || self.frame_time >= CONTENDED_FRAME_TIME_MAX
        } else {
            self.part_time >= PART_TIME_MAX
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many seconds a peer that sends at this rate is late.
    fn late_after(bytes_per_second: usize, is_contended: bool) -> Option<u32> {
        let mut pace = Pace::default();
        (1..1000).find(|_| {
            pace.note(bytes_per_second, Duration::from_secs(1));
            pace.is_late(is_contended)
        })
    }

    #[test]
    fn a_trickle_misses_its_deadline_and_a_slow_link_only_when_others_wait() {
        assert_eq!((late_after(1, false), late_after(1, true)), (Some(30), Some(2)));
        assert_eq!((late_after(100_000, false), late_after(100_000, true)), (None, Some(30)));
    }
}
