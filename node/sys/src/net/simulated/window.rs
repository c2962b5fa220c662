//! Backpressure: a writer waits while its peer has a window's worth of bytes unread, as with full
//! socket buffers.
//!
//! Both ends share a window, so it also holds what they need to delay a message.

use klamm_protocol::ApiKey;
use klamm_protocol::collections::SortedMap;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use tokio::time::Instant;

/// The clients' windows of connections that have not been accepted yet, oldest first.
type Backlog = VecDeque<(Window, Window)>;

thread_local! {
    static BYTES: Cell<usize> = const { Cell::new(usize::MAX) };
    /// By the client's and the listener's address. A client may reuse its port while an earlier
    /// connection is still waiting, so there is a queue.
    static BACKLOGS: RefCell<SortedMap<(SocketAddr, SocketAddr), Backlog>> = const { RefCell::new(SortedMap::new()) };
}

/// Sets the size of all windows on this thread. By default there is no limit.
pub fn set_window(bytes: usize) {
    BYTES.set(bytes);
}

/// One direction of a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Window(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    unread: usize,
    is_closed: bool,
    writer: Option<Waker>,
    carries_requests: bool,
    /// The APIs of the unanswered requests, by correlation id.
    requests: SortedMap<i32, ApiKey>,
    held_until: Option<Instant>,
}

/// The incoming and the outgoing window of one end of a connection. The client calls this before
/// the server.
pub(super) fn windows(local: SocketAddr, peer: SocketAddr) -> (Window, Window) {
    BACKLOGS.with_borrow_mut(|backlogs| {
        if let Some((outgoing, incoming)) =
            backlogs.get_mut(&(peer, local)).and_then(Backlog::pop_front)
        {
            return (incoming, outgoing);
        }
        let windows = <(Window, Window)>::default();
        windows.1.state().carries_requests = true;
        backlogs.entry((local, peer)).or_default().push_back(windows.clone());
        windows
    })
}

/// A new listener does not get the connections that its predecessor had not accepted.
pub(super) fn clear_backlog(listener: SocketAddr) {
    BACKLOGS.with_borrow_mut(|backlogs| backlogs.retain(|(_, to), _| *to != listener));
}

impl Window {
    /// How many bytes may be written now.
    pub(super) fn room(&self) -> usize {
        let state = self.state();
        if state.is_closed { usize::MAX } else { BYTES.get().saturating_sub(state.unread) }
    }

    /// As in Linux, a blocked writer resumes only when much of the window is free. Otherwise its
    /// packets would get ever smaller, and madsim delivers at most one per millisecond.
    pub(super) async fn wait_for_room(&self) -> usize {
        let needed = if self.room() == 0 { BYTES.get().div_ceil(2) } else { 1 };
        poll_fn(|cx| match self.room() {
            room if room >= needed => Poll::Ready(room),
            _ => {
                self.state().writer = Some(cx.waker().clone());
                Poll::Pending
            }
        })
        .await
    }

    pub(super) fn on_written(&self, bytes: usize) {
        self.state().unread += bytes;
    }

    pub(super) fn on_read(&self, bytes: usize) {
        self.change(|state| state.unread = state.unread.saturating_sub(bytes));
    }

    pub(super) fn carries_requests(&self) -> bool {
        self.state().carries_requests
    }

    pub(super) fn on_request(&self, correlation: i32, api: ApiKey) {
        self.state().requests.insert(correlation, api);
    }

    /// Returns the API of the request that is answered.
    pub(super) fn on_response(&self, correlation: i32) -> Option<ApiKey> {
        self.state().requests.remove(&correlation)
    }

    /// The reader gets nothing before `until`.
    pub(super) fn hold(&self, until: Instant) {
        let mut state = self.state();
        state.held_until = state.held_until.max(Some(until));
    }

    pub(super) fn held_until(&self) -> Option<Instant> {
        self.state().held_until.filter(|until| *until > Instant::now())
    }

    /// The reader is gone, which the writer must be able to find out.
    pub(super) fn close(&self) {
        self.change(|state| state.is_closed = true);
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let writer = {
            let mut state = self.state();
            change(&mut state);
            state.writer.take()
        };
        writer.into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_share_their_windows_when_a_port_is_reused() {
        set_window(100);
        let (client, listener) =
            (SocketAddr::from(([10, 0, 0, 1], 2)), SocketAddr::from(([10, 0, 0, 2], 9093)));
        let _never_accepted = windows(client, listener);
        clear_backlog(listener);
        let connected = [windows(client, listener), windows(client, listener)];
        for (incoming, _) in connected {
            let (_, outgoing) = windows(listener, client);
            outgoing.on_written(100);
            incoming.on_read(30);
            assert_eq!(outgoing.room(), 30);
        }
    }

    #[test]
    fn a_blocked_writer_resumes_when_half_of_the_window_is_free() {
        set_window(100);
        let (window, cx) = (Window::default(), &mut std::task::Context::from_waker(Waker::noop()));
        window.on_written(100);
        let mut blocked = std::pin::pin!(window.wait_for_room());
        assert!(blocked.as_mut().poll(cx).is_pending());
        window.on_read(49);
        assert!(blocked.as_mut().poll(cx).is_pending());
        window.on_read(1);
        assert_eq!(blocked.poll(cx), Poll::Ready(50));
    }
}
