//! Plans the registration and unregistration of brokers and controllers. Source: Kafka's
//! `ClusterControlManager` (KIP-631, KIP-919, KIP-966).

use super::draft::{Draft, directory};
use super::features::METADATA_VERSION_OF_UNREGISTER_CONTROLLER;
use super::image::Registration;
use super::plan::{Plan, Planner};
use super::record::Record;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, Uuid};
use klamm_protocol::wire::api::broker_registration::{
    self as api, BrokerRegistrationRequest, BrokerRegistrationResponse,
};
use klamm_protocol::wire::api::controller_registration::{
    self as controller_api, ControllerRegistrationRequest, ControllerRegistrationResponse,
};
use klamm_protocol::wire::api::unregister_broker::{
    UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use klamm_protocol::wire::api::unregister_controller::{
    UnregisterControllerRequest, UnregisterControllerResponse,
};
use klamm_protocol::wire::records::metadata::{
    BrokerEndpoint, BrokerFeature, ControllerEndpoint, ControllerFeature, RegisterBrokerRecord,
    RegisterControllerRecord, UnregisterBrokerRecord, UnregisterControllerRecord,
};
use klamm_protocol::{guard, probe, required};

impl Planner<'_> {
    /// Plans a registration. `at` is the offset of the first record, because a new registration's
    /// epoch is its record's offset. `is_live` says whether the broker that holds the id has a
    /// session.
    ///
    /// A new process is fenced until its heartbeats show that it has caught up. The logs of its
    /// previous incarnation are trusted only if it presents the epoch of that registration, or of
    /// the last unfenced one. Otherwise it may have lost records (KIP-966).
    pub(crate) fn register_broker(
        &mut self,
        request: &BrokerRegistrationRequest,
        at: Offset,
        is_live: bool,
    ) -> Plan<BrokerRegistrationResponse> {
        if let Err(error_code) = self.validate_registration(request, is_live) {
            return Plan {
                records: Vec::new(),
                response: BrokerRegistrationResponse { error_code, ..Default::default() },
            };
        }
        let mut draft = Draft::new(self);
        let existing = self.image.brokers().get(&request.broker_id);
        let mut record = match existing.filter(|known| known.incarnation == request.incarnation_id)
        {
            Some(same) => RegisterBrokerRecord {
                broker_epoch: same.epoch,
                fenced: same.is_fenced,
                in_controlled_shutdown: same.is_stopping,
                ..registration(request)
            },
            None => {
                draft.replace_incarnation(request, existing);
                let epoch =
                    at.plus(i64::try_from(draft.len()).expect("bounded by the partitions")).0;
                RegisterBrokerRecord { broker_epoch: epoch, fenced: true, ..registration(request) }
            }
        };
        let kept = self.image.kept_settings(
            request.broker_id,
            true,
            request.features.iter().map(|feature| feature.name.as_str()),
        );
        record.features.extend(kept.into_iter().map(|name| BrokerFeature {
            name,
            min_supported_version: 0,
            max_supported_version: 1,
        }));
        let broker_epoch = record.broker_epoch;
        draft.push(Record::RegisterBroker(record));
        Plan {
            records: draft.finish(),
            response: BrokerRegistrationResponse { broker_epoch, ..Default::default() },
        }
    }

    fn validate_registration(
        &self,
        request: &BrokerRegistrationRequest,
        is_live: bool,
    ) -> Result<(), ErrorCode> {
        if request.cluster_id != self.config.cluster {
            return Err(ErrorCode::INCONSISTENT_CLUSTER_ID);
        }
        let id = request.broker_id;
        let is_other = self
            .image
            .brokers()
            .get(&id)
            .is_some_and(|known| known.incarnation != request.incarnation_id);
        if is_other && is_live {
            return Err(ErrorCode::DUPLICATE_BROKER_REGISTRATION);
        }
        if request.is_migrating_zk_broker {
            return Err(ErrorCode::BROKER_ID_NOT_REGISTERED);
        }
        self.validate_directories(id, &request.log_dirs)?;
        if !self.image.admits_bucket(id, request.features.iter().map(|feature| &feature.name)) {
            return Err(ErrorCode::INVALID_CONFIG);
        }
        self.validate_features(&request.features)
    }

    fn validate_directories(&self, id: BrokerId, dirs: &[Uuid]) -> Result<(), ErrorCode> {
        let is_duplicate = |(at, dir): (usize, &Uuid)| dirs[..at].contains(dir);
        let is_used_by_other = |dir: &Uuid| {
            self.image
                .brokers()
                .iter()
                .any(|(other, b)| *other != id && b.directories.contains(dir))
        };
        let is_wrong = dirs.is_empty()
            || dirs.iter().any(|dir| directory::is_reserved(*dir))
            || dirs.iter().enumerate().any(is_duplicate)
            || dirs.iter().any(is_used_by_other);
        if is_wrong { Err(ErrorCode::INVALID_REGISTRATION) } else { Ok(()) }
    }

    /// A registering broker must support every finalized feature level. For a feature that it does
    /// not list, it supports only level 0.
    fn validate_features(&self, features: &[api::Feature]) -> Result<(), ErrorCode> {
        for (name, level) in self.image.features() {
            let supported = features
                .iter()
                .find(|f| f.name == *name)
                .map_or(0..=0, |f| f.min_supported_version..=f.max_supported_version);
            if !supported.contains(level) {
                return Err(ErrorCode::UNSUPPORTED_VERSION);
            }
        }
        Ok(())
    }

    /// Plans a broker's unregistration. It leaves every ISR and ELR, because it will not return
    /// with the same data.
    pub fn unregister_broker(
        &mut self,
        request: &UnregisterBrokerRequest,
    ) -> Plan<UnregisterBrokerResponse> {
        let id = request.broker_id;
        let error_plan = |error_code, message: String| Plan {
            records: Vec::new(),
            response: UnregisterBrokerResponse {
                error_code,
                error_message: Some(message),
                ..Default::default()
            },
        };
        let Some(registration) = self.image.brokers().get(&id) else {
            return error_plan(
                ErrorCode::BROKER_ID_NOT_REGISTERED,
                format!("Broker ID {id} is not currently registered"),
            );
        };
        let keys = self.image.settings_only_of(id).join(", ");
        if !keys.is_empty() {
            let remedy = "Set the intended values on the other brokers first";
            let message = format!(
                "Only broker {id} sets {keys}, and the defaults would delete or admit more. \
                 {remedy}."
            );
            return error_plan(ErrorCode::POLICY_VIOLATION, message);
        }
        let mut draft = Draft::new(self);
        draft.set_broker(id, Registration { is_fenced: true, ..registration.clone() });
        draft.remove_from_isr_and_elr(id);
        draft.push(Record::UnregisterBroker(UnregisterBrokerRecord {
            broker_id: id,
            broker_epoch: registration.epoch,
        }));
        if let Some(record) = self.image.uncordon(id) {
            draft.push(record);
        }
        Plan { records: draft.finish(), response: UnregisterBrokerResponse::default() }
    }

    /// Plans a controller's registration, with its supported features and endpoints.
    pub fn register_controller(
        &mut self,
        request: &ControllerRegistrationRequest,
    ) -> Plan<ControllerRegistrationResponse> {
        let mut record = controller_registration(request);
        let kept = self.image.kept_settings(
            request.controller_id,
            false,
            request.features.iter().map(|feature| feature.name.as_str()),
        );
        record.features.extend(kept.into_iter().map(|name| ControllerFeature {
            name,
            min_supported_version: 0,
            max_supported_version: 1,
        }));
        Plan {
            records: vec![Record::RegisterController(record)],
            response: ControllerRegistrationResponse::default(),
        }
    }

    /// Plans the removal of a controller's registration. A controller that runs registers again.
    pub fn unregister_controller(
        &mut self,
        request: &UnregisterControllerRequest,
    ) -> Plan<UnregisterControllerResponse> {
        let controller_id = request.controller_id;
        let (error_code, message) = if controller_id == self.config.id {
            (ErrorCode::INVALID_REQUEST, "The active controller cannot be unregistered.".to_owned())
        } else if self.image.metadata_version() < METADATA_VERSION_OF_UNREGISTER_CONTROLLER {
            let why = "Unregistering a controller needs metadata.version 4.4-IV2 or later.";
            (ErrorCode::UNSUPPORTED_VERSION, why.to_owned())
        } else if !self.image.controllers().contains_key(&controller_id) {
            let why = format!("Controller ID {controller_id} is not currently registered.");
            (ErrorCode::CONTROLLER_ID_NOT_REGISTERED, why)
        } else {
            let record = Record::UnregisterController(UnregisterControllerRecord { controller_id });
            return Plan { records: vec![record], response: Default::default() };
        };
        let response = UnregisterControllerResponse {
            error_code,
            error_message: Some(message),
            ..Default::default()
        };
        Plan { records: Vec::new(), response }
    }
}

impl Draft<'_> {
    /// Removes a broker's previous incarnation from its partitions when a new process registers.
    fn replace_incarnation(
        &mut self,
        request: &BrokerRegistrationRequest,
        former: Option<&Registration>,
    ) {
        let id = request.broker_id;
        if let Some(former) = former {
            self.set_broker(id, Registration { is_fenced: true, ..former.clone() });
        }
        let is_clean =
            former.is_some_and(|former| former.is_continued_by(request.previous_broker_epoch));
        if required!(UncleanKeepsIsr, is_clean) {
            let sorted = |dirs: &[Uuid]| dirs.iter().copied().collect::<SortedSet<Uuid>>();
            if former.is_some_and(|former| sorted(&former.directories) != sorted(&request.log_dirs))
            {
                probe!("a broker registers with changed directories");
                self.remove_unplaced_replicas(id);
            }
            if guard!(OldCopyElected, request.klamm_has_crashed) {
                self.leave_isrs_after_crash(id);
            } else {
                self.leave_isrs(id);
            }
        } else {
            probe!("a broker registers that may have lost records");
            self.remove_from_isr_and_elr(id);
        }
    }
}

fn registration(request: &BrokerRegistrationRequest) -> RegisterBrokerRecord {
    let endpoint = |l: &api::Listener| BrokerEndpoint {
        name: l.name.clone(),
        host: l.host.clone(),
        port: l.port,
        security_protocol: l.security_protocol,
    };
    let feature = |f: &api::Feature| BrokerFeature {
        name: f.name.clone(),
        min_supported_version: f.min_supported_version,
        max_supported_version: f.max_supported_version,
    };
    RegisterBrokerRecord {
        broker_id: request.broker_id,
        incarnation_id: request.incarnation_id,
        end_points: request.listeners.iter().map(endpoint).collect(),
        features: request.features.iter().map(feature).collect(),
        rack: request.rack.clone(),
        log_dirs: request.log_dirs.clone(),
        ..Default::default()
    }
}

fn controller_registration(request: &ControllerRegistrationRequest) -> RegisterControllerRecord {
    let endpoint = |l: &controller_api::Listener| ControllerEndpoint {
        name: l.name.clone(),
        host: l.host.clone(),
        port: l.port,
        security_protocol: l.security_protocol,
    };
    let feature = |f: &controller_api::Feature| ControllerFeature {
        name: f.name.clone(),
        min_supported_version: f.min_supported_version,
        max_supported_version: f.max_supported_version,
    };
    RegisterControllerRecord {
        controller_id: request.controller_id,
        incarnation_id: request.incarnation_id,
        zk_migration_ready: false,
        end_points: request.listeners.iter().map(endpoint).collect(),
        features: request.features.iter().map(feature).collect(),
    }
}
