//! Backpressure: a writer waits while its peer has a window's worth of bytes unread, as with full socket buffers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};

thread_local! {
    static BYTES: Cell<usize> = const { Cell::new(usize::MAX) };
    /// The windows of connections of which only one end exists so far, by that end's own and its peer's address.
    static UNPAIRED: RefCell<BTreeMap<(SocketAddr, SocketAddr), (Window, Window)>> = const { RefCell::new(BTreeMap::new()) };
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
}

/// The incoming and the outgoing window of one end of a connection.
pub(super) fn windows(local: SocketAddr, peer: SocketAddr) -> (Window, Window) {
    UNPAIRED.with_borrow_mut(|unpaired| match unpaired.remove(&(peer, local)) {
        Some((outgoing, incoming)) => (incoming, outgoing),
        None => unpaired.entry((local, peer)).insert_entry(Default::default()).get().clone(),
    })
}

impl Window {
    /// How many bytes may be written now.
    pub(super) fn room(&self) -> usize {
        let state = self.state();
        if state.is_closed { usize::MAX } else { BYTES.get().saturating_sub(state.unread) }
    }

    pub(super) async fn wait_for_room(&self) -> usize {
        poll_fn(|cx| match self.room() {
            0 => {
                self.state().writer = Some(cx.waker().clone());
                Poll::Pending
            }
            room => Poll::Ready(room),
        })
        .await
    }

    pub(super) fn on_written(&self, bytes: usize) {
        self.state().unread += bytes;
    }

    pub(super) fn on_read(&self, bytes: usize) {
        self.change(|state| state.unread = state.unread.saturating_sub(bytes));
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
        self.0.lock().expect("nothing panics while holding it")
    }
}
