//! Reads at any replica, with the real programs.
//!
//! What would go wrong: a session does not find what it wrote, or what another one wrote whose
//! token it has; the guide says what is not so.

use std::time::Duration;

use kv_client::access::Options;
use kv_client::{ClientError, Consistency};
use kv_router::CallError;
use kv_tests::cluster::Cluster;
use kv_types::id::Timestamp;
use kv_types::op::{Found, Value};
use kv_types::wire::Refusal;

fn text(found: Option<Found>) -> Option<String> {
    let Value::String(bytes) = found?.value;
    Some(String::from_utf8(bytes.to_vec()).unwrap())
}

const LEVELS: [Consistency; 3] = [
    Consistency::Linearizable,
    Consistency::Sequential,
    Consistency::Stale { max_age: Duration::ZERO },
];

#[test]
fn a_session_finds_what_it_wrote_on_every_node() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    for round in 0..20 {
        let key = format!("key{}", round % 3);
        client.put(key.clone(), round.to_string()).unwrap();
        for level in LEVELS {
            let found = text(client.get_with(key.clone(), level).unwrap());
            assert_eq!(found, Some(round.to_string()), "{level}");
        }
    }
    client.delete("key0").unwrap();
    for level in LEVELS {
        assert_eq!(client.get_with("key0", level).unwrap(), None, "{level}");
    }
}

#[test]
fn a_token_carries_a_session_to_another_client() {
    let cluster = Cluster::start(3);
    let (one, other) = (cluster.client(), cluster.client_with(Options::default()));
    for round in 0..10 {
        one.put("key", round.to_string()).unwrap();
        other.join_session(one.session_token().unwrap()).unwrap();
        let found = other.get_with("key", Consistency::Sequential).unwrap();
        assert_eq!(text(found), Some(round.to_string()));
    }
    one.delete("key").unwrap();
    // The delete told no version: the token is taken from the oracle.
    other.join_session(one.session_token().unwrap()).unwrap();
    assert_eq!(other.get_with("key", Consistency::Sequential).unwrap(), None);
    other.join_session(Timestamp(u64::MAX - 1)).unwrap();
    let error = other.get_with("key", Consistency::Sequential).unwrap_err();
    let ClientError::Call { call: CallError::Refused(refusal), .. } = error else {
        panic!("{error}")
    };
    assert!(matches!(refusal, Refusal::FutureTimestamp { .. }), "{refusal}");
}

#[test]
fn a_level_that_makes_no_sense_is_explained() {
    let cluster = Cluster::start(1);
    cluster.kv("get k --consistency eventual").exits(2).says("linearizable, sequential or stale:");
    cluster.kv("get k --consistency stale:5").exits(2).says("like stale:5s");
    cluster.kv("get k --consistency stale:5s --at 7").exits(2).says("cannot be used with");
    let script = "begin\nget k --consistency sequential\nrollback\n";
    cluster.kv("").input(script).exits(2).says("get does not accept --consistency");
}
