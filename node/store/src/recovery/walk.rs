//! Scans one segment file batch by batch, to find its valid length and rebuild its indexes.

use super::replay::Replay;
use crate::segment::cursor::Cursor;
use crate::segment::index::Tail;
use crate::segment::layout::Entries;
use crate::segment::window::Unreadable;
use klamm_log::log::segments::Segment;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::BatchHeader;

/// A walk through one segment.
pub(crate) struct Walk {
    /// What it has seen of the segment.
    pub(crate) segment: Segment,
    /// The indexes of that.
    pub(crate) tail: Tail,
    /// The gaps that it has passed.
    pub(crate) layout: Entries,
    /// The offset behind the last batch.
    pub(crate) next: Offset,
    /// Why the walk ended before the file did.
    pub(crate) stopped: Option<Stop>,
}

impl Walk {
    /// At the start of the segment at `base`.
    pub(crate) fn empty(base: Offset) -> Self {
        Self {
            segment: Segment::empty(base),
            tail: Tail::new(base),
            layout: Entries::default(),
            next: base,
            stopped: None,
        }
    }
}

/// Why a walk ended early.
pub(crate) struct Stop {
    /// The disk could not read, or the previous batch is corrupt and may end elsewhere. Nothing is
    /// known of such a tail, so it is never cut.
    pub(crate) unreadable: bool,
    /// The end of the walk, or the first gap that the layout file does not record. A misdirected
    /// read looks like such a gap and an early end.
    pub(crate) verified: Offset,
    /// What is wrong, and where.
    pub(crate) why: String,
}

/// What a walk does, and what it takes for whole.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Bytes between two index entries.
    pub(crate) interval: u64,
    /// Whether checksums are compared.
    pub(crate) check: bool,
}

/// Continues a walk to the end of the segment, taking each batch into its indexes. The cursor is
/// where the walk has got to.
pub(crate) async fn walk(
    mut walk: Walk,
    cursor: &mut Cursor,
    rules: Rules,
    mut replay: Option<&mut Replay>,
) -> Walk {
    let mut unrecorded_gap = None;
    loop {
        let (base, position) = (walk.segment.base, walk.segment.bytes);
        match step(cursor, rules, replay.as_deref_mut()).await {
            Ok(Some(header)) => {
                if header.base_offset > walk.next
                    && unrecorded_gap.is_none()
                    && !matches!(cursor.recorded(position).await, Ok(Some(_)))
                {
                    unrecorded_gap = Some(walk.next);
                }
                walk.layout.note_batch(base, position, walk.next, header.base_offset);
                walk.tail.note(&mut walk.segment, &header, position, rules.interval);
                walk.next = header.next_offset();
            }
            Ok(None) => return walk,
            Err(why) => {
                let unreadable =
                    matches!(why, Unreadable::Io(_)) || cursor.check_previous().await.is_err();
                let verified = unrecorded_gap.unwrap_or(walk.next);
                let stop = Stop {
                    unreadable,
                    verified,
                    why: format!("byte {position} of segment {base}: {why}"),
                };
                return Walk { stopped: Some(stop), ..walk };
            }
        }
    }
}

async fn step(
    cursor: &mut Cursor,
    rules: Rules,
    replay: Option<&mut Replay>,
) -> Result<Option<BatchHeader>, Unreadable> {
    let (position, Some(header)) = (cursor.position(), cursor.peek().await?) else {
        return Ok(None);
    };
    if rules.check {
        cursor.skip_checked().await?;
    } else {
        cursor.skip(&header);
    }
    if let Some(replay) = replay {
        replay.visit(cursor.window(), position, &header).await?;
    }
    Ok(Some(header))
}
