//! Aliases that let the CLI accept command lines written for hosted queue services.

use serde_json::json;

use super::{Shell, numbers};

#[test]
fn queue_commands_accept_aliases() {
    let shell = Shell::new();
    shell.ok("queues create dead");
    shell.ok("queues create q --dead-letter-queue dead --max-retries 0");
    shell.ok("queues ls").expect_exit(0, "dead");
    shell
        .run("queues send q --lines", numbers(5))
        .expect_exit(0, "sent: 5");
    shell.ok("queues pull q --max 5 --visibility-timeout 60 --wait 1s");
    shell
        .ok("queues messages q --state in_flight")
        .expect_exit(0, "msg_5");
    shell.ok("queues ack q 1.1 2.1 3.1 4.1 5.1 --retry --delay 30");
    let ready = || ["q", "dead"].map(|name| shell.get(name)["ready"].clone());
    assert_eq!(ready(), [0, 5]);
    shell
        .ok("queues dead-letters retry q --limit 2 --dry-run")
        .expect_exit(0, "would retry 2 messages");
    shell.ok("queues dead-letters retry q --limit 2");
    shell.ok("queues redrive dead --limit 1");
    assert_eq!(ready(), [3, 2]);
    shell
        .run("queues dead-letters purge q", "")
        .expect_exit(1, "--yes");
    shell.ok("queues dead-letters purge q --yes");
    assert_eq!(ready(), [3, 0]);
    shell
        .ok("queues stats q --range 24h")
        .expect_exit(0, "total");

    shell.ok("queues set q --closed true --retention 1h30m --max-bytes 10MiB --rate 100/min");
    let settings = shell.get("q")["settings"].take();
    assert_eq!(
        json!([
            settings["closed"],
            settings["retention_s"],
            settings["max_bytes"],
            settings["rate"]["per_s"]
        ]),
        json!([true, 5_400, 10 << 20, 60])
    );
    shell.ok("queues create retry");
    shell
        .ok("queues dead-letters retry")
        .expect_exit(0, "retry has no dead letters");
    shell.ok("help queues send").expect_exit(0, "--lines");
}

#[test]
fn webhook_and_schedule_commands_accept_aliases() {
    let shell = Shell::new();
    let url = format!("http://{}/unused", shell.cluster.admin_address(0));
    shell.ok("queues create q");
    shell.ok(&format!("queues consumer q --url {url} --concurrency 4"));
    assert_eq!(shell.get("q")["consumer"]["url"], url);
    shell
        .ok("queues consumer rotate-secret q")
        .expect_exit(0, "whsec_");
    shell.ok("queues consumer q --pull");
    assert!(shell.get("q")["consumer"].is_null());

    shell
        .ok("schedules create '30 9 29 2 *' --queue q --name leap --body 1 --tz Asia/Tokyo")
        .expect_exit(0, "T09:30:00+09:00");
    let unnamed = format!("schedules create '0 0 29 2 *' --url {url} --tz UTC");
    shell.ok(&unnamed).expect_exit(0, "named schedule-");
    shell.run(&unnamed, "").expect_exit(1, "already exists");
    shell
        .run("schedules create daily --queue q", "")
        .expect_exit(64, "--cron");
    shell
        .ok("schedules create odd --cron '*/90 * * * *' --queue q --dry-run")
        .expect_exit(0, "warning: ");
    shell.ok("schedules rm leap");
    let list = shell.ok("schedules ls --json").json();
    assert_eq!(list["schedules"].as_array().map(Vec::len), Some(1));
}
