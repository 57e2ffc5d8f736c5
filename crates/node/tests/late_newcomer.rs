//! Tests a joining node that is bound to its cluster but has not been added to it yet.

#[path = "membership/cluster.rs"]
#[allow(unreachable_pub, dead_code, missing_docs)]
mod cluster;

use cluster::{Cluster, SHORT_LEASE};
use trellis_node::membership::Identity as _;

#[test]
fn a_bound_node_that_found_no_cluster_at_first_still_joins() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.lease = SHORT_LEASE;
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "letter");

    // Bind the empty disk, as a join request that was refused would have. No peer is running, so to n3 this looks like
    // an unfinished bootstrap.
    let cluster_id = cluster.dir("n1").identity.cluster().expect("n1 is bound");
    cluster.kill_all();
    cluster.wipe("n3");
    let bound = cluster.dir("n3").identity.bind(cluster_id);
    bound.expect("n3 is not bound yet");
    cluster.start("n3");
    cluster.wait("n3 to wait for a cluster that is being formed", |cluster| {
        (cluster.status("n3").stage == "hello").then_some(())
    });

    cluster.start("n1");
    cluster.start("n2");
    cluster.wait_ready(&all);
    cluster.wait_equal(&all);
    assert_eq!(cluster.status("n3").jobs, 1);
}
