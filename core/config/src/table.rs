//! `table!`: each row declares one key. It expands to a typed constant for each row, and to `ALL`,
//! the list of their [`Key`]s, from which validation, DescribeConfigs and the reference follow.
//!
//! ```text
//! table! {
//!     for BrokerKey;
//!
//!     /// The description.
//!     LOG_CLEANER_BACKOFF_MS: Long = 15_000; valid AtLeast(0); is_dynamic true,
//!     /// A key without a default is read as an `Option`.
//!     BROKER_RACK: String,
//!     NUM_IO_THREADS: String = "8"; class Ignored,
//! }
//! ```
//!
//! The constant gives the key its name, here `log.cleaner.backoff.ms`, and the rows are sorted by
//! that. Its [`Kind`](super::Kind) and its default follow. Each `;` sets a field of [`Key`] that
//! differs from `Key::PLAIN`. A row generates only data, and no function.

use super::key::{Key, Value};
use std::fmt;
use std::marker::PhantomData;

macro_rules! table {
    (for $typed:ident; $(
        $(#[doc = $doc:literal])*
        $name:ident : $kind:ident $(= $default:literal)? $(; $field:ident $value:expr)*,
    )+) => {
        $(
            $(#[doc = $doc])*
            // The keys that klamm does not use have no description.
            #[allow(missing_docs)]
            pub const $name: $crate::table::$typed<$crate::table::type_of!($kind $(= $default)?)> = {
                const NAME: [u8; stringify!($name).len()] = $crate::table::dotted(stringify!($name));
                const KEY: $crate::key::Key = $crate::key::Key {
                    name: $crate::table::ascii(&NAME),
                    kind: $crate::key::Kind::$kind,
                    doc: concat!($($doc),*).trim_ascii_start(),
                    $(default: Some(concat!($default)),)?
                    $($field: $value,)*
                    ..$crate::key::Key::PLAIN
                };
                $crate::table::Typed::new(&KEY, ($($default)?))
            };
        )+

        /// Every key of this table, sorted by name.
        pub static ALL: &[&$crate::key::Key] = &[$($name.key),+];
    };
}

/// The type as which a key is read.
macro_rules! type_of {
    (Boolean = $default:literal) => { bool };
    (Short = $default:literal) => { i16 };
    (Int = $default:literal) => { i32 };
    (Long = $default:literal) => { i64 };
    (Double = $default:literal) => { f64 };
    (List = $default:literal) => { Vec<String> };
    ($text:ident = $default:literal) => { String };
    ($kind:ident) => { Option<$crate::table::type_of!($kind = "")> };
}

pub(crate) use {table, type_of};

/// Turns `LOG_DIRS` into `log.dirs`.
pub(crate) const fn dotted<const N: usize>(constant: &str) -> [u8; N] {
    let mut name = [b'.'; N];
    let mut at = 0;
    while at < N {
        let byte = constant.as_bytes()[at];
        if byte != b'_' {
            name[at] = byte.to_ascii_lowercase();
        }
        at += 1;
    }
    name
}

pub(crate) const fn ascii(name: &[u8]) -> &str {
    match str::from_utf8(name) {
        Ok(name) => name,
        Err(_) => panic!("the name of a key is ASCII"),
    }
}

/// The row for a name that an operator or a client has given.
pub(crate) fn find(table: &[&'static Key], name: &str) -> Option<&'static Key> {
    table.binary_search_by(|key| key.name.cmp(name)).ok().map(|at| table[at])
}

/// A key of the resource `R` whose value is a `T`. It is displayed as its name.
pub struct Typed<R, T: ValueType> {
    /// Its name.
    pub name: &'static str,
    /// Its row.
    pub key: &'static Key,
    default: T::Literal,
    resource: PhantomData<R>,
}

/// A constant of [`keys`](super::keys).
pub type BrokerKey<T> = Typed<resource::Broker, T>;
/// A constant of [`topic_keys`](super::topic_keys).
pub type TopicKey<T> = Typed<resource::Topic, T>;
/// A constant of [`group_keys`](super::group_keys).
pub type GroupKey<T> = Typed<resource::Group, T>;
/// A key of a client metrics subscription.
pub type SubscriptionKey<T> = Typed<resource::Subscription, T>;

/// With these, a topic's key cannot be looked up among a broker's properties.
pub mod resource {
    #![allow(missing_docs)]

    pub enum Broker {}
    pub enum Topic {}
    pub enum Group {}
    pub enum Subscription {}
}

impl<R, T: ValueType> Typed<R, T> {
    pub(crate) const fn new(key: &'static Key, default: T::Literal) -> Self {
        Self { name: key.name, key, default, resource: PhantomData }
    }

    /// The value where the key is not set.
    #[must_use]
    pub fn default_value(self) -> T {
        T::from_literal(self.default)
    }

    /// The value of `text`, or the default if that is absent or invalid.
    #[must_use]
    pub fn read(self, text: Option<&str>) -> T {
        self.or_default(text.and_then(|text| self.key.parse(text).ok()))
    }

    pub(crate) fn or_default(self, value: Option<Value>) -> T {
        value.and_then(T::from_value).unwrap_or_else(|| self.default_value())
    }
}

impl<R> Typed<R, i32> {
    /// The same key, read as an `i64`.
    #[must_use]
    pub const fn widen(self) -> Typed<R, i64> {
        Typed::new(self.key, self.default as i64)
    }
}

// Deriving these would require `T: Copy`.
impl<R, T: ValueType> Copy for Typed<R, T> {}

impl<R, T: ValueType> Clone for Typed<R, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R, T: ValueType> fmt::Display for Typed<R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// A type as which keys are read.
pub trait ValueType: Sized {
    /// The type of a default in a table.
    type Literal: Copy;

    /// Converts a default.
    fn from_literal(literal: Self::Literal) -> Self;

    /// `None` for the value of a key of another type.
    fn from_value(value: Value) -> Option<Self>;
}

macro_rules! scalars {
    ($($type:ty: $variant:ident),+) => {$(
        impl ValueType for $type {
            type Literal = Self;

            fn from_literal(literal: Self) -> Self {
                literal
            }

            fn from_value(value: Value) -> Option<Self> {
                let Value::$variant(scalar) = value else { return None };
                scalar.try_into().ok()
            }
        }
    )+};
}

scalars!(bool: Flag, i16: Number, i32: Number, i64: Number, f64: Ratio);

impl ValueType for String {
    type Literal = &'static str;

    fn from_literal(literal: &str) -> Self {
        literal.to_owned()
    }

    fn from_value(value: Value) -> Option<Self> {
        if let Value::Text(text) = value { Some(text) } else { None }
    }
}

impl ValueType for Vec<String> {
    type Literal = &'static str;

    fn from_literal(literal: &str) -> Self {
        literal.split_terminator(',').map(str::to_owned).collect()
    }

    fn from_value(value: Value) -> Option<Self> {
        if let Value::List(items) = value { Some(items) } else { None }
    }
}

impl<T: ValueType> ValueType for Option<T> {
    type Literal = ();

    fn from_literal((): ()) -> Self {
        None
    }

    fn from_value(value: Value) -> Option<Self> {
        T::from_value(value).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use crate::{Class, client_metrics, group_keys, keys, topic_keys};

    #[test]
    fn the_tables_are_sorted_described_and_have_valid_defaults() {
        for table in [keys::ALL, topic_keys::ALL, group_keys::ALL, client_metrics::ALL] {
            assert!(table.is_sorted_by(|a, b| a.name < b.name));
            for key in table {
                assert_eq!(key.class == Class::Used, !key.doc.is_empty(), "{}", key.name);
                assert!(key.default.is_none_or(|text| key.parse(text).is_ok()), "{}", key.name);
            }
        }
        assert_eq!(topic_keys::ALL.iter().filter(|key| !key.is_internal).count(), 37);
    }

    #[test]
    fn a_row_gives_a_key_its_name_type_and_default() {
        let backoff = keys::LOG_CLEANER_BACKOFF_MS;
        assert_eq!((backoff.name, backoff.key.default), ("log.cleaner.backoff.ms", Some("15000")));
        assert_eq!(
            [None, Some(" 7"), Some("-1"), Some("soon")].map(|text| backoff.read(text)),
            [15_000_i64, 7, 15_000, 15_000]
        );
        assert_eq!([None, Some("3")].map(|text| keys::NODE_ID.read(text)), [None, Some(3_i32)]);
        assert_eq!(keys::GROUP_CONSUMER_ASSIGNORS.default_value(), ["uniform", "range"]);
        assert_eq!(keys::CONFIG_PROVIDERS.default_value(), [""; 0]);
    }
}
