//! The flags and tapes of all releases still work. See `docs/reference/compatibility.md`.

#[path = "../../../node/tests/it/compat/flags.rs"]
mod flags;
#[path = "../../../jepsen/tests/it/compat/json.rs"]
mod json;

use klamm_sim::run::tape::Tape;

const TAPES: [&str; 3] = [
    include_str!("../fixtures/0.1.0/tapes/torn-tail-kept.json"),
    include_str!("../fixtures/0.1.0/tapes/trunc-to-hw.json"),
    include_str!("../fixtures/ad398ea/tape.json"),
];

#[test]
fn released_flags_are_accepted() {
    flags::assert_accepted(
        env!("CARGO_BIN_EXE_klamm-sim"),
        include_str!("../fixtures/0.1.0/flags-klamm-sim.txt"),
    );
    flags::assert_accepted(
        env!("CARGO_BIN_EXE_klamm-sim"),
        include_str!("../fixtures/ad398ea/flags-klamm-sim.txt"),
    );
}

#[test]
fn released_tapes_are_read_whole() {
    for text in TAPES {
        let decoded = serde_json::to_value(Tape::decode(text).expect("a tape")).expect("JSON");
        json::assert_contains(&decoded, &serde_json::from_str(text).expect("JSON"), "tape");
    }
}
