//! Which segments a compaction joins.

use klamm_log::log::segments::Segment;
use klamm_protocol::id::Offset;

/// Segments that become one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) segments: Vec<Segment>,
    /// Where the last one ends.
    pub(super) end: Offset,
}

impl Group {
    pub(super) fn base(&self) -> Offset {
        self.segments[0].base
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    pub(super) fn bases(&self) -> Vec<Offset> {
        self.segments.iter().map(|segment| segment.base).collect()
    }
}

/// Joins neighbours as long as they fit into one segment, by bytes and by offsets.
pub(super) fn groups(
    segments: impl IntoIterator<Item = (Segment, Offset)>,
    segment_bytes: u64,
) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (segment, end) in segments {
        let joins = |group: &&mut Group| {
            group.bytes() + segment.bytes <= segment_bytes
                && end.since(group.base()) <= i64::from(i32::MAX)
        };
        match groups.last_mut().filter(joins) {
            Some(group) => {
                group.segments.push(segment);
                group.end = end;
            }
            None => groups.push(Group { segments: vec![segment], end }),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_joined_as_far_as_they_fit() {
        let segment = |base: i64, bytes: u64| Segment { bytes, ..Segment::empty(Offset(base)) };
        let far = i64::from(i32::MAX);
        let segments = [
            (segment(0, 40), Offset(10)),
            (segment(10, 0), Offset(20)),
            (segment(20, 60), Offset(30)),
            (segment(30, 1), Offset(40)),
            (segment(40, 500), Offset(50)),
            (segment(50, 1), Offset(60)),
            (segment(60, 1), Offset(51 + far)),
        ];
        let bases: Vec<Vec<i64>> = groups(segments, 100)
            .iter()
            .map(|group| group.bases().iter().map(|base| base.0).collect())
            .collect();
        assert_eq!(bases, [vec![0, 10, 20], vec![30], vec![40], vec![50], vec![60]]);
    }
}
