//! The released operations and results of the store. Each enum is a fixed subset of its counterpart in [`op`].

use crate::id::{DirId, LogId, Offset, Uuid};
use crate::log::Recovered;
use crate::log::clean::Terms;
use crate::store::{Cleaned, FoundTime, Located, op};
use crate::time::Timestamp;
use crate::wire::batch::Batch;
use bytes::Bytes;

macro_rules! subset {
    ($Name:ident { $($Variant:ident $({ $($field:ident: $type:ty),* $(; $added:ident = $default:expr)? })? $(($value:ident: $inner:ty))?,)* }) => {
        #[doc = concat!("The released form of [`op::", stringify!($Name), "`].")]
        #[allow(missing_docs)]
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub enum $Name {
            $($Variant $({ $($field: $type),* })? $(($inner))?,)*
        }

        impl $Name {
            /// The same variant of the current enum.
            #[doc(hidden)]
            #[inline]
            pub fn widen(self) -> op::$Name {
                match self {
                    $(Self::$Variant $({ $($field),* })? $(($value))? => op::$Name::$Variant $({ $($field,)* $($added: $default)? })? $(($value))?,)*
                }
            }

            /// The same variant of this enum, if it has one.
            #[doc(hidden)]
            #[inline]
            #[allow(unreachable_patterns)]
            pub fn narrow(current: op::$Name) -> Option<Self> {
                match current {
                    $(op::$Name::$Variant $({ $($field,)* $($added: _)? })? $(($value))? => Some(Self::$Variant $({ $($field),* })? $(($value))?),)*
                    _ => None,
                }
            }
        }
    };
}

subset! {
    StoreOp {
        Create { log: LogId, dir: DirId, name: String, topic: Uuid },
        Delete { log: LogId, aside: bool },
        Append { log: LogId, at: Offset, batches: Vec<Batch> },
        Roll { log: LogId, at: Offset },
        Sync { log: LogId },
        Truncate { log: LogId, to: Offset },
        Restart { log: LogId, at: Offset },
        Discard { log: LogId, start: Offset, below: Offset },
        Clean { log: LogId, dirty: Offset, until: Offset, terms: Box<Terms>; peers_cleaned = Offset(i64::MAX) },
        Reopen { log: LogId },
        Locate { log: LogId, from: Offset, until: Offset, max_bytes: u32 },
        Load { log: LogId, from: Offset, until: Offset, max_bytes: u32 },
        FindTime { log: LogId, time: Timestamp, from: Offset, until: Offset },
        Save { dir: DirId, name: String, bytes: Bytes },
        Remove { dir: DirId, name: String },
        Read { dir: DirId, name: String, from: u64, max_bytes: u32 },
        Space { dir: DirId },
    }
}

subset! {
    Stored {
        Done,
        Superseded,
        Appended { end: Offset },
        Synced { end: Offset },
        Reopened(value: Box<Recovered>),
        Cleaned(value: Box<Cleaned>),
        Located(value: Option<Located>),
        Loaded(value: Vec<Batch>),
        Found(value: Option<FoundTime>),
        Read { size: u64, bytes: Bytes },
        Space { total: u64, free: u64 },
    }
}
