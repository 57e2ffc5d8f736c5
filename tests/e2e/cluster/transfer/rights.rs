//! Imports that lack a right under `listen_auth`.

use std::fs;

use trellis_testkit::process::{Nodes, temporary_dir, trellis_binary};
use trellis_wire::beanstalk::Request;

use super::{beanstalkd, from_to_args, inventory::tube, join_args, node, run_import};
use crate::proxy::{client, teams::restrict_loopback};

fn restricted_node(rights: &[&str]) -> Nodes {
    let mut nodes = Nodes::prepare(1, &trellis_binary().expect("a binary"));
    restrict_loopback(&mut nodes, rights);
    nodes.start_all();
    nodes
}

#[test]
fn an_import_between_clusters_needs_the_right_to_tell_them_apart() {
    let servers = (restricted_node(&["admin:mails"]), node(), beanstalkd(&[]));
    let (restricted, open, old) = (
        servers.0.address(0),
        servers.1.address(),
        servers.2.address(),
    );
    let import = |from, to| run_import(&join_args(&from_to_args(from, to), &[]));
    let reason = format!("{restricted}: the import needs the permission produce:trellis-import-*");
    for (from, to) in [
        (open, restricted),
        (restricted, open),
        (restricted, restricted),
    ] {
        let outcome = import(from, to);
        assert!(
            outcome.code != Some(0) && outcome.stderr.contains(&reason),
            "{outcome:?}"
        );
    }

    // A beanstalkd cannot be the same server, so that right is not needed.
    client(old, "mails").put("job", 0).expect("a job");
    for (from, to) in [(old, restricted), (restricted, old)] {
        let outcome = import(from, to);
        assert_eq!(
            (outcome.code, &outcome.report["moved"]),
            (Some(0), &1.into()),
            "{outcome:?}"
        );
    }
}

#[test]
fn recovery_does_not_take_an_unreadable_copy_for_a_missing_one() {
    let (old, new) = (
        beanstalkd(&[]),
        restricted_node(&["produce:mails", "consume:mails"]),
    );
    let (from, to) = (old.address(), new.address(0));
    let mut clients = [from, to].map(|address| client(address, "mails"));
    let [original, copy] = clients
        .each_mut()
        .map(|client| client.put("job", 0).expect("a job"));
    // An earlier run crashed after it had copied the job.
    let records =
        format!("import from {from} to {to}\ntry {original}@mails\nput {original}={copy}\n");
    let directory = temporary_dir().expect("a directory");
    let progress = directory.path().join("progress").display().to_string();
    fs::write(&progress, &records).expect("a file");

    let outcome = run_import(&join_args(
        &from_to_args(from, to),
        &["--progress", &progress],
    ));
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    assert!(
        outcome.stderr.contains("needs the permission read:mails"),
        "{outcome:?}"
    );
    assert_eq!(fs::read_to_string(progress).expect("a file"), records);
    for client in &mut clients {
        let stats = client.statistics(&Request::StatsTube(tube("mails")));
        assert_eq!(stats.expect("the tube")["current-jobs-ready"], "1");
    }
}
