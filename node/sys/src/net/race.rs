//! Connects to the first of a host's addresses that answers (RFC 8305, "Happy Eyeballs").

use super::{Reader, Writer, connect};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

/// How long an address may stay silent before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_millis(250);
/// The system retries a connection ever more rarely. A fresh attempt at this interval notices a
/// repaired network sooner.
const FRESH_ATTEMPT: Duration = Duration::from_secs(2);

/// Tries the addresses in order, without letting a silent one hold up the rest. The caller sets the
/// time limit.
///
/// The error is `ConnectionRefused` only if every address refused: behind any other failure the
/// peer may be alive.
pub async fn connect_any(addresses: &[SocketAddr]) -> io::Result<(Reader, Writer)> {
    let mut attempts = Vec::new();
    let mut failure: Option<io::Error> = None;
    let mut waiting = addresses.iter();
    loop {
        attempts.extend(waiting.next().map(|address| Box::pin(connect_one(*address))));
        if attempts.is_empty() {
            return Err(failure.unwrap_or_else(|| {
                io::Error::new(
                    io::ErrorKind::AddrNotAvailable,
                    "the host name resolves to no address",
                )
            }));
        }
        let first_to_end = poll_fn(|cx| {
            let ended = attempts.iter_mut().enumerate().find_map(|(at, attempt)| {
                match attempt.as_mut().poll(cx) {
                    Poll::Ready(outcome) => Some((at, outcome)),
                    Poll::Pending => None,
                }
            });
            ended.map_or(Poll::Pending, Poll::Ready)
        });
        let ended = if waiting.len() == 0 {
            Some(first_to_end.await)
        } else {
            tokio::time::timeout(HEAD_START, first_to_end).await.ok()
        };
        match ended {
            Some((_, Ok(halves))) => return Ok(halves),
            Some((at, Err(error))) => {
                drop(attempts.remove(at));
                failure = failure
                    .filter(|earlier| earlier.kind() != io::ErrorKind::ConnectionRefused)
                    .or(Some(error));
            }
            None => {}
        }
    }
}

async fn connect_one(address: SocketAddr) -> io::Result<(Reader, Writer)> {
    let fresh_attempts = async {
        tokio::time::sleep(FRESH_ATTEMPT).await;
        loop {
            if let Ok(outcome) = tokio::time::timeout(FRESH_ATTEMPT, connect(address)).await {
                return outcome;
            }
        }
    };
    tokio::select! {
        biased;
        outcome = connect(address) => outcome,
        outcome = fresh_attempts => outcome,
    }
}
