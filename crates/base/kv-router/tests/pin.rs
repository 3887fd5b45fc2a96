//! A client sends data only to the cluster that it is pinned to.

use kv_router::{ClusterMismatch, ClusterPin};
use kv_types::id::ClusterId;
use kv_types::wire::ClientRequest;

const OURS: ClusterId = ClusterId(1);
const THEIRS: ClusterId = ClusterId(2);

#[test]
fn a_client_keeps_the_first_cluster_that_it_uses() {
    let mut pin = ClusterPin::default();
    assert_eq!(pin.check(Some(THEIRS), &ClientRequest::Status), Ok(()));
    assert_eq!(pin.check(None, &ClientRequest::Map), Err(ClusterMismatch::Unformed));
    assert_eq!(pin.check(Some(OURS), &ClientRequest::Map), Ok(()));
    for request in [ClientRequest::Map, ClientRequest::Report] {
        let mismatch = ClusterMismatch::Foreign { expected: OURS, found: THEIRS };
        assert_eq!(pin.check(Some(THEIRS), &request), Err(mismatch));
        assert_eq!(pin.check(Some(OURS), &request), Ok(()));
    }
    assert_eq!(pin.check(None, &ClientRequest::Map), Err(ClusterMismatch::Unformed));
    assert_eq!(pin.check(Some(THEIRS), &ClientRequest::Status), Ok(()));
}

#[test]
fn a_frontend_never_chooses_a_cluster() {
    let mut pin = ClusterPin::Pending;
    assert_eq!(pin.check(Some(THEIRS), &ClientRequest::Map), Err(ClusterMismatch::Unformed));
    assert_eq!(pin, ClusterPin::Pending);
}
