//! An operator that switches transaction version 2 off, while the first producers may already use
//! it.

use super::Context;
use crate::plan::Plan;
use crate::workload::script::{Script, ScriptActor};
use crate::world::actor::Actor;
use klamm_protocol::wire::api::api_versions::TRANSACTION_FEATURE;
use klamm_protocol::wire::api::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(100);
const SAFE_DOWNGRADE: i8 = 2;

pub(super) fn client(context: Context, plan: &Plan) -> Box<dyn Actor> {
    let shared = context.shared.clone();
    let brokers = plan.brokers().collect::<Vec<_>>();
    let update = FeatureUpdateKey {
        feature: TRANSACTION_FEATURE.to_owned(),
        upgrade_type: SAFE_DOWNGRADE,
        ..Default::default()
    };
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
    let main = move |script: Script| async move {
        for broker in brokers.into_iter().cycle().take_while(|_| !context.is_draining()) {
            if script.call(broker, request.clone()).await.is_ok_and(|it| it.error_code.is_none()) {
                return;
            }
            script.sleep(RETRY).await;
        }
    };
    Box::new(ScriptActor::new(&shared, REQUEST_TIMEOUT, main))
}
