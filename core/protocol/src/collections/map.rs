//! A map that is a sorted vector, split into chunks as it grows.

use super::iter::{IntoIter, IntoKeys, Iter, IterMut, Keys, Values, ValuesMut};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::{Bound, RangeBounds};
use std::{iter, mem};

/// Each method behaves like its namesake of `BTreeMap`, except that a range which ends before its
/// start is empty. A lookup takes O(log n). An insertion or removal moves O(√n) entries: about 50
/// in a map of a million.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// None is empty. A small map has none.
    chunks: Vec<Vec<(K, V)>>,
    /// The entries after those of `chunks`. It may be empty.
    tail: Vec<(K, V)>,
    len: usize,
}

/// The tail counts as the chunk after the last.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Position {
    chunk: usize,
    index: usize,
}

const START: Position = Position { chunk: 0, index: 0 };

/// Up to this many entries are scanned for an equal key, which is cheaper than ordering them.
const SCAN_MAX: usize = 8;

/// The value of a key, shared or mutable. It tracks no position, and takes about half the
/// instructions of `search`.
macro_rules! look_up {
    ($map:ident, $key:ident, $as_slice:ident, $split_at:ident) => {{
        let (mut chunks, mut entries) = ($map.chunks.$as_slice(), $map.tail.$as_slice());
        while let [_, ..] = chunks
            && let (lower, [middle, upper @ ..]) = chunks.$split_at(chunks.len() / 2)
        {
            match middle.as_slice() {
                [.., (last, _)] if last.borrow() < $key => chunks = upper,
                _ => (chunks, entries) = (lower, middle.$as_slice()),
            }
        }
        while entries.len() > SCAN_MAX {
            let (lower, upper) = entries.$split_at(entries.len() / 2);
            entries = if $key < upper[0].0.borrow() { lower } else { upper };
        }
        while let [(first, value), rest @ ..] = entries {
            if *K::borrow(first) == *$key {
                return Some(value);
            }
            entries = rest;
        }
        None
    }};
}

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), tail: Vec::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { front: [].iter(), middle: self.chunks.iter(), back: self.tail.iter() }
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys { front: [].iter(), middle: self.chunks.iter(), back: self.tail.iter() }
    }

    pub fn values(&self) -> Values<'_, K, V> {
        Values { front: [].iter(), middle: self.chunks.iter(), back: self.tail.iter() }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut { front: [].iter_mut(), middle: self.chunks.iter_mut(), back: self.tail.iter_mut() }
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, K, V> {
        ValuesMut {
            front: [].iter_mut(),
            middle: self.chunks.iter_mut(),
            back: self.tail.iter_mut(),
        }
    }

    pub fn into_keys(self) -> IntoKeys<K, V> {
        IntoKeys {
            front: Vec::new().into_iter(),
            middle: self.chunks.into_iter(),
            back: self.tail.into_iter(),
        }
    }

    pub fn into_values(self) -> impl DoubleEndedIterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        if let [(key, value), ..] = self.chunk(0) { Some((key, value)) } else { None }
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at(START)) }
    }

    #[inline(never)]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        look_up!(self, key, as_slice, split_at)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let Ok(at) = self.search(key) else { return None };
        let (key, value) = &self.chunk(at.chunk)[at.index];
        Some((key, value))
    }

    #[inline(never)]
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        look_up!(self, key, as_mut_slice, split_at_mut)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        if let Ok(at) = self.search(key) { Some(self.remove_at(at).1) } else { None }
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        if let Ok(at) = self.search(key) { Some(self.remove_at(at)) } else { None }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let mut at = START;
        while let Some((key, value)) = self.entry_from(&mut at) {
            if keep(key, value) {
                at.index += 1;
            } else {
                self.remove_at(at);
            }
        }
    }

    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        self.between(self.start_of(range.start_bound()), self.end_of(range.end_bound()))
    }

    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        let at = self.start_of(Bound::Included(key));
        let mut lower = Self::new();
        lower.tail = self.chunk_mut(at.chunk).drain(..at.index).collect();
        lower.chunks = self.chunks.drain(..at.chunk).collect();
        lower.len = at.index + lower.chunks.iter().map(Vec::len).sum::<usize>();
        self.len -= lower.len;
        mem::replace(self, lower)
    }

    /// The position of `key`, or where to insert it.
    #[inline(never)]
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let chunks = self.chunks.as_slice();
        let (mut chunk, mut end) = (0, chunks.len());
        while chunk < end {
            let middle = (chunk + end) / 2;
            match chunks[middle].as_slice() {
                [.., (last, _)] if last.borrow().cmp(key).is_lt() => chunk = middle + 1,
                _ => end = middle,
            }
        }
        let entries = self.chunk(chunk);
        let (mut index, mut end) = (0, entries.len());
        while index < end {
            let middle = (index + end) / 2;
            match entries[middle].0.borrow().cmp(key) {
                Ordering::Less => index = middle + 1,
                Ordering::Equal => return Ok(Position { chunk, index: middle }),
                Ordering::Greater => end = middle,
            }
        }
        Err(Position { chunk, index })
    }

    fn start_of<Q: Ord + ?Sized>(&self, bound: Bound<&Q>) -> Position
    where
        K: Borrow<Q>,
    {
        match bound {
            Bound::Included(key) => before(self.search(key)),
            Bound::Excluded(key) => after(self.search(key)),
            Bound::Unbounded => START,
        }
    }

    fn end_of<Q: Ord + ?Sized>(&self, bound: Bound<&Q>) -> Position
    where
        K: Borrow<Q>,
    {
        match bound {
            Bound::Included(key) => after(self.search(key)),
            Bound::Excluded(key) => before(self.search(key)),
            Bound::Unbounded => Position { chunk: self.chunks.len(), index: self.tail.len() },
        }
    }

    #[inline(never)]
    fn between(&self, start: Position, end: Position) -> Iter<'_, K, V> {
        let end = if end < start { start } else { end };
        let back = &self.chunk(end.chunk)[..end.index];
        if start.chunk == end.chunk {
            return Iter { front: [].iter(), middle: [].iter(), back: back[start.index..].iter() };
        }
        let front = &self.chunk(start.chunk)[start.index..];
        Iter {
            front: front.iter(),
            middle: self.chunks[start.chunk + 1..end.chunk].iter(),
            back: back.iter(),
        }
    }

    fn chunk(&self, chunk: usize) -> &[(K, V)] {
        let chunks = self.chunks.as_slice();
        if chunk < chunks.len() { chunks[chunk].as_slice() } else { self.tail.as_slice() }
    }

    fn chunk_mut(&mut self, chunk: usize) -> &mut Vec<(K, V)> {
        let chunks = self.chunks.as_mut_slice();
        if chunk < chunks.len() { &mut chunks[chunk] } else { &mut self.tail }
    }

    fn value_at(&mut self, at: Position) -> &mut V {
        &mut self.chunk_mut(at.chunk).as_mut_slice()[at.index].1
    }

    /// The entry at `at`, which first moves to the next chunk if it is at the end of one.
    fn entry_from(&mut self, at: &mut Position) -> Option<&mut (K, V)> {
        if at.chunk < self.chunks.len() && at.index == self.chunk(at.chunk).len() {
            *at = Position { chunk: at.chunk + 1, index: 0 };
        }
        self.chunk_mut(at.chunk).get_mut(at.index)
    }

    #[inline(never)]
    fn insert_at(&mut self, mut at: Position, entry: (K, V)) -> Position {
        let len = self.chunk(at.chunk).len();
        if len >= chunk_len_max(size_of::<(K, V)>(), self.chunks.len()) {
            // Ascending keys leave full chunks behind.
            let split = if at.index == len { len } else { len / 2 };
            let chunk = self.chunk_mut(at.chunk);
            let upper = chunk.split_off(split);
            let lower = mem::replace(chunk, upper);
            self.chunks.insert(at.chunk, lower);
            if at.index >= split {
                at = Position { chunk: at.chunk + 1, index: at.index - split };
            }
        }
        self.chunk_mut(at.chunk).insert(at.index, entry);
        self.len += 1;
        at
    }

    #[inline(never)]
    fn remove_at(&mut self, at: Position) -> (K, V) {
        self.len -= 1;
        let is_tail = at.chunk == self.chunks.len();
        let chunk = self.chunk_mut(at.chunk);
        let entry = chunk.remove(at.index);
        if chunk.is_empty() && !is_tail {
            self.chunks.remove(at.chunk);
        } else if chunk.capacity() > 3 * chunk.len() + 4 {
            chunk.shrink_to_fit();
        }
        entry
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(at) => Some(mem::replace(self.value_at(at), value)),
            Err(at) => {
                self.insert_at(at, (key, value));
                None
            }
        }
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { found: self.search(&key), map: self, key }
    }

    pub fn extract_if(
        &mut self,
        range: impl RangeBounds<K>,
        mut take: impl FnMut(&K, &mut V) -> bool,
    ) -> impl Iterator<Item = (K, V)> {
        let mut at = self.start_of(range.start_bound());
        iter::from_fn(move || {
            while let Some((key, value)) = self.entry_from(&mut at)
                && range.contains(key)
            {
                if take(key, value) {
                    return Some(self.remove_at(at));
                }
                at.index += 1;
            }
            None
        })
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter {
            front: Vec::new().into_iter(),
            middle: self.chunks.into_iter(),
            back: self.tail.into_iter(),
        }
    }
}

/// Grows with the number of chunks, which balances moving entries against moving chunks. A power of
/// two, like a vector's capacity.
fn chunk_len_max(entry_bytes: usize, chunks: usize) -> usize {
    (chunks / 128).max(if entry_bytes > 64 { 16 } else { 64 }).next_power_of_two()
}

fn before(found: Result<Position, Position>) -> Position {
    let (Ok(at) | Err(at)) = found;
    at
}

fn after(found: Result<Position, Position>) -> Position {
    before(found.map(|at| Position { index: at.index + 1, ..at }))
}

pub struct Entry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    key: K,
    found: Result<Position, Position>,
}

impl<'a, K, V> Entry<'a, K, V> {
    pub fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        let at = match self.found {
            Ok(at) => at,
            Err(at) => self.map.insert_at(at, (self.key, value())),
        };
        self.map.value_at(at)
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    pub fn and_modify(self, modify: impl FnOnce(&mut V)) -> Self {
        if let Ok(at) = self.found {
            modify(self.map.value_at(at));
        }
        self
    }
}
