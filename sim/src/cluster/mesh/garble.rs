//! Flips a bit in data that a node has fetched, as a switch or the memory of either end can. TCP's
//! checksum misses one such packet in 65,536.

use super::Mesh;
use klamm_protocol::Response;
use klamm_protocol::wire::Records;
use klamm_protocol::wire::batch::CRC_FROM;

/// The positions of a batch's length and leader epoch.
const LENGTH_AT: usize = 8;
const EPOCH_AT: usize = 12;

/// Pending corruption of the responses to a node.
#[derive(Clone, Copy, Debug)]
pub struct Garble {
    /// How many more non-empty responses to corrupt.
    pub answers: u32,
    /// Corrupt only snapshot chunks, not batches.
    pub of_snapshots: bool,
    /// A random number that selects the bit.
    pub pick: u64,
}

impl Garble {
    /// Flips a bit in the response. Returns whether it had data to corrupt.
    fn inject(self, response: &mut Response) -> bool {
        let is_chunk =
            matches!(response, Response::FetchSnapshot(_) | Response::FetchProducerState(_));
        if self.of_snapshots && !is_chunk {
            return false;
        }
        let Some(records) = records_of(response) else { return false };
        let mut bytes = records.bytes().expect("a received response is in memory").to_vec();
        let pick = self.pick.rotate_right(self.answers) as u32 as usize;
        let at = if is_chunk { pick % bytes.len() } else { in_batch(&bytes, pick) };
        bytes[at] ^= 0x10;
        *records = bytes::Bytes::from(bytes).into();
        true
    }
}

/// The first batches of a response, or its snapshot chunk.
fn records_of(response: &mut Response) -> Option<&mut Records> {
    if let Response::FetchSnapshot(fetch) = response {
        let mut pieces = fetch
            .topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
            .map(|it| &mut it.unaligned_records);
        return pieces.find(|piece| !piece.is_empty());
    }
    if let Response::FetchProducerState(fetch) = response {
        let mut snapshots = fetch.partitions.iter_mut().map(|it| &mut it.snapshot);
        return snapshots.find(|snapshot| !snapshot.is_empty());
    }
    let Response::Fetch(fetch) = response else { return None };
    let mut all = fetch
        .responses
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions)
        .filter_map(|it| it.records.as_mut());
    all.find(|records| !records.is_empty())
}

/// Picks a byte of the first batch that the checksum covers or, one time in four, the byte that
/// makes its epoch far too high.
fn in_batch(bytes: &[u8], pick: usize) -> usize {
    let length =
        u32::from_be_bytes(bytes[LENGTH_AT..EPOCH_AT].try_into().expect("four bytes")) as usize;
    let end = bytes.len().min(EPOCH_AT.saturating_add(length));
    if pick.is_multiple_of(4) || end <= CRC_FROM {
        EPOCH_AT
    } else {
        CRC_FROM + pick / 4 % (end - CRC_FROM)
    }
}

impl Mesh {
    /// Corrupts the next responses to a node.
    pub(crate) fn garble(&mut self, id: u32, garble: Garble) {
        self.host_mut(id).garble = Some(garble);
    }

    /// Applies any pending corruption to a response that a node has received.
    pub(in crate::cluster) fn apply_garble(&mut self, id: u32, response: &mut Response) {
        let host = self.host_mut(id);
        if let Some(garble) = host.garble
            && garble.answers > 0
            && garble.inject(response)
        {
            host.garble = Some(Garble { answers: garble.answers - 1, ..garble });
            self.counts.garbled += 1;
            self.log_event(id, "flipped a bit in a fetch response".to_owned());
        }
    }
}
