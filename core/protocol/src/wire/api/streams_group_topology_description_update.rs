//! StreamsGroupTopologyDescriptionUpdate: a member sends the processing graph of its application
//! (KIP-1331).

use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// A member sends it when a heartbeat response asks for it.
    StreamsGroupTopologyDescriptionUpdateRequest {
        group_id: String = ..,
        member_id: String = ..,
        topology_epoch: i32 = ..,
        topology_description: TopologyDescription = ..,
    }

    TopologyDescription {
        subtopologies: Vec<TopologyDescriptionSubtopology> = ..,
        global_stores: Vec<TopologyDescriptionGlobalStore> = ..,
    }

    TopologyDescriptionSubtopology {
        subtopology_id: String = ..,
        nodes: Vec<TopologyDescriptionNode> = ..,
    }

    TopologyDescriptionNode {
        name: String = ..,
        node_type: i8 = ..,
        source_topics: Vec<String> = ..,
        sink_topic: Option<String> = ..,
        stores: Vec<String> = ..,
        successors: Vec<String> = ..,
    }

    TopologyDescriptionGlobalStore {
        source: TopologyDescriptionNode = ..,
        processor: TopologyDescriptionNode = ..,
    }
}

message! {
    /// Whether the description was stored.
    StreamsGroupTopologyDescriptionUpdateResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
    }
}
