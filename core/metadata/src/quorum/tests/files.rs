//! Tests of what the quorum writes to its state file and to the log.

use super::helpers::{address, election, replica, voters};
use crate::quorum::{ElectionState, Voter, Voters};
use klamm_protocol::id::{BrokerId, Uuid};

#[test]
fn election_state_round_trips() {
    for state in [
        election(0, None, None),
        election(7, Some(2), None),
        election(i32::MAX, None, Some(3)),
        election(8, Some(3), Some(3)),
    ] {
        assert_eq!(ElectionState::decode(&state.encode()), Ok(state));
    }
    assert_eq!(
        election(5, None, Some(1)).encode(),
        r#"{"leaderId":-1,"leaderEpoch":5,"votedId":1,"votedDirectoryId":"AQEBAQEBAQEBAQEBAQEBAQ","data_version":1}"#
    );
}

#[test]
fn kafka_files_are_decoded_with_any_key_order_and_whitespace() {
    let version_0 = r#" { "clusterId":"","leaderId" : 1 ,"leaderEpoch": 4,"votedId":-1,"appliedOffset":0,
        "currentVoters":[{"voterId":1},{"voterId":2}],"data_version":0 } "#;
    assert_eq!(ElectionState::decode(version_0), Ok(election(4, Some(1), None)));
    let version_1 = r#"{"data_version":1,"votedDirectoryId":"AgICAgICAgICAgICAgICAg","votedId":2,"leaderEpoch":9,"leaderId":-1}"#;
    assert_eq!(ElectionState::decode(version_1), Ok(election(9, None, Some(2))));
    let escaped = r#"{"note":"a \"b\" \\","voters":[{"host":"]"}],"leaderEpoch":3}"#;
    assert_eq!(ElectionState::decode(escaped), Ok(election(3, None, None)));
}

#[test]
fn invalid_state_files_are_rejected() {
    let good = election(5, None, Some(1)).encode();
    for end in 0..good.len() {
        assert!(ElectionState::decode(&good[..end]).is_err(), "{}", &good[..end]);
    }
    let bad = [
        "{}",
        "[]",
        r#"{"leaderEpoch":-2}"#,
        r#"{"leaderEpoch":"x"}"#,
        r#"{"leaderEpoch":1} x"#,
        r#"{"leaderEpoch":1,}"#,
        r#"{"leaderEpoch":}"#,
    ];
    for text in bad {
        assert!(ElectionState::decode(text).is_err(), "{text}");
    }
}

#[test]
fn voters_round_trip_through_a_record() {
    let all = voters(&[3, 1, 2]);
    assert_eq!(all.iter().map(|voter| voter.id.0).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(Voters::from_record(&all.to_record("CONTROLLER"), "CONTROLLER"), Some(all.clone()));
    assert_eq!(Voters::from_record(&all.to_record("OTHER"), "CONTROLLER"), Some(all.clone()));
    let mut record = all.to_record("CONTROLLER");
    record.voters[0].endpoints.clear();
    assert_eq!(Voters::from_record(&record, "CONTROLLER"), None);
}

#[test]
fn voter_is_identified_by_node_and_directory() {
    let all = voters(&[1, 2]);
    assert!(all.contains(replica(1)) && all.contains((BrokerId(1), Uuid::ZERO)));
    assert!(!all.contains((BrokerId(1), Uuid([9; 16]))) && !all.contains(replica(3)));
    let of_the_file: Voters =
        [Voter { id: BrokerId(1), directory: Uuid::ZERO, address: address(BrokerId(1)) }]
            .into_iter()
            .collect();
    assert!(of_the_file.contains(replica(1)));
    assert_eq!(
        [1, 2, 3, 4, 5].map(|n| voters(&(1..=n).collect::<Vec<_>>()).majority()),
        [1, 2, 2, 3, 3]
    );
}

#[test]
fn a_voter_keeps_all_its_listeners() {
    let mut record = voters(&[1, 2]).to_record("CONTROLLER");
    record.voters[1].endpoints.push(klamm_protocol::wire::records::raft::Endpoint {
        name: "TLS".into(),
        host: "secure".into(),
        port: 7,
    });
    let by_tls = Voters::from_record(&record, "TLS").unwrap().without(BrokerId(1));
    assert_eq!(by_tls.get(BrokerId(2)).unwrap().address.port, 7);
    let rewritten = Voters::from_record(&by_tls.to_record("TLS"), "CONTROLLER").unwrap();
    assert_eq!(rewritten.to_record("CONTROLLER").voters, record.voters[1..]);
}
