//! Plans DeleteTopics, by name or by id. Source: Kafka's `ControllerApis.deleteTopics`; messages
//! confirmed on 4.3.1.

use super::image::Resource;
use super::plan::{ApiError, Plan, Planner};
use super::record::Record;
use klamm_config::keys;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::mutant;
use klamm_protocol::wire::api::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use klamm_protocol::wire::records::metadata::{ConfigRecord, RemoveTopicRecord};

/// The most configs that one request unsets, which keeps its batch within Kafka's limit of 8 MiB.
const UNSET_MAX: usize = 10_000;

/// A topic as the request names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TopicRef {
    Name(String),
    Id(Uuid),
    Neither,
    Both(String, Uuid),
}

impl Planner<'_> {
    /// Plans the deletion of the topics that exist, and rejects the others individually. `version`
    /// selects the error code when deletion is disabled.
    pub fn delete_topics(
        &mut self,
        version: i16,
        request: &DeleteTopicsRequest,
    ) -> Plan<DeleteTopicsResponse> {
        let (requested, malformed): (Vec<_>, Vec<_>) = requested_topics(request)
            .into_iter()
            .partition(|one| matches!(one, TopicRef::Name(_) | TopicRef::Id(_)));
        let mut seen = SortedSet::new();
        let duplicates: SortedSet<&TopicRef> =
            requested.iter().filter(|one| !seen.insert(*one)).collect();
        let found: Vec<_> = seen
            .iter()
            .copied()
            .chain(&malformed)
            .map(|one| (one, self.find_deletable(version, one, duplicates.contains(&one))))
            .collect();
        let by_id: SortedSet<Uuid> = found
            .iter()
            .filter(|(one, _)| matches!(one, TopicRef::Id(_)))
            .filter_map(|(_, f)| Some(f.as_ref().ok()?.1))
            .collect();
        let by_name: SortedSet<Uuid> = found
            .iter()
            .filter(|(one, _)| matches!(one, TopicRef::Name(_)))
            .filter_map(|(_, f)| Some(f.as_ref().ok()?.1))
            .collect();
        let mut records = Vec::new();
        let mut responses = Vec::new();
        let mut unset = Vec::new();
        for (one, found) in found {
            let id = found.as_ref().map_or(Uuid::ZERO, |(_, id)| *id);
            let is_both = by_id.contains(&id) && by_name.contains(&id);
            match one {
                // A topic that is named both by name and by id is not deleted, and gets one result.
                TopicRef::Id(_) if is_both => {}
                TopicRef::Name(name) if is_both || duplicates.contains(&&TopicRef::Id(id)) => {
                    responses.push(named_twice(name, id))
                }
                TopicRef::Name(_) | TopicRef::Id(_) | TopicRef::Neither | TopicRef::Both(..) => {
                    if let Ok((name, _)) = &found {
                        records.push(Record::RemoveTopic(RemoveTopicRecord { topic_id: id }));
                        let room = UNSET_MAX - unset.len();
                        unset.extend(self.unset_configs(name).into_iter().take(room));
                    }
                    responses.push(result(one, found));
                }
            }
        }
        records.extend(unset);
        Plan { records, response: DeleteTopicsResponse { responses, ..Default::default() } }
    }

    /// When Kafka replays a topic's creation and deletion together, it keeps the configs, and gives
    /// them to the next topic of that name.
    pub(super) fn unset_configs(&self, topic: &str) -> Vec<Record> {
        mutant!(SettingsOutlive, return Vec::new());
        let resource = Resource::topic(topic);
        let unset = |name: &String| ConfigRecord {
            resource_type: resource.kind.wire(),
            resource_name: topic.to_owned(),
            name: name.clone(),
            value: None,
        };
        self.image.properties(&resource).keys().map(unset).map(Record::Config).collect()
    }

    fn find_deletable(
        &self,
        version: i16,
        requested: &TopicRef,
        is_duplicate: bool,
    ) -> Result<(String, Uuid), ApiError> {
        if !self.image.layers(self.config).get(keys::DELETE_TOPIC_ENABLE) {
            return Err(match version {
                ..3 => ApiError::new(ErrorCode::INVALID_REQUEST, "Topic deletion is disabled."),
                _ => {
                    ApiError::new(ErrorCode::TOPIC_DELETION_DISABLED, "Topic deletion is disabled.")
                }
            });
        }
        let reject = |message: &str| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
        let (topic, unknown) = match requested {
            TopicRef::Neither => return reject("Neither topic name nor id were specified."),
            TopicRef::Both(..) => {
                return reject("You may not specify both topic name and topic id.");
            }
            TopicRef::Name(_) if is_duplicate => return reject("Duplicate topic name."),
            TopicRef::Id(_) if is_duplicate => return reject("Duplicate topic id."),
            TopicRef::Name(name) => (self.image.topic(name), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            TopicRef::Id(id) => (self.image.topic_by_id(*id), ErrorCode::UNKNOWN_TOPIC_ID),
        };
        match topic {
            Some(topic) => {
                self.protect_internal_topic(
                    &topic.name,
                    "Deleting it would erase the state of all its groups or transactions",
                )?;
                Ok((topic.name.to_string(), topic.id))
            }
            None if unknown == ErrorCode::UNKNOWN_TOPIC_ID => {
                Err(ApiError::new(unknown, "This server does not host this topic ID."))
            }
            None => Err(ApiError::new(unknown, "This server does not host this topic-partition.")),
        }
    }
}

fn requested_topics(request: &DeleteTopicsRequest) -> Vec<TopicRef> {
    let by_name = request.topic_names.iter().cloned().map(TopicRef::Name);
    let by_either = request.topics.iter().map(|topic| match (&topic.name, topic.topic_id) {
        (Some(name), Uuid::ZERO) => TopicRef::Name(name.clone()),
        (Some(name), id) => TopicRef::Both(name.clone(), id),
        (None, Uuid::ZERO) => TopicRef::Neither,
        (None, id) => TopicRef::Id(id),
    });
    by_name.chain(by_either).collect()
}

fn named_twice(name: &str, topic_id: Uuid) -> DeletableTopicResult {
    let message = "The provided topic name maps to an ID that was already supplied.";
    let error_code = ErrorCode::INVALID_REQUEST;
    let error_message = Some(message.to_owned());
    DeletableTopicResult { name: Some(name.to_owned()), topic_id, error_code, error_message }
}

fn result(requested: &TopicRef, found: Result<(String, Uuid), ApiError>) -> DeletableTopicResult {
    let (name, topic_id) = match requested {
        TopicRef::Name(name) => (Some(name.clone()), Uuid::ZERO),
        TopicRef::Id(id) => (None, *id),
        TopicRef::Neither => (None, Uuid::ZERO),
        TopicRef::Both(name, id) => (Some(name.clone()), *id),
    };
    match found {
        Ok((name, id)) => DeletableTopicResult {
            name: Some(name),
            topic_id: id,
            error_code: ErrorCode::NONE,
            error_message: None,
        },
        Err(error) => DeletableTopicResult {
            name,
            topic_id,
            error_code: error.code,
            error_message: error.message,
        },
    }
}
