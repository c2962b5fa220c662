//! Resolves subscriptions to topics: those that members name, and those whose full name matches
//! their regular expression.
//!
//! Matches are not cached: the caller passes the current topics.

use super::member::Subscription;
use crate::Topics;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::pattern::{Matcher, SHARES_MAX, TOO_COMPLEX};

/// The maximum number of distinct expressions in one group.
const EXPRESSIONS_MAX: usize = SHARES_MAX;
/// Their maximum total length.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Checks whether a member may subscribe to `expression` in a group with the subscriptions
/// `others`.
///
/// # Errors
/// The reason for the rejection.
pub(super) fn validate<'a>(
    expression: &'a str,
    others: impl Iterator<Item = &'a Subscription>,
    topics: &dyn Topics,
) -> Result<(), String> {
    let mut all = SortedSet::from([expression]);
    for other in others.filter_map(|subscription| subscription.regex.as_deref()) {
        if other == expression {
            return Ok(());
        }
        all.insert(other);
    }
    if all.len() > EXPRESSIONS_MAX
        || all.iter().map(|one| one.len()).sum::<usize>() > TEXT_BYTES_MAX
    {
        return Err(format!(
            "a group can have at most {EXPRESSIONS_MAX} different expressions, of \
             {TEXT_BYTES_MAX} bytes together"
        ));
    }
    let fits = |mut matcher: Matcher| topics.names().all(|name| matcher.is_match(name).is_some());
    // The others get a smaller share, and must still fit into it.
    let other_fits =
        |other: &&str| *other == expression || Matcher::new(other, all.len()).is_ok_and(fits);
    if fits(Matcher::new(expression, all.len())?) && all.iter().all(other_fits) {
        Ok(())
    } else {
        Err(TOO_COMPLEX.to_owned())
    }
}

fn expressions<'a>(subscriptions: impl Iterator<Item = &'a Subscription>) -> SortedSet<&'a str> {
    subscriptions.filter_map(|subscription| subscription.regex.as_deref()).collect()
}

/// Those of `names` that match one of a group's `count` expressions. A stored expression that this
/// version cannot compile matches none; one that has outgrown its share since it was validated
/// matches none after the name at which it does.
fn matching<'a>(
    expression: &str,
    count: usize,
    names: impl Iterator<Item = &'a str>,
) -> Vec<&'a str> {
    let Ok(mut matcher) = Matcher::new(expression, count) else { return Vec::new() };
    names
        .map_while(|name| matcher.is_match(name).map(|is_match| is_match.then_some(name)))
        .flatten()
        .collect()
}

/// Those of `topics` that any of the subscriptions covers.
pub(super) fn covered<'a, 't>(
    subscriptions: impl Iterator<Item = &'a Subscription> + Clone,
    topics: &SortedSet<&'t str>,
) -> SortedSet<&'t str> {
    if topics.is_empty() {
        return SortedSet::new();
    }
    let all = expressions(subscriptions.clone());
    let named = subscriptions
        .flat_map(|subscription| &subscription.topics)
        .filter_map(|name| topics.get(name.as_str()).copied());
    named
        .chain(
            all.iter()
                .flat_map(|expression| matching(expression, all.len(), topics.iter().copied())),
        )
        .collect()
}

/// The topics that match each expression of some subscriptions.
pub(super) struct Matches<'a>(SortedMap<&'a str, Vec<&'a str>>);

impl<'a> Matches<'a> {
    pub(super) fn of(
        subscriptions: impl Iterator<Item = &'a Subscription>,
        topics: &'a dyn Topics,
    ) -> Self {
        let all = expressions(subscriptions);
        Self(
            all.iter()
                .map(|expression| (*expression, matching(expression, all.len(), topics.names())))
                .collect(),
        )
    }

    /// The topics that one member subscribes to, whether or not they exist.
    pub(super) fn subscribed_topics(&self, subscription: &'a Subscription) -> SortedSet<&'a str> {
        let matching = subscription
            .regex
            .as_deref()
            .and_then(|regex| self.0.get(regex))
            .into_iter()
            .flatten()
            .copied();
        subscription.topics.iter().map(String::as_str).chain(matching).collect()
    }
}

/// The topics that any of the subscriptions includes.
pub(super) fn subscribed_topics<'a>(
    subscriptions: impl Iterator<Item = &'a Subscription> + Clone,
    topics: &'a dyn Topics,
) -> SortedSet<&'a str> {
    let matches = Matches::of(subscriptions.clone(), topics);
    let named = subscriptions.flat_map(|subscription| &subscription.topics).map(String::as_str);
    named.chain(matches.0.into_values().flatten()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_names_fits_and_an_exponential_expression_does_not() {
        let names: Vec<String> = (0..300_u64)
            .map(|n| format!("{:064b}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
            .collect();
        let all = || names.iter().map(String::as_str);
        assert_eq!(matching(&names.join("|"), 1, all()).len(), names.len());
        let mut matcher = Matcher::new(".*1.{20}", EXPRESSIONS_MAX).expect("checked above");
        assert!(all().any(|name| matcher.is_match(name).is_none()));
    }
}
