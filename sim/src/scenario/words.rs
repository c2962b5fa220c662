//! The words of one line of a scenario, and the values that they stand for.

use anyhow::{Context as _, Result, anyhow, bail};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::iter::Peekable;
use std::ops::RangeInclusive;
use std::str::{FromStr, SplitWhitespace};
use std::time::Duration;

pub(super) const DURATION_MAX: Duration = Duration::from_secs(3_600);

pub(super) struct Words<'a>(Peekable<SplitWhitespace<'a>>);

impl<'a> Words<'a> {
    pub(super) fn of(line: &'a str) -> Self {
        Self(line.split_whitespace().peekable())
    }

    /// `what` describes the word that is expected.
    pub(super) fn take(&mut self, what: &str) -> Result<&'a str> {
        self.0.next().with_context(|| format!("expected {what} at the end of the line"))
    }

    pub(super) fn expect(&mut self, expected: &str) -> Result<()> {
        match self.take(&format!("`{expected}`"))? {
            word if word == expected => Ok(()),
            word => bail!("expected `{expected}`, found {word:?}"),
        }
    }

    pub(super) fn duration(&mut self) -> Result<Duration> {
        duration(self.take("a duration")?)
    }

    /// The rest of the line.
    pub(super) fn options(&mut self) -> Result<Options<'a>> {
        let mut options = BTreeMap::new();
        for word in &mut self.0 {
            let (key, value) = word
                .split_once('=')
                .context("expected only KEY=VALUE from here on, without spaces")?;
            if options.insert(key, value).is_some() {
                bail!("{key:?} is set twice");
            }
        }
        Ok(Options(options))
    }

    pub(super) fn end(mut self) -> Result<()> {
        self.0.next().map_or(Ok(()), |word| bail!("unexpected {word:?}"))
    }
}

/// The `KEY=VALUE` words of a line that have not been taken.
pub(super) struct Options<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Options<'a> {
    pub(super) fn number<T>(&mut self, key: &str, range: RangeInclusive<T>) -> Result<Option<T>>
    where
        T: FromStr + PartialOrd + Display,
    {
        self.0.remove(key).map(|text| number(key, text, range)).transpose()
    }

    pub(super) fn millis(&mut self, key: &str, min: u64, default: u64) -> Result<Duration> {
        let ms = self.number(key, min..=DURATION_MAX.as_millis() as u64)?;
        Ok(Duration::from_millis(ms.unwrap_or(default)))
    }

    pub(super) fn choice<T: Clone>(&mut self, key: &str, all: &[(&str, T)]) -> Result<Option<T>> {
        let Some(text) = self.0.remove(key) else { return Ok(None) };
        let found = all.iter().find(|(name, _)| *name == text).with_context(|| {
            let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
            format!("{key} is {text:?}, expected one of {}", names.join(", "))
        })?;
        Ok(Some(found.1.clone()))
    }

    pub(super) fn rest(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.into_iter()
    }

    /// `known` lists the options of the line.
    pub(super) fn end(self, known: &str) -> Result<()> {
        let unknown = self.rest().next();
        unknown.map_or(Ok(()), |(key, _)| bail!("unknown option {key:?}, expected {known}"))
    }
}

pub(super) fn number<T>(what: &str, text: &str, range: RangeInclusive<T>) -> Result<T>
where
    T: FromStr + PartialOrd + Display,
{
    let (min, max) = (range.start(), range.end());
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| anyhow!("{what} is {text:?}, expected a number from {min} to {max}"))
}

/// The seconds of a text such as `-1.5s` or `200ms`.
pub(super) fn seconds(text: &str) -> Option<f64> {
    let in_ms = text.strip_suffix("ms").map(|ms| (ms, 1e-3));
    let (amount, unit) = in_ms.or_else(|| Some((text.strip_suffix('s')?, 1.0)))?;
    Some(amount.parse::<f64>().ok()? * unit)
}

fn duration(text: &str) -> Result<Duration> {
    let duration = seconds(text).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.filter(|duration| *duration <= DURATION_MAX).with_context(|| {
        format!("expected a duration such as 3s or 250ms, up to {DURATION_MAX:?}, found {text:?}")
    })
}
