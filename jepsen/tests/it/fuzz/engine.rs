//! Mutates valid inputs at random and hands them to a target, which must not panic.

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// Accepted inputs that are kept to be mutated further, and their largest size.
const KEPT_MAX: usize = 256;
const INPUT_BYTES_MAX: usize = 64 << 10;

/// Numbers and tokens at which parsers decide something.
#[rustfmt::skip]
const TOKENS: &[&[u8]] = &[
    &[0], &[1], &[0x7f], &[0x80], &[0xff], &[0x7f, 0xff], &[0xff; 2], &[0; 4], &[0xff; 4], &[0x7f, 0xff, 0xff, 0xff], &[0x80, 0, 0, 0],
    &[0xff, 0xff, 0xff, 0xff, 0x0f], &[0xfe, 0xff, 0xff, 0xff, 0x0f], &[0xff; 8], &[0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    &[0x80, 0, 0, 0, 0, 0, 0, 0], &[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
    b"-1", b"2147483647", b"9223372036854775807", b"-9223372036854775808", b"18446744073709551615", b"1e999", b"\n", b"\r", b"\\", b"\\u",
    b"\\ud800", b"\"", b"[", b"{", b"(", b"#", b"#_", b"#{", b"^", b"nil", b"null", b" ", "é".as_bytes(), "\u{feff}".as_bytes(),
];

fn variable(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a whole number")))
}

/// Runs `target` on `rounds` mutations of `samples`, or for `KLAMM_FUZZ_SECONDS`; `KLAMM_FUZZ_SEED`
/// selects the mutations.
///
/// The target says whether its parser accepted the input, which it must do for every sample.
#[expect(clippy::disallowed_methods, reason = "the clock only ends a long run")]
pub(super) fn fuzz(
    name: &str,
    rounds: u64,
    samples: Vec<Vec<u8>>,
    mut target: impl FnMut(&[u8]) -> bool,
) {
    let seed = variable("KLAMM_FUZZ_SEED").unwrap_or(0);
    let until =
        variable("KLAMM_FUZZ_SECONDS").map(|seconds| Instant::now() + Duration::from_secs(seconds));
    samples
        .iter()
        .enumerate()
        .for_each(|(at, sample)| assert!(target(sample), "{name}: sample {at} is refused"));
    let (mut rng, mut kept) = (ChaCha8Rng::seed_from_u64(seed), Vec::new());
    let (mut round, mut accepted) = (0, 0);
    while until.map_or(round < rounds, |until| Instant::now() < until) {
        let pool = if kept.is_empty() || rng.random() { &samples } else { &kept };
        let mut input = pool[rng.random_range(0..pool.len())].clone();
        for _ in 0..1 << rng.random_range(0..3) {
            let other = &samples[rng.random_range(0..samples.len())];
            mutate(&mut input, other, &mut rng);
        }
        let Ok(is_accepted) = catch_unwind(AssertUnwindSafe(|| target(&input))) else {
            let path = format!("{}/fuzz-{name}-{seed}-{round}", env!("CARGO_TARGET_TMPDIR"));
            std::fs::write(&path, &input).expect("the target directory is writable");
            panic!(
                "{name}: round {round} of KLAMM_FUZZ_SEED={seed} panicked; its input is in {path}"
            );
        };
        if is_accepted {
            accepted += 1;
            if kept.len() == KEPT_MAX {
                kept.swap_remove(rng.random_range(0..KEPT_MAX));
            }
            kept.push(input);
        }
        round += 1;
    }
    println!("{name}: {round} inputs, {accepted} accepted");
    assert!(accepted > 0, "{name}: no mutation got through the parser");
}

fn mutate(input: &mut Vec<u8>, other: &[u8], rng: &mut ChaCha8Rng) {
    let at = rng.random_range(0..=input.len());
    let end = input.len().min(at + rng.random_range(1..=16));
    let token = TOKENS[rng.random_range(0..TOKENS.len())];
    let from = rng.random_range(0..=other.len());
    // Most mutations keep the length, so that the lengths within binary formats stay right.
    let (range, new) = match rng.random_range(0..16) {
        0..3 if at < end => (at..at + 1, vec![input[at] ^ 1 << rng.random_range(0..8)]),
        3..5 if at < end => {
            (at..at + 1, vec![input[at].wrapping_add_signed(rng.random_range(-4..=4))])
        }
        0..10 => (at..input.len().min(at + token.len()), token.to_vec()),
        10 => (at..at, token.to_vec()),
        11 => (at..end, Vec::new()),
        12 => (at..input.len(), Vec::new()),
        13 => (at..end, other[from..other.len().min(from + 64)].to_vec()),
        14 => (at..end, input[at..end].repeat(2)),
        _ => (at..at, token.repeat(1 << rng.random_range(1..14))),
    };
    input.splice(range, new);
    input.truncate(INPUT_BYTES_MAX);
}
