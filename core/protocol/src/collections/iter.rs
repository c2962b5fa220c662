//! Iterators over the chunks of a map. They avoid `Flatten` and `Chain`, which generate several
//! times as much code.

use std::{fmt, slice, vec};

macro_rules! iterator {
    ($name:ident $(<$a:lifetime>)?, $($inner:ident)::+, $open:ident, |$entry:pat_param| -> $item:ty $body:block) => {
        pub struct $name<$($a,)? K, V> {
            pub(super) front: $($inner)::+<$($a,)? (K, V)>,
            pub(super) middle: $($inner)::+<$($a,)? Vec<(K, V)>>,
            pub(super) back: $($inner)::+<$($a,)? (K, V)>,
        }

        impl<$($a,)? K, V> Iterator for $name<$($a,)? K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                if self.front.len() == 0 && let Some(chunk) = self.middle.next() {
                    self.front = chunk.$open();
                }
                let source = if self.front.len() == 0 { &mut self.back } else { &mut self.front };
                let $entry = source.next()?;
                Some($body)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.front.len() + self.back.len(), None)
            }
        }

        impl<$($a,)? K, V> DoubleEndedIterator for $name<$($a,)? K, V> {
            fn next_back(&mut self) -> Option<$item> {
                if self.back.len() == 0 && let Some(chunk) = self.middle.next_back() {
                    self.back = chunk.$open();
                }
                let source = if self.back.len() == 0 { &mut self.front } else { &mut self.back };
                let $entry = source.next_back()?;
                Some($body)
            }
        }
    };
}

macro_rules! shared {
    ($($name:ident),*) => {$(
        impl<K, V> Clone for $name<'_, K, V> {
            fn clone(&self) -> Self {
                Self { front: self.front.clone(), middle: self.middle.clone(), back: self.back.clone() }
            }
        }

        impl<K, V> fmt::Debug for $name<'_, K, V> where Self: Iterator<Item: fmt::Debug> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_list().entries(self.clone()).finish()
            }
        }
    )*};
}

iterator!(Iter<'a>, slice::Iter, iter, |(key, value)| -> (&'a K, &'a V) { (key, value) });
iterator!(Keys<'a>, slice::Iter, iter, |(key, _)| -> &'a K { key });
iterator!(Values<'a>, slice::Iter, iter, |(_, value)| -> &'a V { value });
iterator!(IterMut<'a>, slice::IterMut, iter_mut, |(key, value)| -> (&'a K, &'a mut V) {
    (key, value)
});
iterator!(ValuesMut<'a>, slice::IterMut, iter_mut, |(_, value)| -> &'a mut V { value });
iterator!(IntoIter, vec::IntoIter, into_iter, |(key, value)| -> (K, V) { (key, value) });
iterator!(IntoKeys, vec::IntoIter, into_iter, |(key, _)| -> K { key });
shared!(Iter, Keys, Values);
