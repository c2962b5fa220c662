//! The formats and names of a bucket's objects.

use super::layout::{self, PartitionDir, SegmentName};
use super::segment::{Index, SegmentBuilder};
use super::{
    Catalog, CatalogTopic, GroupOffset, LoadStep, Manifest, ManifestLoader, RemoteFault, RemoteOp,
    RemoteReply, RemoteSegment,
};
use crate::log::aborted::AbortedTxn;
use bytes::{Bytes, BytesMut};
use klamm_config::remote::{Origin, Owner, RemoteTopicId};
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

const TOPIC: RemoteTopicId = RemoteTopicId { owner: Owner(0xab), number: 7, series: 0xc };
const NAME: SegmentName = SegmentName { term: 1, number: 0 };

fn dir() -> PartitionDir {
    PartitionDir::new(TOPIC, PartitionIndex(2))
}

/// A folder of manifests.
#[derive(Clone, Default)]
struct Folder(BTreeMap<String, Vec<u8>>);

impl Folder {
    /// Returns the object's size.
    fn put(&mut self, op: RemoteOp) -> usize {
        let RemoteOp::Put { key, content, is_exclusive: true } = op else { panic!("{op:?}") };
        assert_eq!(self.0.insert(key.clone(), content.concat()), None, "{key} exists");
        self.0[&key].len()
    }

    fn names(&self) -> Vec<String> {
        self.0.keys().filter_map(|key| Some(key.rsplit_once('/')?.1.to_owned())).collect()
    }

    /// Deletes what a writer would.
    fn prune(&mut self, manifest: &Manifest) {
        layout::sequences(&self.names())
            .filter(|it| !manifest.needs(*it))
            .for_each(|it| drop(self.0.remove(&dir().manifest(it))));
    }

    fn load(&self) -> Result<Option<Manifest>, String> {
        let mut step =
            ManifestLoader::start(dir()).0.advance(Ok(RemoteReply::Names(self.names())))?;
        loop {
            step = match step {
                LoadStep::Done(manifest) => return Ok(manifest),
                LoadStep::Next(loader, op) => {
                    let RemoteOp::Get { key } = op else { panic!("{op:?}") };
                    loader.advance(
                        self.0
                            .get(&key)
                            .map(|it| RemoteReply::Content(it.clone().into()))
                            .ok_or(RemoteFault::NotFound),
                    )?
                }
            };
        }
    }
}

fn segment(base: Offset, offsets: i64, name: SegmentName) -> RemoteSegment {
    let (first_epoch, last_epoch, max_timestamp) =
        (LeaderEpoch(1), LeaderEpoch(2), Timestamp(base.0 * 10));
    RemoteSegment {
        base,
        end: base.plus(offsets),
        name,
        bytes: 100 + name.number,
        index_bytes: 36,
        max_timestamp,
        first_epoch,
        last_epoch,
    }
}

/// Commits `count` segments, one at a time. Also returns the bytes written.
fn appended(count: u32, offsets: i64) -> (Folder, Manifest, usize) {
    let (mut folder, mut manifest, mut written) =
        (Folder::default(), Manifest::empty(Offset::ZERO), 0);
    for number in 0..count {
        let update = manifest.update(
            Offset::ZERO,
            vec![segment(manifest.end(), offsets, SegmentName { number, ..NAME })],
            Offset::ZERO,
        );
        written += folder.put(update.put(dir()));
        manifest.apply(update);
        folder.prune(&manifest);
    }
    (folder, manifest, written)
}

/// Every shorter version, every version with one flipped bit, and a longer one.
fn damaged(content: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let flip = |bit: usize| {
        let mut copy = content.to_vec();
        copy[bit / 8] ^= 1 << (bit % 8);
        copy
    };
    (0..content.len())
        .map(|len| content[..len].to_vec())
        .chain((0..content.len() * 8).map(flip))
        .chain([[content, b"\0"].concat()])
}

/// Changes a sealed object, and gives it a matching checksum.
fn resealed(content: &[u8], change: impl FnOnce(&mut BytesMut)) -> Vec<u8> {
    let mut content = BytesMut::from(&content[..content.len() - 4]);
    change(&mut content);
    super::seal(content).into()
}

/// What a manifest should say.
#[derive(Debug, Default, PartialEq)]
struct Model {
    start: Offset,
    end: Offset,
    segments: Vec<RemoteSegment>,
}

impl Model {
    fn of(manifest: &Manifest) -> Self {
        assert_eq!(
            manifest.bytes(),
            manifest.segments().iter().map(|it| u64::from(it.bytes)).sum::<u64>()
        );
        Self {
            start: manifest.start(),
            end: manifest.end(),
            segments: manifest.segments().iter().copied().collect(),
        }
    }

    fn truncate(&mut self, end: Offset) {
        self.segments.retain(|it| it.base < end);
        self.segments.iter_mut().for_each(|it| it.end = it.end.min(end));
        (self.start, self.end) = (self.start.min(end), end);
    }

    /// Returns the segments below the start.
    fn update(&mut self, start: Offset, added: &[RemoteSegment]) -> Vec<SegmentName> {
        self.segments.extend(added);
        self.start = self.start.max(start);
        self.end = added.iter().map(|it| it.end).fold(self.end.max(start), Offset::max);
        self.segments.extract_if(.., |it| it.end <= self.start).map(|it| it.name).collect()
    }
}

#[test]
fn a_manifest_loads_as_it_was_committed() {
    let mut with_base = 0;
    for seed in 0..30 {
        let (mut rng, mut folder) = (ChaCha8Rng::seed_from_u64(seed), Folder::default());
        let (mut manifest, mut model, mut next_number) =
            (Manifest::empty(Offset::ZERO), Model::default(), 0);
        assert_eq!(folder.load(), Ok(None));
        for step in 0..200 {
            let (update, dropped) = if step == 0 || rng.random_ratio(1, 10) {
                if rng.random_ratio(1, 3) {
                    let end = model.end.plus(-rng.random_range(0..20)).max(Offset::ZERO);
                    manifest.truncate(end);
                    model.truncate(end);
                }
                next_number = 0;
                (manifest.claim(LeaderEpoch(step), Offset::ZERO), model.update(Offset::ZERO, &[]))
            } else {
                let mut added: Vec<RemoteSegment> = Vec::new();
                for _ in 0..rng.random_range(0..4) {
                    let base = added
                        .last()
                        .map_or(model.end, |last| last.end)
                        .plus(rng.random_ratio(1, 20).into());
                    added.push(segment(
                        base,
                        rng.random_range(1..6),
                        SegmentName { term: manifest.term(), number: next_number },
                    ));
                    next_number += 1;
                }
                let start = Offset(if rng.random_ratio(1, 15) {
                    rng.random_range(0..model.end.0 + 10)
                } else {
                    0
                });
                (manifest.update(start, added.clone(), Offset::ZERO), model.update(start, &added))
            };
            folder.put(update.put(dir()));
            assert_eq!(manifest.apply(update), dropped, "seed {seed}, step {step}");
            assert_eq!(Model::of(&manifest), model, "seed {seed}, step {step}");
            assert!(
                model.segments.iter().all(|it| manifest.lists(it.name))
                    && !dropped.iter().any(|it| manifest.lists(*it))
            );
            folder.prune(&manifest);
            with_base += folder.0.len() - 1;
            assert_eq!(folder.load(), Ok(Some(manifest.clone())), "seed {seed}, step {step}");
        }
    }
    assert!(with_base > 1000, "only {with_base} manifests had a base");
}

#[test]
fn the_average_manifest_is_far_smaller_than_the_list() {
    let (_, manifest, written) = appended(2500, 1);
    let complete = Folder::default().put(manifest.copy_to(dir()));
    assert!(written / 2500 < complete / 25, "{written} bytes in all, for a list of {complete}");
}

#[test]
fn a_copy_needs_no_base_and_its_next_term_is_higher() {
    let (folder, manifest, _) = appended(12, 3);
    assert_eq!(folder.0.len(), 2);
    let mut other = Folder::default();
    other.put(manifest.copy_to(dir()));
    let mut copy = other.load().unwrap().unwrap();
    assert_eq!(Model::of(&copy), Model::of(&manifest));
    copy.apply(copy.claim(LeaderEpoch(1000), Offset::ZERO));
    assert_eq!((copy.term(), copy.leader_epoch()), (14, LeaderEpoch(1000)));
}

#[test]
fn the_data_epoch_rises_only_with_the_end() {
    let mut manifest = Manifest::empty(Offset(5));
    manifest.apply(manifest.claim(LeaderEpoch(3), Offset::ZERO));
    manifest.apply(manifest.update(Offset::ZERO, vec![segment(Offset(5), 4, NAME)], Offset::ZERO));
    manifest.apply(manifest.claim(LeaderEpoch(8), Offset::ZERO));
    manifest.apply(manifest.update(Offset(7), Vec::new(), Offset::ZERO));
    assert_eq!((manifest.start(), manifest.data_epoch()), (Offset(7), LeaderEpoch(3)));
    manifest.apply(manifest.update(Offset(10), Vec::new(), Offset::ZERO));
    assert_eq!((manifest.end(), manifest.data_epoch()), (Offset(10), LeaderEpoch(8)));
}

#[test]
fn a_local_start_overrides_a_manifest_only_until_that_has_all_that_may_have_been_deleted() {
    let (mut folder, mut manifest) = (Folder::default(), Manifest::provisional(Offset::ZERO));
    let mut upload = |number| {
        let update = manifest.update(
            Offset::ZERO,
            vec![segment(manifest.end(), 50, SegmentName { number, ..NAME })],
            Offset(100),
        );
        folder.put(update.put(dir()));
        manifest.apply(update);
        folder.load().unwrap().unwrap()
    };
    let (mut provisional, settled) = (upload(0), upload(1));
    assert_eq!([50, 51].map(|local| provisional.start_with(Offset(local)).0), [0, 51]);
    assert_eq!(settled.start_with(Offset(150)), Offset::ZERO);

    let mut truncated = provisional.clone();
    truncated.truncate(Offset(20));
    assert_eq!(truncated.start_with(Offset(50)), Offset::ZERO);

    assert_eq!(provisional.apply(provisional.claim(LeaderEpoch(3), Offset(86))), [NAME]);
    assert_eq!([86, 90].map(|local| provisional.start_with(Offset(local)).0), [86, 90]);
}

#[test]
fn a_damaged_manifest_or_base_is_an_error() {
    let (folder, ..) = appended(10, 3);
    assert_eq!(folder.0.len(), 2);
    for (key, content) in &folder.0 {
        for content in damaged(content) {
            let mut folder = folder.clone();
            folder.0.insert(key.clone(), content);
            assert!(
                folder.load().is_err_and(|why| why.starts_with(&format!("cannot read {key}: ")))
            );
        }
    }
}

#[test]
fn a_manifest_with_a_valid_checksum_must_also_fit() {
    let (folder, ..) = appended(10, 3);
    let (base, head) = (dir().manifest(9), dir().manifest(10));
    let error = |key: &String, content: Option<Vec<u8>>| {
        let mut folder = folder.clone();
        folder.0.remove(key);
        folder.0.extend(content.map(|content| (key.clone(), content)));
        folder.load().unwrap_err()
    };
    assert!(error(&base, None).ends_with("the object does not exist"));
    assert!(
        error(&base, appended(9, 4).0.0.remove(&base))
            .ends_with("it is not the base that the newest manifest names")
    );
    assert!(
        error(&head, Some(folder.0[&base].clone())).ends_with("its fields contradict each other")
    );
    assert!(
        error(&head, Some(resealed(&folder.0[&head], |it| it[3] = b'2')))
            .ends_with("a newer release may have written it")
    );
    assert!(
        error(&head, Some(resealed(&folder.0[&head], |it| it.truncate(20))))
            .ends_with("it is incomplete")
    );
    assert!(
        error(&head, Some(resealed(&folder.0[&head], |it| it.truncate(60))))
            .ends_with("its fields contradict each other")
    );
}

/// Two records.
fn batch(base: i64, time: i64, value_bytes: usize) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    let payload =
        Payload { key: None, value: Some(vec![7; value_bytes].into()), headers: Vec::new() };
    (0..2).for_each(|_| builder.push(Timestamp(time), &payload));
    builder.finish(Identity::NONE).stamp(Offset(base), LeaderEpoch((base / 4) as i32))
}

fn aborted(first: i64, marker: i64) -> AbortedTxn {
    AbortedTxn {
        producer: ProducerId(first),
        first: Offset(first),
        last: Offset(marker),
        last_stable_offset: Offset::UNKNOWN,
    }
}

/// The offsets 10 to 20 in the blocks 10..14, 14..16 (one large batch) and 16..20. Returns the
/// entry, the batches and the index.
fn built() -> (RemoteSegment, Bytes, Bytes) {
    let batches = [
        batch(10, 5, 10),
        batch(12, 3, 10),
        batch(14, 9, 40_000),
        batch(16, 1, 10),
        batch(18, 2, 10),
    ];
    let mut builder = SegmentBuilder::new(Offset(10), 250);
    builder.extend(&batches[..2], &[aborted(4, 11), aborted(12, 15), aborted(17, 30)]);
    builder.extend(&batches[2..3], &[aborted(12, 15)]);
    builder.extend(&batches[3..], &[aborted(17, 30), aborted(20, 25)]);
    let (segment, pieces) = builder.finish(NAME, Timestamp(99)).expect("it has batches");
    let mut content = Bytes::from(pieces.concat());
    let index = content.split_off(segment.bytes as usize);
    assert_eq!(
        content,
        batches.iter().flat_map(Batch::pieces).cloned().collect::<Vec<_>>().concat()
    );
    (segment, content, index)
}

#[test]
fn an_index_locates_blocks_and_their_aborted_transactions() {
    let (segment, content, index) = built();
    assert_eq!(
        (segment.base, segment.end, segment.max_timestamp),
        (Offset(10), Offset(20), Timestamp(9))
    );
    assert_eq!(
        (segment.first_epoch, segment.last_epoch, segment.index_bytes as usize),
        (LeaderEpoch(2), LeaderEpoch(4), index.len())
    );
    let index = Index::decode(&segment, &index).unwrap();
    let blocks: Vec<_> = index
        .blocks
        .iter()
        .map(|it| (it.offsets.start.0..it.offsets.end.0, it.max_timestamp.0, index.aborted_in(it)))
        .collect();
    let expected = [
        (10..14, 5, vec![aborted(4, 11), aborted(12, 15)]),
        (14..16, 9, vec![aborted(12, 15)]),
        (16..20, 2, vec![aborted(17, 30)]),
    ];
    assert_eq!(blocks, expected);
    assert_eq!(
        [0, 13, 14, 19, 20].map(|offset| index.blocks_from(Offset(offset)).len()),
        [3, 3, 2, 1, 0]
    );
    for block in &index.blocks {
        let bytes = content.slice(block.bytes.start as usize..block.bytes.end as usize);
        assert!(block.matches(&bytes));
        assert_eq!(Batch::first(&bytes).unwrap().header().base_offset, block.offsets.start);
    }
}

#[test]
fn a_damaged_index_or_block_is_detected() {
    let (segment, content, index) = built();
    assert!(damaged(&index).all(|index| Index::decode(&segment, &index).is_err()));
    assert!(
        Index::decode(&segment, &resealed(&index, |it| it[4] = 0xff)).is_err(),
        "more blocks than bytes"
    );
    assert!(Index::decode(&RemoteSegment { bytes: segment.bytes + 1, ..segment }, &index).is_err());
    assert!(Index::decode(&RemoteSegment { base: Offset(14), ..segment }, &index).is_err());
    assert!(Index::decode(&RemoteSegment { end: Offset(21), ..segment }, &index).is_err());
    let truncated = Index::decode(&RemoteSegment { end: Offset(14), ..segment }, &index)
        .expect("a manifest may end within a segment");
    let block = &truncated.blocks[0];
    assert!(damaged(&content[..block.len() as usize]).all(|bytes| !block.matches(&bytes)));
}

#[test]
fn a_segment_describes_itself_unless_it_is_damaged() {
    let mut builder = SegmentBuilder::new(Offset(7), 250);
    builder.extend(&[batch(10, 5, 10), batch(12, 3, 200)], &[aborted(4, 11)]);
    let (segment, pieces) = builder.finish(NAME, Timestamp(99)).unwrap();
    let (content, inspect) = (pieces.concat(), |content: Vec<u8>| {
        super::Inspection::of(NAME, &content.into()).map(|it| it.segment)
    });
    assert_eq!(inspect(content.clone()), Ok(segment));
    assert!(damaged(&content).all(|content| inspect(content).is_err()));

    let (batches, index) = content.split_at(segment.bytes as usize);
    let of_format_8 = [batches, &resealed(index, |it| it.truncate(it.len() - 8))].concat();
    assert_eq!(
        inspect(of_format_8),
        Ok(RemoteSegment { base: Offset(10), index_bytes: segment.index_bytes - 8, ..segment })
    );
}

#[test]
fn a_segment_needs_a_batch_but_no_timestamp() {
    let mut builder = SegmentBuilder::new(Offset::ZERO, 250);
    assert_eq!(builder.clone().finish(NAME, Timestamp(99)), None);
    builder.extend(&[batch(0, Timestamp::NONE.0, 1)], &[]);
    assert_eq!(builder.finish(NAME, Timestamp(99)).unwrap().0.max_timestamp, Timestamp(99));
}

#[test]
fn a_catalog_is_read_back_unless_it_is_damaged() {
    let configs = [("retention.ms".to_owned(), "1\n\"é".to_owned())].into();
    let tiered = CatalogTopic {
        name: "a".to_owned(),
        partitions: 3,
        replication_factor: 2,
        remote: Some(TOPIC),
        configs,
    };
    let topics =
        vec![tiered.clone(), CatalogTopic { name: "b".to_owned(), remote: None, ..tiered.clone() }];
    let catalog = Catalog {
        cluster: "c".to_owned(),
        time: Timestamp(5),
        restored_from: Some(TOPIC.owner),
        defaults: tiered.configs,
        topics,
    };
    let content = catalog.encode();
    assert_eq!(Catalog::decode(&content), Ok(catalog));
    assert!(damaged(&content).all(|content| Catalog::decode(&content).is_err()));
    assert!(GroupOffset::decode_all(&content).is_err());
}

#[test]
fn group_offsets_are_read_back_unless_they_are_damaged() {
    let (group, metadata) = ("g\n/".to_owned(), "\0".to_owned());
    let offsets = vec![GroupOffset {
        group,
        topic: TOPIC,
        partition: PartitionIndex(1),
        offset: Offset(i64::MAX),
        metadata,
    }];
    let shared = vec![super::SharedTopic { group: "workers".to_owned(), topic: "jobs".to_owned() }];
    let content = GroupOffset::encode_all(offsets.iter().cloned(), &shared);
    assert_eq!(super::SharedTopic::decode_all(&content), Ok(shared));
    assert_eq!(GroupOffset::decode_all(&content), Ok(offsets));
    assert!(damaged(&content).all(|content| GroupOffset::decode_all(&content).is_err()));
}

#[test]
fn a_document_of_a_later_version_is_refused() {
    let read = |line: &str| {
        GroupOffset::decode_all(
            format!("{line}\n{{\"crc32c\":{}}}\n", crc32c::crc32c(line.as_bytes())).as_bytes(),
        )
    };
    assert_eq!(read(r#"{"version":1,"offsets":[],"added":0}"#), Ok(Vec::new()));
    assert!(
        read(r#"{"version":2,"offsets":[]}"#)
            .unwrap_err()
            .ends_with("a newer release may have written it")
    );
}

#[test]
fn keys_follow_the_layout() {
    assert_eq!(layout::catalog_dir(TOPIC.owner), "00000000000000ab/catalog");
    assert_eq!(layout::groups_dir(TOPIC.owner), "00000000000000ab/groups");
    assert_eq!(
        dir().manifest(31),
        "00000000000000ab/topics/7-0000000c/2/manifests/00000000000000000031"
    );
    assert_eq!(
        dir().segment(NAME),
        "00000000000000ab/topics/7-0000000c/2/segments/00000000000000000001-0000000000"
    );
}

#[test]
fn a_name_has_one_spelling() {
    for name in [NAME, SegmentName { term: u64::MAX, number: u32::MAX }] {
        assert_eq!(SegmentName::parse(&name.to_string()), Some(name));
    }
    assert_eq!(
        ["", "1-0", "00000000000000000001-0000000000#1", "+0000000000000000001-0000000000"]
            .map(SegmentName::parse),
        [None; 4]
    );
    assert_eq!(["ab", "00000000000000AB", "klamm-bucket"].map(Owner::parse), [None; 3]);
    assert_eq!(RemoteTopicId::parse(&TOPIC.to_string()), Some(TOPIC));
    assert_eq!(
        ["00000000000000ab/topics/07-0000000c", "00000000000000ab/topics/7-0000000c/.."]
            .map(RemoteTopicId::parse),
        [None; 2]
    );
    let restored =
        |epoch| Origin::Restored { source: TOPIC, partitions: 3, leader_epoch: LeaderEpoch(epoch) };
    for origin in [Origin::Created, Origin::Altered { bucket: 0xab }, restored(1000)] {
        assert_eq!(Origin::parse(&origin.to_string()), Some(origin));
    }
    assert_eq!([-1, i32::MAX].map(|epoch| Origin::parse(&restored(epoch).to_string())), [None; 2]);
}

#[test]
fn a_listing_may_have_other_names() {
    let names = [
        "00000000000000000010",
        "notes.txt",
        "00000000000000000009",
        "99",
        "00000000000000000011#1",
    ]
    .map(str::to_owned);
    assert_eq!(Vec::from_iter(layout::newest(&names)), [&names[0]]);
    assert_eq!(Vec::from_iter(layout::sequences(&names)), [10, 9]);
    let groups = [
        "0000000002-00000000000000000005",
        "0000000002-00000000000000000005-2",
        "0000000001-00000000000000000900",
    ]
    .map(str::to_owned);
    assert_eq!(
        Vec::from_iter(layout::newest(&groups)),
        [&groups[0], &groups[1]],
        "the leader epoch counts before the offset"
    );
}
