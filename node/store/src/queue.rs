//! A queue whose items one task executes in order. The task exists only while there are items.

use super::tasks::lock;
use std::collections::VecDeque;
use std::sync::Mutex;

pub(crate) struct SerialQueue<T>(Mutex<State<T>>);

struct State<T> {
    items: VecDeque<T>,
    is_running: bool,
}

impl<T> Default for SerialQueue<T> {
    fn default() -> Self {
        Self(Mutex::new(State { items: VecDeque::new(), is_running: false }))
    }
}

impl<T> SerialQueue<T> {
    /// Returns whether the caller must start the task.
    #[must_use]
    pub(crate) fn push(&self, item: T) -> bool {
        let mut state = lock(&self.0);
        state.items.push_back(item);
        !std::mem::replace(&mut state.is_running, true)
    }

    /// After `None` the task must end.
    pub(crate) fn pop(&self) -> Option<T> {
        let mut state = lock(&self.0);
        let item = state.items.pop_front();
        state.is_running = item.is_some();
        item
    }

    /// Takes the next item if it can be executed together with the current one.
    pub(crate) fn pop_if(&self, fits: impl FnOnce(&T) -> bool) -> Option<T> {
        let items = &mut lock(&self.0).items;
        if items.front().is_some_and(fits) { items.pop_front() } else { None }
    }

    pub(crate) fn find_map<U>(&self, find: impl FnMut(&T) -> Option<U>) -> Option<U> {
        lock(&self.0).items.iter().find_map(find)
    }

    pub(crate) fn is_running(&self) -> bool {
        lock(&self.0).is_running
    }

    pub(crate) fn shrink_to_fit(&self) {
        lock(&self.0).items.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_task_runs_until_it_finds_the_queue_empty() {
        let queue = SerialQueue::default();
        assert_eq!([queue.push(1), queue.push(2)], [true, false]);
        assert_eq!(
            [queue.pop(), queue.pop_if(|next| *next == 3), queue.pop_if(|next| *next == 2)],
            [Some(1), None, Some(2)]
        );
        assert!(!queue.push(3), "the task is still executing the last item");
        assert_eq!([queue.pop(), queue.pop()], [Some(3), None]);
        assert!(!queue.is_running() && queue.push(4));
    }
}
