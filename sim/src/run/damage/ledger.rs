//! What was written to a partition, and a `read_committed` consumer that compares what it gets with
//! that.

use crate::workload::script::{Outcome, requests};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Payload;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expectation {
    Kept,
    Aborted,
    /// Retention may delete it.
    Expired,
    /// Compaction may delete it.
    Superseded,
}

/// The acknowledged records.
#[derive(Debug, Default)]
pub(super) struct Ledger(SortedMap<Offset, (Payload, Expectation)>);

impl Ledger {
    pub(super) fn add(
        &mut self,
        offset: Offset,
        payload: Payload,
        expectation: Expectation,
        is_compacted: bool,
    ) -> Outcome {
        if offset < self.end() {
            return Err(format!("LOST: offset {offset} was assigned again"));
        }
        if is_compacted && expectation == Expectation::Kept {
            for it in self
                .0
                .values_mut()
                .filter(|it| it.0.key == payload.key && it.1 == Expectation::Kept)
            {
                it.1 = Expectation::Superseded;
            }
        }
        self.0.insert(offset, (payload, expectation));
        Ok(())
    }

    pub(super) fn end(&self) -> Offset {
        self.0.last_key_value().map_or(Offset::ZERO, |(offset, _)| offset.plus(1))
    }
}

/// It treats offsets and aborted transactions as Kafka's Java consumer does.
#[derive(Debug, Default)]
pub(super) struct Consumer {
    pub(super) position: Offset,
    /// The first record that it got although compaction may delete it.
    pub(super) first_superseded: Option<Offset>,
}

impl Consumer {
    /// Fails if it gets a corrupt batch or a wrong record, or passes over a record.
    pub(super) fn consume(&mut self, ledger: &Ledger, data: &PartitionData) -> Outcome {
        let mut is_visible = requests::visibility(data);
        let batches = Batch::all(&requests::fetched_bytes(data))
            .map_err(|bad| format!("CORRUPT: a corrupt batch is served [{bad}]"))?;
        for batch in batches {
            let (is_visible, header) = (is_visible(&batch), batch.header());
            for record in requests::records_of(&batch)? {
                if is_visible && record.offset >= self.position {
                    self.accept(ledger, record.offset, &record.payload)?;
                }
            }
            self.skip_to(ledger, header.next_offset())?;
        }
        Ok(())
    }

    fn accept(&mut self, ledger: &Ledger, offset: Offset, payload: &Payload) -> Outcome {
        match ledger.0.iter().find(|(_, (written, _))| written == payload) {
            None => return Err(format!("INVENTED: nobody wrote the record at offset {offset}")),
            Some((at, (_, Expectation::Aborted))) => {
                return Err(format!("ABORTED: the record of offset {at} is served"));
            }
            Some((at, _)) if *at != offset => {
                return Err(format!(
                    "MOVED: the record of offset {at} is served at offset {offset}"
                ));
            }
            Some((_, (_, Expectation::Superseded))) => {
                _ = self.first_superseded.get_or_insert(offset)
            }
            Some(_) => {}
        }
        self.skip_to(ledger, offset)?;
        self.position = offset.plus(1);
        Ok(())
    }

    pub(super) fn skip_to(&mut self, ledger: &Ledger, offset: Offset) -> Outcome {
        let skipped = self.position..offset.max(self.position);
        self.position = skipped.end;
        match ledger
            .0
            .range(skipped.clone())
            .find(|(_, (_, expectation))| *expectation == Expectation::Kept)
        {
            Some((lost, _)) => Err(format!(
                "LOST: offset {lost} is not served; the consumer goes from {} to {offset}",
                skipped.start
            )),
            None => Ok(()),
        }
    }
}
