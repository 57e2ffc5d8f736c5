//! Input that is valid but probably a mistake gets a notice. It is refused if it could lose data.

use std::fs;

use super::{Shell, failover::Mock};

#[test]
fn a_short_period_without_a_unit_is_refused() {
    let shell = Shell::new();
    for line in [
        "queues create mail --retention 7",
        "queues set mail --history 7",
        "queues set mail --failed-history 7",
        "tubes convert thumbnails --history 7",
    ] {
        shell.run(line, "").expect_exit(64, "write 7d");
    }
    assert_eq!(shell.get("mail")["code"], "queue_not_found");
    for period in ["7s", "3600"] {
        let line = format!("queues set mail --retention {period}");
        assert!(!shell.ok(&line).err.contains("no unit"), "{line}");
    }
    for (setting, is_refused) in [
        ("retention = 7", true),
        ("history = \"7\"", true),
        ("retention_s = 7", false),
        ("retention = \"7d\"", false),
    ] {
        let file = format!("[[queues.consumers]]\nqueue = \"reports\"\n{setting}\n");
        fs::write(shell.path("trellis.toml"), file).expect("a file");
        let outcome = shell.run("apply --file trellis.toml", "");
        let notices = outcome.expect_exit(if is_refused { 64 } else { 0 }, "").err;
        assert_eq!(
            notices.contains("trellis.toml: line 3"),
            is_refused,
            "{notices}"
        );
    }
}

#[test]
fn a_new_name_near_an_existing_one_is_pointed_out() {
    let shell = Shell::new();
    shell.ok("queues create emails");
    let file = "[[queues.consumers]]\nqueue = \"emials\"\n";
    fs::write(shell.path("trellis.toml"), file).expect("a file");
    for line in [
        "queues create emials --dry-run",
        "tubes convert emials --dry-run",
        "apply --file trellis.toml --dry-run",
        "tubes put emils hello",
        "queues set emials --max-retries 10",
    ] {
        assert!(
            shell.ok(line).err.contains("emails already exists"),
            "{line}"
        );
    }
    assert_eq!(shell.get("emials")["settings"]["max_retries"], 10);
    for line in [
        "queues set emials --max-retries 9",
        "queues create tenant-1",
        "queues create tenant-2",
    ] {
        assert_eq!(shell.ok(line).err, "", "{line}");
    }
}

/// The list would make the put wait for shards that it does not need.
#[test]
fn a_put_to_an_existing_tube_lists_no_names() {
    let shell = Shell::new();
    let job = shell.ok("tubes put mail hello --json").out;
    let tube = shell.get("mail").to_string();
    let node = Mock::start(move |request| {
        let body = if request.starts_with("GET ") {
            &tube
        } else {
            &job
        };
        (200, body.clone())
    });
    shell.ok(&format!("tubes put mail hello --api {}", node.address));
    let requests = node.requests.lock().expect("no panic");
    let is_about_the_tube = |line: &String| line.contains("/mail");
    assert!(requests.iter().all(is_about_the_tube), "{requests:?}");
}

#[test]
fn a_flag_before_its_subcommand_is_explained() {
    let shell = Shell::new();
    for line in [
        "--api 127.0.0.1:1 queues list",
        "queues --api=127.0.0.1:1 list",
        "--addr 127.0.0.1:1 status",
        "--token-file token status",
    ] {
        shell.run(line, "").expect_exit(64, "after the subcommand");
    }
    shell
        .run("member list --api 127.0.0.1:1", "")
        .expect_exit(64, "admin port in --addr");
}
