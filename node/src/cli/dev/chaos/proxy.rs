//! A TCP proxy in front of one broker. It delays or discards the broker's bytes, and does not parse
//! them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, error};

const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// Chunks that one connection may hold back. Beyond that, the proxy stops reading from the broker.
const CHUNKS_MAX: usize = 128;
/// The pause after a failed `accept`, which usually means that there are no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// What happens to responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Responses {
    Forwarded,
    Delayed(Duration),
    Discarded,
}

/// Bytes from the broker, and the time until which they are held back.
type Chunk = (Vec<u8>, Option<Instant>);

#[derive(Debug)]
pub(super) struct Proxy {
    broker: SocketAddr,
    responses: watch::Sender<Responses>,
    /// Connections that have lost a response.
    broken: AtomicUsize,
}

impl Proxy {
    pub(super) fn spawn(listener: TcpListener, broker: SocketAddr) -> Arc<Self> {
        let proxy = Arc::new(Self {
            broker,
            responses: watch::Sender::new(Responses::Forwarded),
            broken: AtomicUsize::new(0),
        });
        tokio::spawn(Arc::clone(&proxy).accept(listener));
        proxy
    }

    pub(super) fn set(&self, responses: Responses) {
        self.responses.send_replace(responses);
    }

    /// The number of connections that have lost a response since the last call.
    pub(super) fn take_broken(&self) -> usize {
        self.broken.swap(0, Ordering::Relaxed)
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((client, _)) => {
                    let proxy = Arc::clone(&self);
                    tokio::spawn(async move {
                        proxy
                            .relay(client)
                            .await
                            .inspect_err(|e| debug!("proxied connection failed: {e}"))
                    });
                }
                Err(e) => {
                    error!("cannot accept a client connection: {e}");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Runs until there are no more responses to deliver. If the broker is offline, the client's
    /// connection is closed at once.
    async fn relay(&self, mut client: TcpStream) -> io::Result<()> {
        let mut broker = TcpStream::connect(self.broker).await?;
        client.set_nodelay(true)?;
        broker.set_nodelay(true)?;
        let ((mut from_client, to_client), (from_broker, mut to_broker)) =
            (client.split(), broker.split());
        let requests = async {
            // After an error or a half-close, earlier responses may still be on their way.
            drop(copy(&mut from_client, &mut to_broker).await);
            drop(to_broker.shutdown().await);
            std::future::pending().await
        };
        let (queue, queued) = mpsc::channel(CHUNKS_MAX);
        let responses = async {
            tokio::try_join!(
                self.read_responses(from_broker, queue),
                write_responses(queued, to_client)
            )
            .map(drop)
        };
        tokio::select! {
            result = requests => result,
            result = responses => result,
        }
    }

    async fn read_responses(
        &self,
        mut from_broker: ReadHalf<'_>,
        queue: mpsc::Sender<Chunk>,
    ) -> io::Result<()> {
        let (mut buffer, mut responses) = (vec![0; CHUNK_BYTES_MAX], self.responses.subscribe());
        loop {
            let Ok(length @ 1..) = from_broker.read(&mut buffer).await else { return Ok(()) };
            let current = *responses.borrow();
            let due = match current {
                Responses::Forwarded => None,
                Responses::Delayed(delay) => Some(Instant::now() + delay),
                Responses::Discarded => break,
            };
            queue.send((buffer[..length].to_vec(), due)).await.map_err(io::Error::other)?;
        }
        // A stream with a gap cannot continue. It stays open and silent until the fault ends.
        self.broken.fetch_add(1, Ordering::Relaxed);
        let mut nowhere = sink();
        tokio::select! {
            _ = copy(&mut from_broker, &mut nowhere) => {}
            _ = responses.wait_for(|it| *it != Responses::Discarded) => {}
        }
        Ok(())
    }
}

async fn write_responses(
    mut queued: mpsc::Receiver<Chunk>,
    mut to_client: WriteHalf<'_>,
) -> io::Result<()> {
    while let Some((bytes, due)) = queued.recv().await {
        if let Some(due) = due {
            sleep_until(due).await;
        }
        to_client.write_all(&bytes).await?;
    }
    Ok(())
}
