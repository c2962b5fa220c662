//! Operator-facing text for the errors of decoding records and control records.

use crate::wire::compress::BadCompression;
use crate::wire::record::BadRecords;
use crate::wire::records::control::BadControl;
use std::fmt;

impl fmt::Display for BadRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Codec => "unknown compression codec",
            Self::Compression(BadCompression::Corrupt) => "the compressed data is corrupt",
            Self::Compression(BadCompression::TooLarge) => {
                "the decompressed records exceed the size limit"
            }
            Self::Malformed => "malformed records",
        })
    }
}

impl fmt::Display for BadControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Batch(bad) => write!(f, "invalid batch: {bad}"),
            Self::Records(bad) => bad.fmt(f),
            Self::Record(bad) => write!(f, "malformed control record: {bad}"),
            Self::NoFooter => f.write_str("the snapshot footer is missing"),
        }
    }
}
