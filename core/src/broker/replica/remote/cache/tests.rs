use super::*;
use crate::broker::Effect;
use crate::broker::fixture::{Fixture, T0, batch};
use klamm_config::remote::{Owner, RemoteTopicId};
use klamm_log::remote::RemoteReply;
use klamm_log::remote::layout::SegmentName;
use klamm_log::remote::segment::SegmentBuilder;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::build;

const BLOCK_BYTES: u64 = 8192;
/// Both as with the default settings.
const SEGMENT_BLOCKS: i64 = 16;
const CACHE_BLOCKS: u64 = 56;

/// A manifest and its objects. Each block has one offset.
fn uploaded(dir: PartitionDir, count: u32) -> (Manifest, SortedMap<String, Bytes>) {
    let (mut segments, mut objects) = (Vec::new(), SortedMap::new());
    for number in 0..count {
        let base = i64::from(number) * SEGMENT_BLOCKS;
        let mut builder = SegmentBuilder::new(Offset(base), BLOCK_BYTES);
        for offset in base..base + SEGMENT_BLOCKS {
            builder.extend(&[build(*batch(offset, 0).header(), &[0; 8000])], &[]);
        }
        let name = SegmentName { number, ..SegmentName::new(1, 0, Timestamp(1)) };
        let (segment, pieces) = builder.finish(name, Timestamp(1)).unwrap();
        segments.push(segment);
        objects.insert(dir.segment(name), pieces.concat().into());
    }
    let mut manifest = Manifest::empty(Offset::ZERO);
    manifest.apply(manifest.update(Offset::ZERO, segments, Offset::ZERO));
    (manifest, objects)
}

#[test]
fn a_fast_client_gets_most_of_the_read_ahead_in_each_round_trip() {
    let dir = PartitionDir::new(RemoteTopicId { owner: Owner(1), number: 1, series: 1 }, T0.index);
    let (manifest, objects) = uploaded(dir, 60);
    let mut f = Fixture::loading();
    let mut cache = BlockCache {
        capacity: CACHE_BLOCKS * BLOCK_BYTES,
        block_bytes: BLOCK_BYTES,
        ..BlockCache::new(&RemoteConfig::new(&f.cx.config().fixed))
    };
    let (mut next, mut round_trips) = (Offset::ZERO, 0);
    while let Some(segment) = manifest.segments_from(next).next() {
        cache.request(&mut f.cx, (T0, dir), segment, next);
        if let Some(block) = cache.block(T0, next) {
            next = block.end;
            cache.on_read(&mut f.cx, (T0, dir), &manifest, next..manifest.end());
            assert!(cache.used <= cache.capacity);
            continue;
        }
        round_trips += 1;
        f.advance_ms(50);
        for effect in f.take(|effect| Some(effect.clone())) {
            let Effect::Remote { ticket, op: RemoteOp::GetRanges { key, ranges } } = effect else {
                continue;
            };
            let part =
                |range: Range<u64>| objects[&key].slice(range.start as usize..range.end as usize);
            let reply = RemoteReply::Ranges(ranges.into_iter().map(part).collect());
            cache.on_downloaded(&mut f.cx, ticket, Ok(reply), |_| Offset::ZERO);
        }
    }
    // 960 blocks, 40 at a time, after a slow start.
    assert!(round_trips <= 29, "{round_trips} round trips");
}
