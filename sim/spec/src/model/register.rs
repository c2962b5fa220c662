//! A value with its history, such as a group's committed offset for one partition.

use klamm_protocol::id::ProducerId;

/// The model's logical time, which advances with each request and each commit.
pub type Moment = u64;
/// The only moment of the idle cluster, for which no history is kept.
pub(crate) const IDLE: Moment = 0;

#[derive(Clone, Debug)]
pub(crate) struct Register<V> {
    /// `None` is a deletion.
    values: Vec<(Moment, Option<V>)>,
    /// In the order of their writing.
    pub pending: Vec<Pending<V>>,
}

/// A write of an open transaction. It takes effect with its marker, unless a later one already has.
#[derive(Clone, Debug)]
pub(crate) struct Pending<V> {
    producer: ProducerId,
    value: Option<V>,
    pub since: Moment,
    pub is_superseded: bool,
    /// An `OffsetFetch` with `require_stable` has ignored it. That is right only if the transaction
    /// is already aborting.
    pub is_ignored: bool,
}

impl<V> Default for Register<V> {
    fn default() -> Self {
        Self { values: Vec::new(), pending: Vec::new() }
    }
}

impl<V> Register<V> {
    pub(crate) fn write(&mut self, now: Moment, transaction: Option<ProducerId>, value: Option<V>) {
        let Some(producer) = transaction else { return self.apply(now, self.pending.len(), value) };
        let (is_superseded, is_ignored) = (false, false);
        self.pending.push(Pending { producer, value, since: now, is_superseded, is_ignored });
    }

    /// Applies a marker. Returns whether it commits a write that was ignored.
    pub(crate) fn complete(&mut self, now: Moment, producer: ProducerId, is_commit: bool) -> bool {
        let mut was_ignored = false;
        while let Some(at) = self.pending.iter().position(|it| it.producer == producer) {
            let write = self.pending.remove(at);
            if is_commit && !write.is_superseded {
                was_ignored |= write.is_ignored;
                self.apply(now, at, write.value);
            }
        }
        was_ignored
    }

    /// Sets a value that was written after the first `earlier` pending ones.
    fn apply(&mut self, now: Moment, earlier: usize, value: Option<V>) {
        self.pending[..earlier].iter_mut().for_each(|it| it.is_superseded = true);
        if now == IDLE {
            self.values.clear();
        }
        self.values.push((now, value));
    }

    pub(crate) fn current(&self) -> Option<&V> {
        self.values.last()?.1.as_ref()
    }
}

/// A register's value at that moment, followed by all of its later values.
pub(crate) fn since<V>(
    moment: Moment,
    register: Option<&Register<V>>,
) -> impl DoubleEndedIterator<Item = Option<&V>> + Clone {
    let all = register.map_or(&[][..], |it| &it.values);
    let (before, after) = all.split_at(all.partition_point(|(at, _)| *at < moment));
    std::iter::once(before.last()).chain(after.iter().map(Some)).map(|entry| entry?.1.as_ref())
}
