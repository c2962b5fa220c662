//! Parses a position in a log, for all commands. It refuses text that has two meanings, and the
//! error shows how to write each.

use super::time;
use anyhow::{Result, anyhow, bail};
use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::Pieces;
use jiff::{Span, SpanRelativeTo, tz};
use klamm_client::admin::offsets::Base;
pub(super) use klamm_client::admin::offsets::Position;
use klamm_client::admin::undated::PLAUSIBLE_MIN;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;

pub(super) const HELP: &str = "\
Positions:
  earliest, latest             the start or the end of the log
  1200, offset:1200            an offset; a number that resembles a date or a Unix time needs \
                               `offset:`
  earliest+5, latest-5         so many offsets after the start, or before the end
  current+5, current-5         the same from a group's offset
  +5                           current+5 for a group, and otherwise earliest+5
  -5                           latest-5; `topic trim` refuses it
  2026-11-23T08:00:00+01:00    a time, which needs its zone: Z or an offset
  2026-11-23                   midnight in UTC
  -1h30m, -7d                  so long ago, in ms, s, m, h, d and w
  @1795420800                  a Unix time, in seconds or milliseconds";

const EXPECTED: &str = "expected earliest, latest, an offset, +N, latest-N, or a time such as \
                        2026-11-23T08:00:00Z, -1h30m or @1795420800 (see --help)";
/// A number counts as a possible Unix time up to this far ahead.
const TEN_YEARS_MS: i64 = 3_650 * 86_400_000;

/// The parser for options.
pub(super) fn parse(text: &str) -> Result<Position> {
    parse_at(text.trim(), time::now())
}

fn parse_at(text: &str, now: Timestamp) -> Result<Position> {
    if let Some(position) = relative(text) {
        return Ok(position);
    }
    if let Some(offset) = text.strip_prefix("offset:").and_then(digits) {
        return Ok(Position::Offset(Offset(offset)));
    }
    if let Some(number) = digits(text) {
        return bare_number(text, number, now);
    }
    let time = match text.strip_prefix('@') {
        Some(number) => unix_time(number)?,
        None => {
            text.parse::<Span>().map_or_else(|_| calendar_time(text), |span| time_ago(span, now))?
        }
    };
    if time > now {
        bail!("{} is in the future; for the end of the log, write `latest`", time::format(time));
    }
    // Negative times have special meanings in requests.
    Ok(Position::Time(time.max(Timestamp(0))))
}

fn digits(text: &str) -> Option<i64> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

fn relative(text: &str) -> Option<Position> {
    let (name, shift) = text.split_at(text.find(['+', '-']).unwrap_or(text.len()));
    let base = match name {
        "earliest" => Base::Earliest,
        "latest" => Base::Latest,
        "current" => Base::Current,
        "" if shift.starts_with('+') => return shift.parse().ok().map(Position::Forward),
        "" => {
            return shift.parse().ok().map(|shift: i64| Position::Backward(shift.saturating_neg()));
        }
        _ => return None,
    };
    Some(Position::Relative(base, if shift.is_empty() { 0 } else { shift.parse().ok()? }))
}

fn bare_number(text: &str, number: i64, now: Timestamp) -> Result<Position> {
    if (PLAUSIBLE_MIN.0..=now.0).contains(&number) {
        return Ok(Position::Millis(Timestamp(number)));
    }
    let ambiguous = |kind: &str, spelling: String| {
        Err(anyhow!("it could be an offset or {kind}; write `offset:{number}` or `{spelling}`"))
    };
    if let Some(date) = compact_date(text) {
        return ambiguous("a date", date.to_string());
    }
    // In seconds, milliseconds, microseconds or nanoseconds.
    let readings = [number.saturating_mul(1000), number, number / 1000, number / 1_000_000];
    match readings
        .into_iter()
        .find(|millis| (PLAUSIBLE_MIN.0..=now.0 + TEN_YEARS_MS).contains(millis))
    {
        Some(millis) => ambiguous("a Unix time", format!("@{}", millis / 1000)),
        None => Ok(Position::Offset(Offset(number))),
    }
}

/// The date in `20200131`, `31012020` or `01312020`, which the hour, the minute and the second may
/// follow.
fn compact_date(text: &str) -> Option<Date> {
    let (date, time) = text.split_at_checked(8)?;
    let is_time = ["", "%H", "%H%M", "%H%M%S"]
        .get(time.len() / 2)
        .is_some_and(|format| jiff::fmt::strtime::parse(format, time).is_ok());
    let formats: &[&str] =
        if time.is_empty() { &["%Y%m%d", "%d%m%Y", "%m%d%Y"] } else { &["%Y%m%d"] };
    let mut dates = formats.iter().filter_map(|format| Date::strptime(format, date).ok());
    dates.find(|date| is_time && (1970..2100).contains(&date.year()))
}

fn unix_time(text: &str) -> Result<Timestamp> {
    match digits(text) {
        Some(seconds @ (0 | 1_000_000_000..10_000_000_000)) => Ok(Timestamp(seconds * 1000)),
        Some(millis @ 1_000_000_000_000..10_000_000_000_000) => Ok(Timestamp(millis)),
        _ => Err(anyhow!(
            "expected a Unix time after `@`, with 10 digits for seconds or 13 for milliseconds"
        )),
    }
}

fn time_ago(span: Span, now: Timestamp) -> Result<Timestamp> {
    let duration = span
        .to_duration(SpanRelativeTo::days_are_24_hours())
        .map_err(|_| anyhow!("months and years vary in length; write days, as in -30d"))?;
    if duration.is_positive() {
        bail!("that is in the future; a time ago starts with a minus sign, as in -1h30m");
    }
    Ok(Timestamp(now.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MIN))))
}

fn calendar_time(text: &str) -> Result<Timestamp> {
    let pieces = Pieces::parse(text).map_err(|_| anyhow!(EXPECTED))?;
    let is_date = pieces.time().is_none() && pieces.time_zone_annotation().is_none();
    let local = DateTime::from_parts(pieces.date(), pieces.time().unwrap_or_default());
    // There is no time zone database to resolve `[Europe/Berlin]` with.
    let Some(offset) = pieces.to_numeric_offset().or(is_date.then_some(tz::Offset::UTC)) else {
        bail!(
            "it could be in UTC or in local time; write `{local}Z`, or add the zone's offset, as \
             in `{local}+01:00`"
        );
    };
    Ok(Timestamp(offset.to_timestamp(local).map_err(|_| anyhow!(EXPECTED))?.as_millisecond()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-05T17:43:20Z
    const NOW: Timestamp = Timestamp(1_799_171_000_000);

    #[test]
    fn each_meaning_has_a_spelling() {
        let time = |millis| Position::Time(Timestamp(millis));
        for (text, position) in [
            ("earliest", Position::Relative(Base::Earliest, 0)),
            ("latest-5", Position::Relative(Base::Latest, -5)),
            ("current+5", Position::Relative(Base::Current, 5)),
            ("+5", Position::Forward(5)),
            ("-5", Position::Backward(5)),
            ("1200", Position::Offset(Offset(1200))),
            ("20201301", Position::Offset(Offset(20_201_301))),
            ("5000000000", Position::Offset(Offset(5_000_000_000))),
            ("offset:20200101", Position::Offset(Offset(20_200_101))),
            ("1799170000000", Position::Millis(Timestamp(1_799_170_000_000))),
            ("@1799170000", time(1_799_170_000_000)),
            ("@1799170000123", time(1_799_170_000_123)),
            ("-1h30m", time(NOW.0 - 5_400_000)),
            ("-1w2d", time(NOW.0 - 9 * 86_400_000)),
            ("-90s", time(NOW.0 - 90_000)),
            ("-0s", time(NOW.0)),
            ("2000-02-29", time(951_782_400_000)),
            ("2026-11-23T08:00:00.25+01:00", time(1_795_417_200_250)),
            ("2026-11-23 07:00Z", time(1_795_417_200_000)),
            ("2026-11-23T08:00:00+0100", time(1_795_417_200_000)),
            ("1969-12-31T23:59:59Z", time(0)),
        ] {
            assert_eq!(parse_at(text, NOW).expect(text), position, "{text}");
        }
    }

    #[test]
    fn ambiguous_or_invalid_input_is_refused() {
        for (texts, cause) in [
            (&["20200101", "01012020", "202001011200", "20200101120000"][..], "or `2020-01-01`"),
            (&["1799170000", "1799170000000000", "1799170000000000000"], "or `@1799170000`"),
            (&["1799180000", "1799180000000"], "or `@1799180000`"),
            (
                &["2026-11-23T08:00:00", "2026-11-23 08:00", "2026-11-23T08:00[Europe/Berlin]"],
                "`2026-11-23T08:00:00Z`",
            ),
            (&["2027-01-06", "2027-01-05T17:44:00Z", "@1799180000", "1h", "+1h"], "in the future"),
            (&["@179917", "@-1", "@1799170000000000"], "10 digits"),
            (&["-1mo", "-1y"], "write days"),
            (
                &[
                    "",
                    "-",
                    "+-5",
                    "1.5",
                    "1,200",
                    "newest",
                    "latest5",
                    "offset:-1",
                    "2026-11",
                    "2026-02-30",
                    "23/11/2026",
                    "-1x",
                ],
                "expected",
            ),
        ] {
            for text in texts {
                let parsed = parse_at(text, NOW);
                assert!(
                    parsed.as_ref().is_err_and(|why| format!("{why:#}").contains(cause)),
                    "{text}: {parsed:?}"
                );
            }
        }
    }
}
