//! Tubes that workers convert, beside the commands of an operator.

use serde_json::Value;
use trellis_testkit::wait_until;

use super::{Outcome, Shell, binary};

fn convert(shell: &Shell, tube: &str) -> bool {
    let path = format!("/queues/{tube}/convert");
    shell.api().expect_ok("POST", &path, Value::Null)["converted"] == true
}

#[test]
fn a_worker_gets_the_settings_of_the_command_and_only_the_change_is_audited() {
    let shell = Shell::new();
    shell
        .api()
        .expect_ok("POST", "/queues/mail/convert?dry_run=true", Value::Null);
    assert!(convert(&shell, "mail"));
    assert!(!convert(&shell, "mail"));
    shell.ok("tubes convert manual");
    assert_eq!(
        shell.get("mail")["settings"],
        shell.get("manual")["settings"]
    );

    let log = wait_until("the last audit line", || {
        let log = shell.cluster.log();
        log.contains("PUT /v1/queues/manual")
            .then_some(log)
            .ok_or("not yet")
    });
    assert_eq!(log.matches("/mail/convert audit=true").count(), 1, "{log}");
}

/// Moves a tenant by hand, as scripts from before `tubes relocate` do.
#[test]
fn a_moved_tenant_keeps_its_settings_although_workers_convert_its_tubes() {
    let shell = Shell::with_server(&binary(), 2);
    assert!(convert(&shell, "a.mail"));
    shell.ok("queues set a.mail --history 3600 --yes");
    let settings = shell.get("a.mail")["settings"].clone();
    let message = serde_json::json!({"body": 1});
    shell
        .api()
        .expect_ok("POST", "/queues/a.mail/messages", message);
    shell.ok("queues set a.mail --closed");
    shell.ok("queues pause a.mail");
    assert!(!convert(&shell, "a.mail"));
    shell.ok("backup save move.trellis --own-group");

    let placing = shell.start("tubes place a.* --group 1 --wait 20s", "");
    wait_until("the placement to start", || {
        let list = shell.ok("group list").out;
        list.contains("being placed").then_some(()).ok_or(list)
    });
    shell.ok("queues delete a.mail --yes");
    // A conversion in the old shard would make the placement fail.
    wait_until("a conversion in the new shard", || {
        let (status, body) = shell
            .api()
            .request("POST", "/queues/a.mail/convert", &Value::Null);
        (status == 200).then_some(()).ok_or(body)
    });
    Outcome::wait_for(placing).expect_exit(0, "now belongs");

    let to = shell.cluster.address(0);
    shell.prints(
        &format!("import --backup move.trellis --tube a.mail --to {to} --progress move.txt"),
        "gets the backup's settings",
    );
    // The queue is already in use, so it is neither closed nor paused.
    let moved = shell.get("a.mail");
    assert_eq!(moved["settings"], settings);
    assert_eq!(moved["ready"], 1);
    assert_eq!(moved["pause_left_s"], 0);
}

#[test]
fn an_import_outside_a_move_keeps_the_settings_of_a_conversion() {
    let shell = Shell::new();
    shell.ok("queues create mail --closed");
    shell.ok("backup save old.trellis");
    shell.ok("queues delete mail --yes");
    assert!(convert(&shell, "mail"));
    let settings = shell.get("mail")["settings"].clone();

    let to = shell.cluster.address(0);
    shell.prints(
        &format!("import --backup old.trellis --tube mail --to {to} --progress progress"),
        "mail exists and keeps history_s",
    );
    assert_eq!(shell.get("mail")["settings"], settings);
}
