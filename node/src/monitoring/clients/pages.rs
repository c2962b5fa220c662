//! Limits the memory of the pages that slow readers hold.

use bytes::Bytes;
use std::sync::{Arc, Weak};

const HELD_MAX: usize = 2;

/// The pages that responses still hold, oldest first.
#[derive(Debug, Default)]
pub(in crate::monitoring) struct Pages(Vec<Weak<String>>);

struct Shared(Arc<String>);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Pages {
    /// Renders a page, or returns the newest one again if too many are held. The older ones get no
    /// new readers, so that ends.
    pub(in crate::monitoring) fn get(&mut self, render: impl FnOnce() -> String) -> Bytes {
        self.0.retain(|page| page.strong_count() > 0);
        let page = self.0.get(HELD_MAX - 1).and_then(Weak::upgrade).unwrap_or_else(|| {
            let page = Arc::new(render());
            self.0.push(Arc::downgrade(&page));
            page
        });
        Bytes::from_owner(Shared(page))
    }
}

#[cfg(test)]
mod tests {
    use super::Pages;

    #[test]
    fn slow_readers_share_two_pages() {
        let mut pages = Pages::default();
        let [first, second, third] = ["1", "2", "3"].map(|text| pages.get(|| text.to_owned()));
        assert_eq!([&first, &second, &third], ["1", "2", "2"]);
        drop(first);
        assert_eq!(pages.get(|| "4".to_owned()), "4");
        assert_eq!(pages.get(|| "5".to_owned()), "5");
    }
}
