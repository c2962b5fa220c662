//! Times on the command line: RFC 3339, a date alone, or a time ago.

use crate::clock::Clock;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use klamm_core::time::Timestamp;

/// The time that `2026-11-23`, `2026-11-23T08:00:00Z` or `2026-11-23T08:00:00.250+01:00` names. Without an offset it is in UTC.
/// `-90s`, `-5m`, `-1h` and `-7d` count back from now.
pub(super) fn parse(text: &str) -> Option<Timestamp> {
    for (unit, ms) in [('s', 1_000), ('m', 60_000), ('h', 3_600_000), ('d', 86_400_000)] {
        if let Some(count) = text.strip_prefix('-').and_then(|text| text.strip_suffix(unit)?.parse::<u32>().ok()) {
            return Some(Timestamp((Clock::new().now().wall.0 - i64::from(count) * ms).max(0)));
        }
    }
    let pieces = Pieces::parse(text).ok()?;
    // There is no time zone database to resolve `[Europe/Berlin]` with.
    let offset = pieces.to_numeric_offset().or_else(|| pieces.time_zone_annotation().is_none().then_some(Offset::UTC))?;
    let time = offset.to_timestamp(DateTime::from_parts(pieces.date(), pieces.time().unwrap_or_default())).ok()?;
    Some(Timestamp(time.as_millisecond()))
}

/// The time in UTC, or `-` if there is none.
pub(super) fn format(time: Timestamp) -> String {
    jiff::Timestamp::from_millisecond(time.0).ok().filter(|_| time.0 >= 0).map_or_else(|| "-".to_owned(), |time| format!("{time:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_as_people_write_them() {
        for (text, millis) in [
            ("1970-01-01", 0),
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:00:00Z", 951_825_600_000),
            ("2026-11-23T08:00:00.25+01:00", 1_795_417_200_250),
            ("2026-11-23 07:00", 1_795_417_200_000),
            ("2026-11-23T08:00:00+0100", 1_795_417_200_000),
            ("1969-12-31T23:59:59Z", -1000),
        ] {
            assert_eq!(parse(text), Some(Timestamp(millis)), "{text}");
        }
        for bad in [
            "",
            "earliest",
            "12",
            "2026-13-01",
            "2026-11-23T25:00:00Z",
            "2026-11",
            "2026-02-30",
            "2026-11-23T08:00+99:00",
            "4000000000-01-01",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
