//! A rebuild has the other nodes scrub their data, and damage that they find stops none of them.

use std::{fs, os::unix::fs::FileExt, process::Command, time::Duration};

use trellis_testkit::{
    Client, Roles,
    admin::status,
    process::{Cluster, Timers, trellis_binary},
    wait_until_within,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Damages the last sector of each log segment, which only a scrub or a start reads.
fn damage_log(cluster: &Cluster, node: u16) {
    for entry in fs::read_dir(cluster.data_dir().join(format!("node-{node}/log"))).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|kind| kind == "segment") {
            let file = fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(&[1], file.metadata().unwrap().len() - 1)
                .unwrap();
        }
    }
}

#[test]
fn a_rebuild_without_an_intact_source_is_refused_and_the_damaged_leader_hands_over() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .start()
        .unwrap();
    let roles = Roles::discover(&cluster);
    let intact = roles.followers[0];
    damage_log(&cluster, roles.leader);
    damage_log(&cluster, roles.followers[1]);

    // The node may not have written its list of members yet. Its lock prevents an actual rebuild.
    wait_until_within(TIMEOUT, "the refusal", || {
        let output = Command::new(trellis_binary().unwrap())
            .args(["rebuild", "--data-dir"])
            .arg(cluster.data_dir().join(format!("node-{intact}")))
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        if error.contains("no intact node") && error.contains("--force") {
            Ok(())
        } else {
            Err(error)
        }
    });
    wait_until_within(
        TIMEOUT,
        "the intact node to lead and show both warnings",
        || {
            let state = status(cluster.admin_address(intact)).map_err(|error| error.to_string())?;
            let warnings = state["assessment"]["warnings"].to_string();
            if state["leads"] == true && warnings.matches("data_damaged").count() == 2 {
                Ok(())
            } else {
                Err(state.to_string())
            }
        },
    );
    let mut client = Client::connect(cluster.address(roles.leader)).unwrap();
    client.put("still serving", 0).unwrap();
}
