//! Plans with a single producer. They are built here because they need the list of clients that a
//! plan starts.

use super::clients::{self, ADMIN, FIRST_PRODUCER};
use crate::plan::Plan;
use crate::plan::ProducerKnobs;
use crate::plan::SECOND;

impl Plan {
    /// Reduces the plan to one client that sends `records` records sequentially, so that the logs'
    /// contents do not depend on timing.
    #[must_use]
    pub(crate) fn with_one_sender(mut self, records: u64) -> Self {
        self.producers = vec![ProducerKnobs {
            processes: 1,
            records: Some(records),
            ..self.producers[0].clone()
        }];
        self.absent.extend(
            clients::ids(&self)
                .into_iter()
                .filter(|client| ![ADMIN, FIRST_PRODUCER].contains(client)),
        );
        self
    }

    /// Changes the plan to last half an hour, with only a few records at the start.
    #[must_use]
    pub fn quiet(self) -> Self {
        Self { load: 1_800 * SECOND, ..self.with_one_sender(10) }
    }
}
