//! What was written to a partition, and a `read_committed` consumer that compares what it gets with
//! that.

use crate::workload::script::Outcome;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Payload, Records};
use std::collections::BTreeSet;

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
        let mut listed = data.aborted_transactions.clone().unwrap_or_default();
        let mut aborting: BTreeSet<ProducerId> = BTreeSet::new();
        let bytes = data.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default();
        for batch in Batch::all(&bytes)
            .map_err(|bad| format!("CORRUPT: a corrupt batch is served [{bad}]"))?
        {
            let header = batch.header();
            aborting.extend(
                listed
                    .extract_if(.., |it| it.first_offset <= header.last_offset())
                    .map(|it| it.producer_id),
            );
            for record in Records::of(&batch, usize::MAX).map_err(|why| format!("{why:?}"))? {
                let record = record.map_err(|why| format!("{why:?}"))?;
                if header.is_control() {
                    let is_abort = record.payload.key.as_deref() == Some(&[0; 4]);
                    aborting.retain(|producer| !is_abort || *producer != header.producer_id);
                } else if record.offset >= self.position
                    && !(header.is_transactional() && aborting.contains(&header.producer_id))
                {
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
