//! Resolves subscriptions to topics: those that members name, and those whose full name matches
//! their regular expression.
//!
//! Matches are not cached: the caller passes the current topics.

use super::member::Subscription;
use crate::Topics;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::pattern::{Matcher, SHARES_MAX, TOO_COMPLEX};
use std::collections::BTreeSet;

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

/// What decides the topics of a subscription.
pub(super) fn subscription_key(subscription: &Subscription) -> (&BTreeSet<String>, Option<&str>) {
    (&subscription.topics, subscription.regex.as_deref())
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

/// The topics of each of some subscriptions, whether or not they exist. Equal subscriptions are
/// expanded once. Returns those sets, and the index of each subscription's set.
pub(super) fn expand<'a>(
    subscriptions: impl Iterator<Item = &'a Subscription> + Clone,
    topics: &'a dyn Topics,
) -> (Vec<SortedSet<&'a str>>, Vec<usize>) {
    let all = expressions(subscriptions.clone());
    let matches: SortedMap<&str, Vec<&str>> = all
        .iter()
        .map(|expression| (*expression, matching(expression, all.len(), topics.names())))
        .collect();
    let (mut sets, mut known) = (Vec::new(), SortedMap::new());
    let index_of = |subscription: &'a Subscription| {
        let key @ (named, regex) = subscription_key(subscription);
        *known.entry(key).or_insert_with(|| {
            let matched = regex.into_iter().flat_map(|regex| &matches[&regex]).copied();
            sets.push(named.iter().map(String::as_str).chain(matched).collect());
            sets.len() - 1
        })
    };
    let indexes = subscriptions.map(index_of).collect();
    (sets, indexes)
}

/// The topics that any of the subscriptions includes.
pub(super) fn subscribed_topics<'a>(
    subscriptions: impl Iterator<Item = &'a Subscription> + Clone,
    topics: &'a dyn Topics,
) -> SortedSet<&'a str> {
    expand(subscriptions, topics).0.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_metadata::controller::Image;

    #[test]
    fn equal_subscriptions_are_expanded_once() {
        let subscription = |(name, regex): (&str, &str)| Subscription {
            topics: [name.to_owned()].into(),
            regex: Some(regex.to_owned()),
            ..Subscription::default()
        };
        let all = [("a", "x"), ("b", "x"), ("a", "x"), ("a", "y"), ("b", "x")].map(subscription);
        let image = Image::default();
        let (sets, indexes) = expand(all.iter(), &image);
        assert_eq!(sets, ["a", "b", "a"].map(|name| SortedSet::from([name])));
        assert_eq!(indexes, [0, 1, 0, 2, 1]);
    }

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
