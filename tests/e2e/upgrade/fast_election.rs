//! Fast election (design 14.2) among nodes of the previous release and of the current build.

use std::path::Path;

use serde_json::json;
use trellis_testkit::{
    Release,
    process::{Nodes, trellis_binary},
    user::user_at,
    wait_until,
};

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn as_leader_is_replaced_by_a_fast_election() {
        check_old_leader(Release::V0_9);
    }

    #[test]
    fn as_follower_replaces_a_new_leader_by_a_fast_election() {
        check_new_leader(Release::V0_9);
    }
}

fn check_old_leader(release: Release) {
    let (old, new) = (release.binary(), trellis_binary().expect("a binary"));
    for (candidate, voter) in [(&new, &new), (&new, &old), (&old, &new)] {
        check_election(release, &old, candidate, voter);
    }
}

fn check_new_leader(release: Release) {
    let (old, new) = (release.binary(), trellis_binary().expect("a binary"));
    for (candidate, voter) in [(&old, &old), (&new, &old), (&old, &new)] {
        check_election(release, &new, candidate, voter);
    }
}

/// Kills the leader, and asserts that a fast election replaces it in the next term. The follower
/// that runs `candidate` campaigns, unless the other one alone has the leader's last entry.
fn check_election(release: Release, leader: &Path, candidate: &Path, voter: &Path) {
    println!("leader {leader:?}, candidate {candidate:?}, voter {voter:?}");
    let mut nodes = Nodes::prepare(3, &release.binary());
    nodes.start_all();
    // Among equal logs, the highest ID campaigns.
    let mut followers = [1, 2];
    followers.sort_by_key(|node| {
        nodes.status(*node)["node"]
            .as_str()
            .expect("an ID")
            .to_owned()
    });
    for (node, binary) in [
        (0, leader),
        (followers[0], voter),
        (followers[1], candidate),
    ] {
        nodes.kill(node);
        let launch = nodes.launch(node);
        launch.binary = binary.to_owned();
        // The timeout outlasts this test's waits, so no ordinary election can make it pass.
        let variables = [
            ("TRELLIS_ELECTION_MIN_MS", "60000"),
            ("TRELLIS_ELECTION_MAX_MS", "61000"),
            ("TRELLIS_NODE_LEASE_MS", "160000"),
        ];
        launch.variables = variables
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        nodes.start_node(node);
        nodes.wait_until_ready();
        // The remaining restarts then need no election.
        if nodes.leader() != 0 {
            let admin = user_at(nodes.admin_address(nodes.leader()));
            admin.expect_ok("POST", "/transfer-leader", json!({"to": "trellis-0"}));
        }
    }
    let term = wait_until("node 0 to lead followers with equal logs", || {
        let statuses = [0, 1, 2].map(|node| nodes.status(node));
        let is_equal = |key: &str| {
            statuses
                .iter()
                .all(|status| status[key] == statuses[0][key])
        };
        let is_settled = statuses[0]["leads"] == true && is_equal("term") && is_equal("applied");
        statuses[0]["term"]
            .as_u64()
            .filter(|_| is_settled)
            .ok_or(statuses)
    });

    nodes.kill(0);
    let winner = nodes.leader();
    let log = nodes.log(winner);
    let is_campaign = |line: &str| {
        line.contains("starting an election to replace the leader ")
            && line.ends_with(&format!(" term={term}"))
    };
    assert!(log.lines().any(is_campaign), "{log}");
    assert_eq!(nodes.status(winner)["term"], term + 1, "{log}");
    nodes.put_and_reserve(1, 2, "after the election");
}
