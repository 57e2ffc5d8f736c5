//! Runs the README and the guides in reading order.

use http::{HeaderMap, HeaderName};
use standardwebhooks::Webhook;
use trellis_testkit::{
    receiver::{Reaction, Receiver},
    wait_until,
};

use super::{
    assert_contains, in_namespace,
    page::{Block, Page},
    shell::{Process, Shell},
};

/// The webhook URL in the guides. Replacing it with a loopback URL is the only change made to an
/// example.
const EXAMPLE_URL: &str = "https://example.com/in";

#[test]
fn documented_examples_work_in_order() {
    let test = "guides::documented_examples_work_in_order";
    in_namespace(
        test,
        || (),
        |shell| {
            let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
            readme(shell);
            let cluster = new_cluster(shell);
            queue_guide(shell, &receiver);
            worker_guide(shell);
            drop(cluster);
            let _cluster = new_cluster(shell);
            ordering_guide(shell);
            webhook_guide(shell, &receiver);
        },
    );
}

/// Starts an empty cluster, so that message IDs are those that the guides show.
fn new_cluster(shell: &Shell) -> Process {
    // A node closes its client port at the start of its drain, and its other ports at the end.
    let stopped = "if nc -z 127.0.0.1 11300-11329; then exit 1; fi; rm -rf trellis-data";
    wait_until("the previous cluster to stop", || shell.try_run(stopped));
    let cluster = shell.spawn("cluster", "TRELLIS_PUSH_ALLOW=127.0.0.1/32 trellis local");
    cluster.wait_for_output("cluster ready");
    cluster
}

fn readme(shell: &Shell) {
    let mut page = Page::read("README.md");
    // `make run` builds the binary and then executes `trellis local`.
    page.next("make run");
    let _cluster = new_cluster(shell);

    page.run(shell, "put 0 0 60 5");
    shell.run("killed=$(cat trellis-data/node-0/pid)");
    page.run(shell, "kill -9");
    let restarted = r#"test "$(cat trellis-data/node-0/pid)" != "$killed"; trellis health"#;
    wait_until("the node to restart", || shell.try_run(restarted));

    page.run(shell, "queues set emails");
    let settings = &shell.queue("emails")["settings"];
    assert_eq!(settings["dead_letter_queue"], "dead-letters");
    page.next("helm install"); // `tests/run k8s` runs this block.
    page.finish();
}

fn queue_guide(shell: &Shell, receiver: &Receiver) {
    let mut page = Page::section("docs/guides/queues.md", "managed-queues");
    page.run(shell, "queues pull emails");
    page.run(shell, "queues fail emails");
    page.run(shell, "queues dead-letters emails");
    page.run(shell, "queues redrive dead-letters");
    page.run(shell, "/settle");

    let project = page.next("[[queues.consumers]]");
    shell.write(
        "project.toml",
        &project.replace(EXAMPLE_URL, &receiver.url()),
    );
    shell.run(&page.next("trellis apply"));
    assert_eq!(shell.queue("emails")["settings"]["max_retries"], 5);
    assert_eq!(shell.queue("callbacks")["consumer"]["url"], receiver.url());
    assert_eq!(shell.get("schedules/report")["queue"], "emails");
    page.finish();
}

/// Every block of this guide is a worker that must print and acknowledge a message.
fn worker_guide(shell: &Shell) {
    let page = Page::section("docs/guides/workers.md", "workers");
    assert!(!page.blocks.is_empty());
    shell.write("send.sh", "#!/bin/sh\ncat\n");
    shell.run("chmod +x send.sh");
    for Block { language, code } in &page.blocks {
        println!("worker:\n{code}");
        let command = match language.as_str() {
            "sh" => code.as_str(),
            "python" => {
                shell.write("worker.py", code);
                r#""$BUILD_CACHE/clients/python/bin/python" -u worker.py"#
            }
            other => panic!("cannot run a worker in {other:?}"),
        };
        let completed = || shell.stats("emails")["totals"]["done"].as_u64();
        let before = completed();
        shell.run(r#"trellis queues send emails '{"to": "carol@example.com"}'"#);
        let worker = shell.spawn("worker", command);
        worker.wait_for_output("carol@example.com");
        wait_until("an acknowledgement", || {
            (completed() > before).then_some(()).ok_or(worker.output())
        });
        drop(worker);
        // Otherwise the next message could go to the stopped worker's pending request.
        wait_until("the worker to disconnect", || {
            let queue = shell.queue("emails");
            (queue["waiting"] == 0).then_some(()).ok_or(queue)
        });
    }
}

fn ordering_guide(shell: &Shell) {
    let mut page = Page::section("docs/guides/queues.md", "ordering");
    page.run(shell, "--per-key-ordered");
    page.finish();

    let mut page = Page::section("docs/guides/queues.md", "deduplication");
    page.run(shell, "\"dedup\"");
    page.run(shell, "max_wait_s");
    page.finish();

    let mut page = Page::section("docs/guides/queues.md", "labels-and-tracing");
    page.run(shell, "--label");
    page.finish();
}

fn webhook_guide(shell: &Shell, receiver: &Receiver) {
    let mut page = Page::section("docs/guides/webhooks.md", "webhooks");
    let setup = page.next("webhooks set hooks");
    let output = shell.run(&setup.replace(EXAMPLE_URL, &receiver.url()));
    let secret = output
        .split_whitespace()
        .find(|word| word.starts_with("whsec_"));
    let secret = secret.unwrap_or_else(|| panic!("no secret in {output}"));
    let delivery = wait_until("a webhook request", || {
        receiver.deliveries().pop().ok_or("no request")
    });
    assert_eq!(delivery.body, br#"{"order": 17}"#);
    let mut headers = HeaderMap::new();
    for (name, value) in &delivery.headers {
        let name: HeaderName = name.parse().expect("a header name");
        headers.insert(name, value.parse().expect("a header value"));
    }
    let verifier = Webhook::new(secret).expect("a valid secret");
    let verified = verifier.verify(&delivery.body, &headers);
    verified.expect("the printed secret verifies the request");
    page.finish();

    let mut page = Page::section("docs/guides/webhooks.md", "schedules");
    let created = shell.run(&format!("exec 2>&1\n{}", page.next("schedules create")));
    // The dates depend on the current day.
    assert_contains(&created, page.output().lines().next().expect("a heading"));
    assert_eq!(created.matches("T09:30:00+").count(), 5, "{created}");
    shell.run("trellis schedules run daily");
    let pulled = shell.run("trellis queues pull reports --wait 30");
    assert_contains(&pulled, "daily");
    page.finish();
}
