//! The wire encoding of each Rust type in a `message!` table, in every version. The macro
//! implements it for the tables themselves.

use bytes::Bytes;

use super::frame::{Chunk, Records, Writer};
use super::primitive::{Encoding, Malformed, Reader, STRING_MAX};
use crate::error::ErrorCode;
use crate::id::{
    BrokerId, CorrelationId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId,
    Sequence, Uuid,
};
use crate::time::Timestamp;

/// A value that Kafka's protocol can carry.
pub trait Wire: Sized {
    /// The fewest bytes that any value takes.
    fn min_size(encoding: Encoding) -> usize;

    /// Reads a value in the reader's encoding.
    fn read(r: &mut Reader) -> Result<Self, Malformed>;

    /// Writes this value in the writer's encoding.
    fn write(&self, w: &mut Writer);
}

/// A nullable value. A null table is one byte: −1 instead of 1 (KIP-893), or 0 if it is a tagged
/// field. A value with a length prefix is null if the length is −1.
pub trait Nullable: Wire + Default {
    /// The fewest bytes that null or a value takes.
    fn min_nullable_size(_: Encoding) -> usize {
        1
    }

    /// Reads one, or null.
    fn read_nullable(r: &mut Reader) -> Result<Option<Self>, Malformed> {
        if i8::read(r)? <= 0 { Ok(None) } else { Self::read(r).map(Some) }
    }

    /// Writes null, or what goes before a value that is not null.
    fn write_presence(present: bool, w: &mut Writer) {
        let null = if w.in_tag() { 0 } else { -1 };
        if present { 1_i8 } else { null }.write(w);
    }

    /// Writes null, if the encoding can express it.
    fn write_null(w: &mut Writer) {
        Self::write_presence(false, w);
    }
}

impl<T: Nullable> Wire for Option<T> {
    fn min_size(encoding: Encoding) -> usize {
        T::min_nullable_size(encoding)
    }

    fn read(r: &mut Reader) -> Result<Self, Malformed> {
        T::read_nullable(r)
    }

    fn write(&self, w: &mut Writer) {
        let Some(value) = self else { return T::write_null(w) };
        T::write_presence(true, w);
        value.write(w);
    }
}

/// Reads a field that only some versions allow to be null.
pub(crate) fn read_maybe_null<T: Nullable>(
    r: &mut Reader,
    allowed: bool,
) -> Result<Option<T>, Malformed> {
    if allowed { T::read_nullable(r) } else { T::read(r).map(Some) }
}

/// Writes a field that only some versions allow to be null; in the others null becomes the empty
/// value.
pub(crate) fn write_maybe_null<T: Nullable>(value: &Option<T>, w: &mut Writer, allowed: bool) {
    match value {
        None if !allowed => T::default().write(w),
        Some(value) if !allowed => value.write(w),
        None | Some(_) => value.write(w),
    }
}

macro_rules! numbers {
    ($($type:ident),*) => {$(
        impl Wire for $type {
            #[inline]
            fn min_size(_: Encoding) -> usize {
                size_of::<Self>()
            }

            #[inline]
            fn read(r: &mut Reader) -> Result<Self, Malformed> {
                r.array().map(Self::from_be_bytes)
            }

            #[inline]
            fn write(&self, w: &mut Writer) {
                w.put(&self.to_be_bytes());
            }
        }
    )*};
}

numbers!(i8, i16, i32, i64, u16, u32);

/// Bytes that Kafka's schema does not allow to be null, although some clients send null for none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BytesOrNull(pub Bytes);

impl Wire for BytesOrNull {
    fn min_size(encoding: Encoding) -> usize {
        Bytes::min_size(encoding)
    }

    fn read(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self(Bytes::read_nullable(r)?.unwrap_or_default()))
    }

    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }
}

impl From<Vec<u8>> for BytesOrNull {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

/// A floating-point number that is compared and hashed by its bits, as messages need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Float64(pub(super) i64);

impl Float64 {
    /// Wraps a number.
    #[must_use]
    pub fn new(number: f64) -> Self {
        Self(number.to_bits().cast_signed())
    }

    /// The number.
    #[must_use]
    pub fn get(self) -> f64 {
        f64::from_bits(self.0.cast_unsigned())
    }
}

macro_rules! newtypes {
    ($($type:ident($inner:ty)),*) => {$(
        impl Wire for $type {
            #[inline]
            fn min_size(encoding: Encoding) -> usize {
                <$inner as Wire>::min_size(encoding)
            }

            #[inline]
            fn read(r: &mut Reader) -> Result<Self, Malformed> {
                Wire::read(r).map(Self)
            }

            #[inline]
            fn write(&self, w: &mut Writer) {
                self.0.write(w);
            }
        }
    )*};
}

newtypes!(BrokerId(i32), CorrelationId(i32), LeaderEpoch(i32), Offset(i64), PartitionIndex(i32));
newtypes!(ProducerEpoch(i16), ProducerId(i64), Sequence(i32), Timestamp(i64), Float64(i64));

impl Wire for ErrorCode {
    #[inline]
    fn min_size(encoding: Encoding) -> usize {
        i16::min_size(encoding)
    }

    #[inline]
    fn read(r: &mut Reader) -> Result<Self, Malformed> {
        i16::read(r).map(Self)
    }

    #[inline]
    fn write(&self, w: &mut Writer) {
        if !self.is_none() {
            w.failed(*self);
        }
        self.0.write(w);
    }
}

impl Wire for bool {
    fn min_size(_: Encoding) -> usize {
        1
    }

    fn read(r: &mut Reader) -> Result<Self, Malformed> {
        Ok(i8::read(r)? != 0)
    }

    fn write(&self, w: &mut Writer) {
        w.put(&[u8::from(*self)]);
    }
}

impl Wire for Uuid {
    fn min_size(_: Encoding) -> usize {
        16
    }

    fn read(r: &mut Reader) -> Result<Self, Malformed> {
        r.array().map(Self)
    }

    fn write(&self, w: &mut Writer) {
        w.put(&self.0);
    }
}

/// Types with a length prefix, for which null is a special length.
macro_rules! with_length {
    ($type:ty $(, $t:ident)?; $classic:ident, $encoding:ident) => {
        impl$(<$t: Wire>)? Wire for $type {
            fn min_size(encoding: Encoding) -> usize {
                <Self as Nullable>::min_nullable_size(encoding)
            }

            fn read(r: &mut Reader) -> Result<Self, Malformed> {
                Self::read_nullable(r)?.ok_or_else(|| r.malformed("a non-nullable field is null"))
            }

            fn write(&self, w: &mut Writer) {
                w.length(Some(self.written_len(w)), $classic::put);
                self.write_content(w);
            }
        }

        impl$(<$t: Wire>)? Nullable for $type {
            fn min_nullable_size(encoding: Encoding) -> usize {
                if encoding.flexible { 1 } else { size_of::<$encoding>() }
            }

            fn read_nullable(r: &mut Reader) -> Result<Option<Self>, Malformed> {
                match r.length($classic::get)? {
                    None => Ok(None),
                    Some(len) => Self::read_content(r, len).map(Some),
                }
            }

            fn write_presence(_: bool, _: &mut Writer) {}

            fn write_null(w: &mut Writer) {
                w.length(None, $classic::put);
            }
        }
    };
}

with_length!(String; short, i16);
with_length!(Bytes; long, i32);
with_length!(Records; long, i32);
with_length!(Vec<T>, T; long, i32);

/// Lengths of strings in old versions.
mod short {
    use super::{Malformed, Reader, Wire, Writer};

    pub(super) fn get(r: &mut Reader) -> Result<i32, Malformed> {
        i16::read(r).map(i32::from)
    }

    pub(super) fn put(w: &mut Writer, length: i32) {
        i16::try_from(length).expect("a string is shorter than 32 KiB").write(w);
    }
}

/// Lengths of everything else in old versions.
mod long {
    use super::{Malformed, Reader, Wire, Writer};

    pub(super) fn get(r: &mut Reader) -> Result<i32, Malformed> {
        i32::read(r)
    }

    pub(super) fn put(w: &mut Writer, length: i32) {
        length.write(w);
    }
}

/// What follows a length.
trait Content: Sized {
    fn read_content(r: &mut Reader, len: usize) -> Result<Self, Malformed>;
    /// How much of it is written.
    fn written_len(&self, w: &Writer) -> usize;
    fn write_content(&self, w: &mut Writer);
}

impl Content for String {
    fn read_content(r: &mut Reader, len: usize) -> Result<Self, Malformed> {
        r.text(len)
    }

    fn written_len(&self, w: &Writer) -> usize {
        if w.is_response() {
            return self.floor_char_boundary(STRING_MAX);
        }
        assert!(self.len() <= STRING_MAX, "a string of {} bytes cannot be sent", self.len());
        self.len()
    }

    fn write_content(&self, w: &mut Writer) {
        w.put(&self.as_bytes()[..self.written_len(w)]);
    }
}

impl Content for Bytes {
    fn read_content(r: &mut Reader, len: usize) -> Result<Self, Malformed> {
        r.slice(len)
    }

    fn written_len(&self, _: &Writer) -> usize {
        self.len()
    }

    fn write_content(&self, w: &mut Writer) {
        w.put_shared(self);
    }
}

impl Content for Records {
    fn read_content(r: &mut Reader, len: usize) -> Result<Self, Malformed> {
        let bytes = r.slice(len)?;
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let mut chunks = r.reserve_one()?;
        chunks.push(Chunk::Bytes(bytes));
        Ok(Self(chunks))
    }

    fn written_len(&self, _: &Writer) -> usize {
        self.len()
    }

    fn write_content(&self, w: &mut Writer) {
        self.0.iter().for_each(|chunk| w.put_chunk(chunk));
    }
}

impl<T: Wire> Content for Vec<T> {
    fn read_content(r: &mut Reader, len: usize) -> Result<Self, Malformed> {
        r.entries(len, T::min_size(r.encoding()), T::read)
    }

    fn written_len(&self, _: &Writer) -> usize {
        self.len()
    }

    fn write_content(&self, w: &mut Writer) {
        self.iter().for_each(|value| value.write(w));
    }
}
