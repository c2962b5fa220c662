//! `message!`: each table defines one message of Kafka's protocol. It expands to plain structs and
//! their encoding and decoding in every version.
//!
//! ```text
//! message! {
//!     /// What it is for.
//!     FetchPartition {
//!         partition: PartitionIndex = ..,                                 in every version
//!         current_leader_epoch: LeaderEpoch = 9..; default LeaderEpoch(-1),   from version 9; what a reader of older ones sees
//!         replica_directory_id: Uuid = 17..; tag 0,                       a tagged field (KIP-482), written unless it has its default
//!         topics: Option<Vec<Topic>> = ..; null 1..,                      null is allowed from version 1 (without `null`: always)
//!     }
//! }
//! ```
//!
//! Names, versions and defaults are those of Kafka's schemas; `null`, `tag` and `default` appear in
//! this order. Without `default` it is Rust's: zero, empty, or null (where Kafka's schema has an
//! empty value instead, the table says `default Some(…)`). Fields named `klamm_…` are klamm's own.
//! They have tags from 10000, which Kafka and older releases skip. A table has neither its range of
//! versions nor the flexible ones: those are declared once, in `apis!`.
//!
//! **A field that a version lacks is not written, whatever it holds.** Kafka refuses to write some
//! of those (its fields that are not "ignorable"). Here the caller is responsible for choosing the
//! version, and a test can check it instead: `assert_eq!(decode(encode(m, v)), m)` fails if
//! something was lost.

macro_rules! message {
    ($(
        $(#[$doc:meta])*
        $name:ident {$(
            $field:ident : $type:ty = $versions:expr $(; null $null:expr)? $(; tag $tag:literal)? $(; default $default:expr)?
        ),* $(,)?}
    )+) => {$(
        $(#[$doc])*
        // Fields are named and explained by Kafka's schemas.
        #[allow(missing_docs)]
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub struct $name {
            $(pub $field: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::wire::macros::default_of!($($default)?),)* }
            }
        }

        impl $crate::wire::value::Wire for $name {
            #[allow(unused_mut)]
            fn min_size(encoding: $crate::wire::primitive::Encoding) -> usize {
                let mut min_size = usize::from(encoding.flexible);
                $($crate::wire::macros::untagged!([$($tag)?] {
                    if std::ops::RangeBounds::contains(&($versions), &encoding.version) {
                        min_size += <$type as $crate::wire::value::Wire>::min_size(encoding);
                    }
                });)*
                min_size
            }

            #[allow(unused_variables, unused_mut)]
            fn read(r: &mut $crate::wire::primitive::Reader) -> Result<Self, $crate::wire::primitive::Malformed> {
                let encoding = r.encoding();
                let mut it = Self::default();
                $($crate::wire::macros::untagged!([$($tag)?] {
                    if std::ops::RangeBounds::contains(&($versions), &encoding.version) {
                        it.$field = $crate::wire::macros::read_field!(r, encoding, [$($null)?]);
                    }
                });)*
                if encoding.flexible {
                    r.tags(|r, tag| Ok(match tag {
                        $($($tag if std::ops::RangeBounds::contains(&($versions), &encoding.version) => {
                            it.$field = $crate::wire::value::Wire::read(r)?;
                            true
                        })?)*
                        _ => false,
                    }))?;
                }
                Ok(it)
            }

            #[allow(unused_variables, unused_mut)]
            fn write(&self, w: &mut $crate::wire::frame::Writer) {
                let encoding = w.encoding();
                $($crate::wire::macros::untagged!([$($tag)?] {
                    if std::ops::RangeBounds::contains(&($versions), &encoding.version) {
                        $crate::wire::macros::write_field!(w, encoding, &self.$field, [$($null)?]);
                    }
                });)*
                if encoding.flexible {
                    let mut tags = 0;
                    $($crate::wire::macros::tagged!([$($tag)?] {
                        tags += u32::from($crate::wire::macros::is_set!(self.$field, encoding, $versions, $type $(, $default)?));
                    });)*
                    w.varint(tags);
                    $($crate::wire::macros::tagged!([$($tag)?] {
                        if $crate::wire::macros::is_set!(self.$field, encoding, $versions, $type $(, $default)?) {
                            w.tag([$($tag)?][0], |w| $crate::wire::value::Wire::write(&self.$field, w));
                        }
                    });)*
                }
            }
        }

        impl $crate::wire::value::Nullable for $name {}

        #[cfg(test)]
        impl $crate::wire::arbitrary::Arbitrary for $name {
            #[allow(unused_variables)]
            fn arbitrary(g: &mut $crate::wire::arbitrary::Gen) -> Self {
                Self { $($field: $crate::wire::arbitrary::Arbitrary::arbitrary(g),)* }
            }
        }
    )+};
}

macro_rules! default_of {
    () => {
        Default::default()
    };
    ($default:expr) => {
        $default
    };
}

/// Whether a tagged field is written.
macro_rules! is_set {
    ($field:expr, $encoding:ident, $versions:expr, $type:ty) => {
        std::ops::RangeBounds::contains(&($versions), &$encoding.version)
            && $field != <$type>::default()
    };
    ($field:expr, $encoding:ident, $versions:expr, $type:ty, $default:expr) => {
        std::ops::RangeBounds::contains(&($versions), &$encoding.version) && $field != $default
    };
}

macro_rules! untagged {
    ([] $body:block) => {
        $body
    };
    ([$tag:literal] $body:block) => {};
}

macro_rules! tagged {
    ([] $body:block) => {};
    ([$tag:literal] $body:block) => {
        $body
    };
}

macro_rules! read_field {
    ($r:ident, $encoding:ident, []) => {
        $crate::wire::value::Wire::read($r)?
    };
    ($r:ident, $encoding:ident, [$null:expr]) => {
        $crate::wire::value::read_maybe_null(
            $r,
            std::ops::RangeBounds::contains(&($null), &$encoding.version),
        )?
    };
}

macro_rules! write_field {
    ($w:ident, $encoding:ident, $value:expr, []) => {
        $crate::wire::value::Wire::write($value, $w)
    };
    ($w:ident, $encoding:ident, $value:expr, [$null:expr]) => {
        $crate::wire::value::write_maybe_null(
            $value,
            $w,
            std::ops::RangeBounds::contains(&($null), &$encoding.version),
        )
    };
}

pub(crate) use {default_of, is_set, message, read_field, tagged, untagged, write_field};
