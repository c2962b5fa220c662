//! The regular expressions that clients send: for topics, transactional ids and client metrics
//! subscriptions.
//!
//! The syntax is that of RE2, without Unicode classes. A lazy DFA of bounded size matches them, so
//! a name takes one step per character.

mod re2;

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Anchored, Input};
use regex_syntax::hir::{Hir, Look};

/// Bytes of DFA states that a set of expressions shares equally. Building states is all the work
/// that is not linear in the names.
const STATE_BYTES: usize = 4 << 20;
/// No expression gets a smaller share than one of this many.
pub const SHARES_MAX: usize = 64;
/// The reason why an expression that exceeds its share of memory is rejected.
pub const TOO_COMPLEX: &str =
    "it is too complex, alone or together with the other expressions of the group";

/// A compiled expression for whole names.
#[derive(Clone, Debug)]
pub struct Matcher {
    dfa: DFA,
    cache: Cache,
}

impl Matcher {
    /// Compiles one of `count` expressions that share their memory.
    pub fn new(expression: &str, count: usize) -> Result<Self, String> {
        // A full cache ends the search instead of being cleared.
        Self::compile(expression, STATE_BYTES / count.clamp(1, SHARES_MAX), Some(0))
    }

    /// Compiles an expression that is kept, and matched against few and short texts. It never runs
    /// out of states.
    pub fn reusable(expression: &str) -> Result<Self, String> {
        Self::compile(expression, STATE_BYTES / SHARES_MAX, None)
            .map_err(|why| why.replace(TOO_COMPLEX, "it is too complex"))
    }

    fn compile(
        expression: &str,
        share: usize,
        cache_clears: Option<usize>,
    ) -> Result<Self, String> {
        let ascii = re2::translate(expression)?;
        let parsed =
            regex_syntax::ParserBuilder::new().unicode(false).utf8(false).build().parse(&ascii);
        // The last line has the reason; those before it repeat the expression.
        let hir = parsed.map_err(|bad| {
            bad.to_string()
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ")
                .to_owned()
        })?;
        let config = thompson::Config::new()
            .utf8(false)
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(share));
        let nfa = thompson::Compiler::new()
            .configure(config)
            .build_from_hir(&Hir::concat(vec![hir, Hir::look(Look::End)]));
        let config = DFA::config().cache_capacity(share).minimum_cache_clear_count(cache_clears);
        let dfa = nfa
            .ok()
            .and_then(|nfa| DFA::builder().configure(config).build_from_nfa(nfa).ok())
            .ok_or(TOO_COMPLEX)?;
        Ok(Self { cache: dfa.create_cache(), dfa })
    }

    /// `None` if the expression needs more states than its share.
    pub fn is_match(&mut self, name: &str) -> Option<bool> {
        self.dfa
            .try_search_fwd(&mut self.cache, &Input::new(name).anchored(Anchored::Yes))
            .ok()
            .map(|found| found.is_some())
    }

    /// Like `is_match`, for any text. All characters beyond ASCII count as the same one.
    pub fn is_text_match(&mut self, text: &str) -> Option<bool> {
        self.is_match(&text.replace(|c: char| !c.is_ascii(), "\x7f"))
    }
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
        for bad in
            ["*", "(?=a)", r"(a)\1", r"\p{Foo}", r"\p{L}+", r"\C", r"\Z", "((a{1000}){1000}){1000}"]
        {
            assert!(compile(bad).is_err(), "{bad}");
        }
        assert!(is_match("a|ab", "ab") && is_match("^a.*?$", "abc") && is_match("[^ä]+", "ab"));
    }

    #[test]
    fn what_only_re2_accepts_has_its_meaning() {
        for (expression, matched, other) in [
            (r"orders[\w-.]*", "orders-a.b", "orders/"),
            ("orders[^[]*", "orders-1", "orders["),
            ("orders-{env}", "orders-{env}", "orders-env"),
            (r"orders-\d{,3}", "orders-1{,3}", "orders-1"),
            ("a{01}", "a{01}", "a"),
            ("a{ 2}", "a{ 2}", "aa"),
            ("a{2,}?b{1,2}", "aaabb", "abb"),
            ("[a&&b]", "&", "c"),
            ("[a~~a]", "a", "b"),
            ("[]a-]", "]", "b"),
            ("[+--]", ",", "."),
            ("[[:^alpha:]]", "1", "a"),
            (r"\<a\>\_", "<a>_", "a_"),
            (r"\101\x42\x{43}\0", "ABC\0", "ABC"),
            ("(?P<1st>a)(?i:b)", "aB", "AB"),
        ] {
            assert!(is_match(expression, matched) && !is_match(expression, other), "{expression}");
        }
    }

    #[test]
    fn what_re2_refuses_is_refused() {
        for (expression, why) in [
            ("orders.*+", "invalid nested repetition operator"),
            ("a{2}{3}", "invalid nested repetition operator"),
            ("a*??", "invalid nested repetition operator"),
            ("a{1001}", "a repetition count exceeds 1000"),
            ("orders[_--].*", "invalid character class range"),
            ("[[:nope:]]", "unknown character class name"),
            ("[a", "unclosed character class"),
            (r"[a-\d]", "invalid escape sequence"),
            (r"[\b]", "invalid escape sequence"),
            (r"\u0041", "invalid escape sequence"),
            (r"\x4", "invalid escape sequence"),
            ("(?x)a", "unsupported group syntax or flag"),
            ("(?<=a)b", "invalid or repeated group name"),
            ("(?P<n>a)(?P<n>b)", "invalid or repeated group name"),
        ] {
            assert_eq!(compile(expression).err().as_deref(), Some(why), "{expression}");
        }
    }

    #[test]
    fn an_expression_must_match_the_whole_name() {
        assert!(is_match("ba.*", "bar") && !is_match("ba.*", "a.bar") && !is_match("ba", "bar"));
        assert!(is_match("a|b", "b") && !is_match("a|b", "ab"));
        assert!(is_match("(?i)ORDERS-[0-9]+", "orders-12"));
    }

    #[test]
    fn a_reusable_expression_keeps_matching_when_its_cache_is_full() {
        let names = (0..300_u64)
            .map(|n| format!("{:064b}1{:020}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15), 0));
        let mut matcher = Matcher::reusable(".*1.{20}").expect("it is one");
        assert!(names.into_iter().all(|name| matcher.is_match(&name) == Some(true)));
    }

    #[test]
    fn a_quoted_name_is_matched_literally() {
        assert!(is_match(r"\Qa.b\E.*", "a.b-c") && !is_match(r"\Qa.b\E.*", "axb-c"));
        assert!(is_match(r"x|\Qa.b", "a.b") && is_match(r"a\.b\Q\E", "a.b"));
        assert!(is_match(r"\\Qa\\E\d", r"\Qa\E1"), "a backslash, and letters");
    }

    #[test]
    fn an_invalid_expression_is_reported() {
        for bad in ["(", ")(", "a{2,1}", "[z-a]"] {
            assert!(compile(bad).is_err(), "{bad}");
        }
    }
}
