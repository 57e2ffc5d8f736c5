//! `trellis apply` detects every difference between a project file and the cluster, and reports
//! errors with their line.

use std::fs;

use super::Shell;

const QUEUE: &str = "[[queues.consumers]]\nqueue = 'q'\n";
const SCHEDULE: &str = "[[schedules]]\nname = 's'\n";

#[test]
fn each_difference_is_applied_exactly_once() {
    let shell = Shell::new();
    let hook = format!("url = 'http://{}/unused'\n", shell.cluster.admin_address(0));
    let leap_day_schedule = format!("{SCHEDULE}queue = 'q'\ncron = '0 0 29 2 *'\n");
    for rest in [
        "rate = '10/min'".to_owned(),
        "rate = { starts = 10 }".to_owned(),
        "rate = { starts = 10, burst = 7 }".to_owned(),
        "rate = '10/s'".to_owned(),
        format!("{hook}headers = {{ X-Key = 'secret-1' }}"),
        format!("{hook}headers = {{ X-Key = 'secret-2' }}"),
        format!("{hook}headers = {{}}\nid_prefix = 'eu-'"),
        format!("{hook}id_prefix = ''"),
        "kind = 'pull'\nconcurrency = 10".to_owned(),
        format!("{hook}concurrency = 'unlimited'"),
        format!("{leap_day_schedule}body = 9007199254740992"),
        format!("{leap_day_schedule}body = 9007199254740993"),
        format!("{SCHEDULE}queue = 'q'\ncron = 'CRON_TZ=Asia/Tokyo 0 0/8 29 2 *'"),
        format!("{SCHEDULE}queue = 'q'\nat = 2099-01-04T09:00:00\nzone = 'Asia/Tokyo'"),
    ] {
        let apply = || shell.run("apply -f -", format!("{QUEUE}{rest}"));
        let first = apply().expect_exit(0, "\n1 changed");
        assert!(!first.out.contains("secret-"), "{first:?}");
        apply().expect_exit(0, "\n0 changed");
    }
    shell
        .run(
            "apply -f -",
            format!("{SCHEDULE}queue = 'q'\nat = 2020-01-04T09:00:00Z"),
        )
        .expect_exit(
            0,
            "warning: standard input: line 4: schedule s is not applied",
        );
}

#[test]
fn omitted_webhook_headers_stay_with_their_origin() {
    let shell = Shell::new();
    let old = format!("http://{}", shell.cluster.admin_address(0));
    let new = format!("http://{}", shell.cluster.api_address(0));
    let apply = |rest: String| shell.run("apply -f -", format!("{QUEUE}{rest}"));
    apply(format!("url = '{old}/1'\nheaders = {{ X-Key = 'a' }}")).expect_exit(0, "\n1 changed");
    let prefix = shell.get("q")["consumer"]["id_prefix"].take();
    let moved = apply(format!("url = '{old}/2'")).expect_exit(0, "\n1 changed");
    assert!(!moved.out.contains("x-key"), "{moved:?}");

    apply(format!("url = '{new}'")).expect_exit(1, "custom headers (x-key)");
    shell
        .run(&format!("webhooks set q --url {new}"), "")
        .expect_exit(1, "--no-headers");
    apply(format!("url = '{new}'\nheaders = {{}}")).expect_exit(0, "\n1 changed");
    assert_eq!(shell.get("q")["consumer"]["id_prefix"], prefix);
}

#[test]
fn a_file_moves_a_schedule_to_another_origin_if_it_gives_the_headers() {
    let shell = Shell::new();
    shell.ok("outgoing pause");
    let (old, new) = ("http://127.0.0.1:1/", "http://127.0.0.1:2/");
    let apply = |url: &str, headers: &str| {
        let webhook = format!("[[queues.consumers]]\nqueue = 'schedule/s'\nurl = '{url}'");
        let file = format!("{webhook}\n{headers}\n{SCHEDULE}cron = '@yearly'\nurl = '{url}'");
        shell.run("apply -f -", file)
    };
    apply(old, "headers = { X-Key = 'a' }").expect_exit(0, "schedule s: new");
    apply(new, "").expect_exit(1, "custom headers (x-key)");
    apply(new, "headers = { X-Key = 'b' }").expect_exit(0, "schedule s: changed");
    apply(new, "headers = { X-Key = 'b' }").expect_exit(0, "schedule/s: unchanged");
}

#[test]
fn a_refusal_by_the_cluster_names_the_line_even_in_a_dry_run() {
    let shell = Shell::new();
    for (rest, location) in [
        ("url = 'nonsense'".to_owned(), "line 3: queue q"),
        ("dead_letter_queue = 'q'".to_owned(), "line 3: queue q"),
        (
            format!("{SCHEDULE}queue = 'q'\ncron = '0 25 * * *'"),
            "line 6: schedule s",
        ),
        (
            format!("{SCHEDULE}queue = 'typo'\ncron = '@daily'"),
            "line 5: schedule s",
        ),
    ] {
        fs::write(shell.path("p.toml"), format!("{QUEUE}{rest}")).expect("a file");
        let dry = shell.run("apply -f p.toml --dry-run", "");
        let real = shell
            .run("apply -f p.toml", "")
            .expect_exit(1, &format!("p.toml: {location}"));
        assert_eq!((dry.code, dry.err), (real.code, real.err));
        assert_eq!(shell.get("q")["code"], "queue_not_found");
    }
}

#[test]
fn an_sqs_queue_is_applied_exactly_once() {
    let shell = Shell::new();
    shell.ok("queues create q.fifo");
    for rest in [
        "",
        "DelaySeconds = 5",
        "VisibilityTimeout = 0",
        "VisibilityTimeout = '1'",
        "ContentBasedDeduplication = true",
    ] {
        let apply = || {
            shell.run(
                "apply -f -",
                format!("[[queues.sqs]]\nqueue = 'q.fifo'\n{rest}"),
            )
        };
        apply().expect_exit(0, "\n1 changed");
        apply().expect_exit(0, "\n0 changed");
    }
    let queue = shell.get("q.fifo");
    assert_eq!(queue["settings"]["per_key"]["ordered"], true);
    assert_eq!(queue["sqs"]["delay_s"], 5);
}
