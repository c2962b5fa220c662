//! The records that formatting leaves for the first active controller, in Kafka's
//! `bootstrap.checkpoint` (KIP-778, KIP-900).

use crate::controller::features::{KRAFT_FEATURE, level};
use crate::controller::record::{self, Record};
use crate::controller::releases::InitialLevels;
use bytes::Bytes;
use klamm_protocol::id::LeaderEpoch;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::control::{self, QuorumOf};

/// The file's name in the directory of the metadata log.
pub const BOOTSTRAP_FILE: &str = "bootstrap.checkpoint";

/// The contents of the file.
#[must_use]
pub fn bootstrap_checkpoint(levels: &InitialLevels, users: Vec<Record>, time: Timestamp) -> Bytes {
    let records: Vec<Record> =
        levels.iter().map(|(name, it)| level(name, it)).chain(users).collect();
    control::checkpoint(&QuorumOf::default(), LeaderEpoch(0), time, [record::batch(&records, time)])
}

/// What a new cluster starts with.
#[derive(Debug, Default)]
pub struct Bootstrap {
    /// Its feature levels.
    pub levels: InitialLevels,
    /// The records of its SCRAM credentials.
    pub credentials: Vec<Record>,
}

impl Bootstrap {
    /// Adds the contents of such a file.
    ///
    /// # Errors
    /// The file is corrupt, or has a level that klamm cannot serve.
    pub fn read(&mut self, file: &Bytes) -> Result<(), String> {
        control::quorum_of(file).map_err(|why| why.to_string())?;
        let mut features = Vec::new();
        let mut replayed = crate::security::Security::default();
        for batch in Batch::all(file).map_err(|why| why.to_string())? {
            for (_, record) in record::read(&batch)? {
                if let Record::UserScramCredential(credential) = &record {
                    replayed.set_credential(credential)?;
                    self.credentials.push(record);
                } else if let Record::FeatureLevel(feature) = record
                    && feature.name != KRAFT_FEATURE
                {
                    features.push(feature);
                }
            }
        }
        let listed = features.iter().map(|it| (it.name.as_str(), it.feature_level));
        // Kafka omits the features at level 0. Earlier releases of klamm list only
        // `metadata.version`, and mean its defaults.
        let defaults = InitialLevels::default();
        let omitted = defaults.iter().skip(1).filter(|_| features.len() > 1);
        if !features.is_empty() {
            let chosen: Vec<_> = omitted.map(|(name, _)| (name, 0)).chain(listed).collect();
            self.levels = InitialLevels::new(&chosen)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels_in(file: &Bytes) -> Result<Vec<i16>, String> {
        let mut bootstrap = Bootstrap::default();
        bootstrap.read(file)?;
        Ok(bootstrap.levels.iter().map(|(_, level)| level).collect())
    }

    #[test]
    fn a_new_cluster_gets_the_levels_that_it_was_formatted_with() {
        let time = Timestamp(0);
        let chosen = InitialLevels::new(&[("metadata.version", 30), ("group.version", 0)]);
        let own = bootstrap_checkpoint(&chosen.expect("supported"), Vec::new(), time);
        assert_eq!(levels_in(&own), Ok(vec![30, 1, 0, 1, 1, 2]));

        let of = |listed: &[(&str, i16)]| {
            let records: Vec<_> = listed.iter().map(|(name, it)| level(name, *it)).collect();
            let batches = [record::batch(&records, time)];
            levels_in(&control::checkpoint(&QuorumOf::default(), LeaderEpoch(0), time, batches))
        };
        assert_eq!(of(&[("metadata.version", 30)]), Ok(vec![30, 1, 1, 1, 1, 2]));
        let of_kafka = [("metadata.version", 33), ("share.version", 1), (KRAFT_FEATURE, 1)];
        assert_eq!(of(&of_kafka), Ok(vec![33, 0, 0, 1, 0, 0]));
        let why = "cannot set metadata.version=34: klamm supports 17 to 33";
        assert_eq!(of(&[("metadata.version", 34)]), Err(why.to_owned()));
    }
}
