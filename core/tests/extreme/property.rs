//! Whatever a request contains, the broker survives it and allocates a bounded amount for it.

use crate::bench::{Bench, CLIENT, NODE};
use crate::generate::Generator;
use crate::groups::commit;
use crate::node::{MIB, create, init_transactions, ready};
use bytes::Bytes;
use klamm_core::broker::io::{Input, batches_of};
use klamm_core::id::{ConnId, ListenerId, ProducerId};
use klamm_core::security::{ALLOW_EVERYONE, AUTHORIZER, STANDARD_AUTHORIZER};
use klamm_core::wire::extension::ExtensionKey;
use klamm_core::wire::{ApiKey, decode_request, encode_response};

/// Requests per API and seed.
const ROUNDS: usize = 4;
/// Held at once for a request of at most a megabyte. The decoder allows 16 MiB of repeated names, which are in the response and in its frame.
const PEAK_MAX: u64 = 64 * MIB;
/// Allocated in all, which stands in for time.
const TOTAL_MAX: u64 = 192 * MIB;

/// Sends a frame to both listeners, each by a new connection; one that does not serve its API closes it. Returns how many responses came.
fn serve(bench: &mut Bench, frame: &Bytes, conns: &mut impl Iterator<Item = ConnId>) -> usize {
    let mut responses = 0;
    for (listener, conn) in [ListenerId(0), ListenerId(1)].into_iter().zip(conns) {
        let Ok((header, body)) = decode_request(frame.clone()) else { return 0 };
        let version = header.version;
        bench.input(Input::Opened { conn, listener, peer: ([127, 0, 0, 1], 5).into() });
        bench.input(Input::Request { conn, header, batches: batches_of(&body), body });
        bench.settle();
        for (_, correlation, response) in bench.replies.drain(..).filter(|(to, ..)| *to == conn) {
            responses += usize::from(!encode_response(correlation, version, &response).is_empty());
        }
        bench.input(Input::Closed { conn });
    }
    responses
}

/// With an odd seed, requests are authorized too.
fn run(seed: u64) {
    let authorizer = (AUTHORIZER, if seed % 2 == 1 { STANDARD_AUTHORIZER } else { "" });
    let (mut bench, topic) = ready(&[("auto.create.topics.enable", "false"), authorizer, (ALLOW_EVERYONE, "true")]);
    (0..100).for_each(|_| assert!(bench.produce("t", 0, 1).is_none()));
    commit(&mut bench, "offsets", 0..8, &"m".repeat(4096));
    assert_eq!(init_transactions(&mut bench, "txn"), Ok(ProducerId(0)));
    let mut generator = Generator::new(seed, topic);
    let mut conns = (CLIENT.0.max(NODE.0) + 1..).map(ConnId);
    let mut responses = 0;
    let mut round = || {
        let mut frames: Vec<_> = ExtensionKey::ALL.iter().map(|key| (key.name(), generator.extension_frame(*key))).collect();
        frames.extend(ApiKey::ALL.iter().map(|api| (api.name(), generator.frame(*api))));
        frames
    };
    for (api, frame) in (0..ROUNDS).flat_map(|_| round()) {
        let counted = allocation_counter::measure(|| responses += serve(&mut bench, &frame, &mut conns));
        let (peak, total) = (counted.bytes_max, counted.bytes_total);
        assert!(peak <= PEAK_MAX && total <= TOTAL_MAX, "seed {seed}: {api} of {} bytes held {peak} and allocated {total}", frame.len());
        assert_eq!(bench.halted(), None, "seed {seed}: {api}");
    }
    assert!(responses > ROUNDS * ApiKey::ALL.len() / 2, "seed {seed}: only {responses} requests reached a handler");
    assert!(create(&mut bench, "after", 1).is_ok() && bench.produce("t", 0, 1).is_none(), "seed {seed}: {:?}", bench.notes);
}

/// `KLAMM_EXTREME_SEEDS` says how many seeds are run.
#[test]
fn extreme_requests_of_every_api_allocate_a_bounded_amount() {
    let seeds = std::env::var("KLAMM_EXTREME_SEEDS").map_or(3, |seeds| seeds.parse().expect("KLAMM_EXTREME_SEEDS is a number"));
    (0..seeds).for_each(run);
}
