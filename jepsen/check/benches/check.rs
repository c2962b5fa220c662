//! How much processor time it takes to write, read and check a history: `cargo bench -p
//! klamm-checker [-- operations]`. Figures to record, not a test.

#[path = "../tests/it/model.rs"]
mod model;

use klamm_checker::check::{Options as Allowed, check};
use klamm_checker::edn::{EdnOps, write_edn_line};
use klamm_checker::history::{JsonLines, write_json_line};
use klamm_checker::workload::Options;
use procfs_core::FromRead as _;
use procfs_core::process::Schedstat;

fn main() {
    // cargo passes `--bench`; a bare number is ours.
    let ops = std::env::args().skip(1).find_map(|word| word.parse().ok()).unwrap_or(1_000_000);
    let options = Options { threads: 10, crash_one_in: 2000, ..Options::default() };
    let history = timed("make", || model::history(options.clone(), ops, 1));
    let mut text = Vec::new();
    timed("write JSON lines", || {
        history
            .ops()
            .iter()
            .for_each(|op| write_json_line(op, &mut text).expect("a vector takes all"))
    });
    println!("  {} entries, {} MB", history.ops().len(), text.len() >> 20);
    let read = timed("read JSON lines", || {
        JsonLines::new(text.as_slice()).filter(|op| op.is_ok()).count()
    });
    assert_eq!(read, history.ops().len());
    let mut text = Vec::new();
    timed("write EDN", || {
        history
            .ops()
            .iter()
            .for_each(|op| write_edn_line(op, &mut text).expect("a vector takes all"))
    });
    let text = String::from_utf8(text).expect("EDN is text");
    let read = timed("read EDN", || EdnOps::new(&text).filter(|op| op.is_ok()).count());
    assert_eq!(read, history.ops().len());
    let report = timed("check", || check(&history, &Allowed::default()));
    println!("{report}");
    let report = timed("check with write dependencies", || {
        check(&history, &Allowed { ww_deps: true, ..Allowed::default() })
    });
    println!("{}", report.verdict);
}

fn timed<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let began = processor_seconds();
    let result = work();
    println!("{what}: {:.2} s", processor_seconds() - began);
    result
}

/// What this thread has had of a processor: others may be busy meanwhile.
fn processor_seconds() -> f64 {
    let times = Schedstat::from_file("/proc/thread-self/schedstat").expect("Linux");
    times.sum_exec_runtime as f64 / 1e9
}
