//! Which topics members want: those that they name, and those whose whole names match their expression.
//!
//! Kafka's expressions are those of RE2. These are the same but for Unicode classes, which say nothing of a topic's name. They are matched by a lazy DFA
//! of bounded size, so a name takes one step per character whatever the expression. Matches are not cached: the caller passes the current topics.

use super::member::Subscription;
use crate::collections::{SortedMap, SortedSet};
use crate::coordinator::Topics;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Anchored, Input};
use regex_syntax::hir::{Hir, Look};

/// Bytes of DFA states that the different expressions of one group share equally. Building states is all the work that is not linear in the names.
const STATE_BYTES: usize = 4 << 20;
/// Different expressions in one group.
const EXPRESSIONS_MAX: usize = 64;
/// Their lengths together.
const TEXT_BYTES_MAX: usize = 64 << 10;
const TOO_COMPLEX: &str = "it is too complex, alone or together with the other expressions of the group";

/// A compiled expression for whole names.
pub(crate) struct Matcher {
    dfa: DFA,
    cache: Cache,
}

impl Matcher {
    /// Compiles one of a group's `count` different expressions.
    pub(crate) fn new(expression: &str, count: usize) -> Result<Self, String> {
        let share = STATE_BYTES / count.clamp(1, EXPRESSIONS_MAX);
        // No topic name has a character beyond ASCII, or DEL; without Unicode the parser accepts only the latter in a class.
        let ascii = unquoted(expression).replace(|c: char| !c.is_ascii(), "\x7f");
        let parsed = regex_syntax::ParserBuilder::new().unicode(false).utf8(false).build().parse(&ascii);
        // The last line has the reason; those before it repeat the expression.
        let hir = parsed.map_err(|bad| bad.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned())?;
        let config = thompson::Config::new().utf8(false).which_captures(WhichCaptures::None).nfa_size_limit(Some(share));
        let nfa = thompson::Compiler::new().configure(config).build_from_hir(&Hir::concat(vec![hir, Hir::look(Look::End)]));
        // A full cache ends the search instead of being cleared.
        let config = DFA::config().cache_capacity(share).minimum_cache_clear_count(Some(0));
        let dfa = nfa.ok().and_then(|nfa| DFA::builder().configure(config).build_from_nfa(nfa).ok()).ok_or(TOO_COMPLEX)?;
        Ok(Self { cache: dfa.create_cache(), dfa })
    }

    /// `None` if the expression needs more states than its share.
    pub(crate) fn is_match(&mut self, name: &str) -> Option<bool> {
        self.dfa.try_search_fwd(&mut self.cache, &Input::new(name).anchored(Anchored::Yes)).ok().map(|found| found.is_some())
    }
}

/// Whether a member may subscribe to `expression` in a group with the subscriptions `others`.
///
/// # Errors
/// Why not.
pub(super) fn validate<'a>(expression: &'a str, others: impl Iterator<Item = &'a Subscription>, topics: &dyn Topics) -> Result<(), String> {
    let mut all = SortedSet::from([expression]);
    for other in others.filter_map(|subscription| subscription.regex.as_deref()) {
        if other == expression {
            return Ok(());
        }
        all.insert(other);
    }
    if all.len() > EXPRESSIONS_MAX || all.iter().map(|one| one.len()).sum::<usize>() > TEXT_BYTES_MAX {
        return Err(format!("a group can have at most {EXPRESSIONS_MAX} different expressions, of {TEXT_BYTES_MAX} bytes together"));
    }
    let fits = |mut matcher: Matcher| topics.names().all(|name| matcher.is_match(name).is_some());
    // The others get a smaller share, and must still fit into it.
    let other_fits = |other: &&str| *other == expression || Matcher::new(other, all.len()).is_ok_and(fits);
    if fits(Matcher::new(expression, all.len())?) && all.iter().all(other_fits) { Ok(()) } else { Err(TOO_COMPLEX.to_owned()) }
}

fn expressions<'a>(subscriptions: impl Iterator<Item = &'a Subscription>) -> SortedSet<&'a str> {
    subscriptions.filter_map(|subscription| subscription.regex.as_deref()).collect()
}

/// Those of `names` that match one of a group's `count` expressions. A stored expression that this version cannot compile matches none; one that has
/// outgrown its share since it was validated matches none after the name at which it does.
fn matching<'a>(expression: &str, count: usize, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let Ok(mut matcher) = Matcher::new(expression, count) else { return Vec::new() };
    names.map_while(|name| matcher.is_match(name).map(|is_match| is_match.then_some(name))).flatten().collect()
}

/// Writes `\Q…\E` out, which is what Java's `Pattern.quote` makes of a name.
fn unquoted(expression: &str) -> String {
    let mut plain = String::new();
    let mut rest = expression;
    while let Some(at) = rest.find('\\') {
        let (before, escape) = rest.split_at(at);
        plain.push_str(before);
        if let Some(quoted) = escape.strip_prefix("\\Q") {
            let (text, after) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            plain.push_str(&regex_syntax::escape(text));
            rest = after;
        } else {
            // The next character belongs to it, be it another backslash.
            let end = escape.char_indices().nth(2).map_or(escape.len(), |(end, _)| end);
            plain.push_str(&escape[..end]);
            rest = &escape[end..];
        }
    }
    plain + rest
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
    let named = subscriptions.flat_map(|subscription| &subscription.topics).filter_map(|name| topics.get(name.as_str()).copied());
    named.chain(all.iter().flat_map(|expression| matching(expression, all.len(), topics.iter().copied()))).collect()
}

/// The topics that match each expression of some subscriptions.
pub(super) struct Matches<'a>(SortedMap<&'a str, Vec<&'a str>>);

impl<'a> Matches<'a> {
    pub(super) fn of(subscriptions: impl Iterator<Item = &'a Subscription>, topics: &'a dyn Topics) -> Self {
        let all = expressions(subscriptions);
        Self(all.iter().map(|expression| (*expression, matching(expression, all.len(), topics.names()))).collect())
    }

    /// What one member wants, whether it is there or not.
    pub(super) fn wanted(&self, subscription: &'a Subscription) -> SortedSet<&'a str> {
        let matching = subscription.regex.as_deref().and_then(|regex| self.0.get(regex)).into_iter().flatten().copied();
        subscription.topics.iter().map(String::as_str).chain(matching).collect()
    }
}

/// What any of them wants.
pub(super) fn wanted<'a>(subscriptions: impl Iterator<Item = &'a Subscription> + Clone, topics: &'a dyn Topics) -> SortedSet<&'a str> {
    let matches = Matches::of(subscriptions.clone(), topics);
    let named = subscriptions.flat_map(|subscription| &subscription.topics).map(String::as_str);
    named.chain(matches.0.into_values().flatten()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compile(expression: &str) -> Result<Matcher, String> {
        Matcher::new(expression, 1)
    }

    fn is_match(expression: &str, name: &str) -> bool {
        compile(expression).expect("it is one").is_match(name).expect("it is simple")
    }

    #[test]
    fn the_syntax_is_re2_without_unicode_classes() {
        for good in ["a{1000}", "(?i)a", "(?P<n>a)", "[[:alpha:]]+", r"\z", r"\bx\w\d", "[^ä]+"] {
            assert!(compile(good).is_ok(), "{good}");
        }
        for bad in ["*", "(?=a)", r"(a)\1", r"\p{Foo}", r"\p{L}+", r"\C", r"\Z", "((a{1000}){1000}){1000}"] {
            assert!(compile(bad).is_err(), "{bad}");
        }
        assert!(is_match("a|ab", "ab") && is_match("^a.*?$", "abc") && is_match("[^ä]+", "ab"));
    }

    #[test]
    fn a_long_list_of_names_fits_and_an_exponential_expression_does_not() {
        let names: Vec<String> = (0..300_u64).map(|n| format!("{:064b}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
        let all = || names.iter().map(String::as_str);
        assert_eq!(matching(&names.join("|"), 1, all()).len(), names.len());
        let mut matcher = Matcher::new(".*1.{20}", EXPRESSIONS_MAX).expect("it is one");
        assert!(all().any(|name| matcher.is_match(name).is_none()));
    }

    #[test]
    fn an_expression_is_of_the_whole_name() {
        assert!(is_match("ba.*", "bar") && !is_match("ba.*", "a.bar") && !is_match("ba", "bar"));
        assert!(is_match("a|b", "b") && !is_match("a|b", "ab"));
        assert!(is_match("(?i)ORDERS-[0-9]+", "orders-12"));
    }

    #[test]
    fn a_quoted_name_stands_for_itself() {
        assert!(is_match(r"\Qa.b\E.*", "a.b-c") && !is_match(r"\Qa.b\E.*", "axb-c"));
        assert!(is_match(r"x|\Qa.b", "a.b") && is_match(r"a\.b\Q\E", "a.b"));
        assert_eq!(unquoted(r"\\Qa\\E\d"), r"\\Qa\\E\d", "a backslash, and letters");
    }

    #[test]
    fn what_is_no_expression_is_told() {
        for bad in ["(", ")(", "a{2,1}", "[z-a]"] {
            assert!(compile(bad).is_err(), "{bad}");
        }
    }
}
