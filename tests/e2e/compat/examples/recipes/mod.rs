//! Follows each page of `docs/recipes`. The workers must also survive the failure of every node.

mod celery;
mod fates;
mod laravel;
mod long_jobs;
mod node;
mod supervisor;
mod symfony;

use trellis_testkit::wait_until;

use self::long_jobs::Recipe;
use super::{
    download_go_modules, in_namespace,
    page::Page,
    shell::{Process, Shell},
};

const CURRENT_PHP: &str = "$BUILD_CACHE/frameworks/bin/php";

/// The command for a cluster in which only requests through a load balancer need a token.
const CLUSTER_WITH_TOKENS: &str = "trellis local --set api_auth=remote --set body_bytes_max=1MiB";

/// With `exec`, suspending the script stops `trellis local` from restarting nodes.
const CLUSTER: &str = "exec trellis local";

#[test]
fn python() {
    in_namespace(
        "recipes::python",
        || (),
        |shell| {
            let mut page = Page::read("docs/recipes/python.md");
            let cluster = start_cluster(shell, CLUSTER);
            link_program(shell, "python", "$BUILD_CACHE/clients/python/bin/python");
            shell.run(&page.next("queues set"));
            page.save(shell, "cluster.py");
            page.save(shell, "producer.py");
            page.run(shell, "python producer.py");
            page.save(shell, "worker.py");
            let recipe = Recipe {
                slow_down: r#"sed -i 's/^    print("sent mail.*/    print("working", flush=True)\n    while not os.path.exists("finish"): __import__("time").sleep(0.1)\n&/' worker.py"#,
                worker: "python worker.py",
                producer: "python producer.py",
            };
            run_worker(shell, &cluster, page, &recipe);
        },
    );
}

#[test]
fn go() {
    in_namespace("recipes::go", download_go_modules, |shell| {
        let mut page = Page::read("docs/recipes/go.md");
        let cluster = start_cluster(shell, CLUSTER);
        shell.run(r#"cp "$TESTS"/clients/go/go.{mod,sum} ."#);
        shell.run(&page.next("queues set"));
        page.save(shell, "cluster.go");
        page.save(shell, "main.go");
        shell.run(r#"go vet . && test -z "$(gofmt -l *.go)""#);
        page.run(shell, "go build");
        let recipe = Recipe {
            slow_down: r#"sed -i 's/^\tfmt.Println("sent mail.*/fmt.Println("working")\nfor _, err := os.Stat("finish"); err != nil; _, err = os.Stat("finish") { time.Sleep(1e8) }\n&/' main.go && go build -o mailer ."#,
            worker: "./mailer",
            producer: "./mailer",
        };
        run_worker(shell, &cluster, page, &recipe);
    });
}

#[test]
fn webhook_receiver() {
    in_namespace(
        "recipes::webhook_receiver",
        || (),
        |shell| {
            let mut page = Page::section("docs/guides/webhooks.md", "webhook-receiver");
            let _cluster = start_cluster(shell, &page.next("trellis local"));
            page.save(shell, "receiver.py");
            shell.run(&page.next("webhooks set"));
            let receiver = shell.spawn("receiver", &page.next("python3 receiver.py"));
            shell.run(&page.next("queues send"));
            page.wait_for_output(&receiver);
            // The shell's `.curlrc` makes curl fail on a 401.
            shell.write(".curlrc", "");
            page.run(shell, "curl");
            page.finish();

            let forged = shell.run(
            r#"curl -s -w '%{http_code}' -H 'webhook-id: msg_9' -H "webhook-timestamp: $(date +%s)" \
                -H 'webhook-signature: v1,AAAA' -d '{}' http://127.0.0.1:8080/"#,
        );
            assert_eq!(forged, "401");
            shell.run("trellis webhooks rotate-secret orders; trellis queues send orders 19");
            receiver.wait_for_output("-msg_2 19");
        },
    );
}

#[test]
fn test_fixture() {
    in_namespace(
        "recipes::test_fixture",
        || (),
        |shell| {
            let mut page = Page::section("docs/guides/workers.md", "test-fixture");
            link_program(shell, "pytest", "$BUILD_CACHE/sqs/bin/pytest");
            page.save(shell, "project.toml");
            page.save(shell, "conftest.py");
            page.save(shell, "test_emails.py");
            page.run(shell, "pytest");
            page.finish();
        },
    );
}

fn start_cluster(shell: &Shell, command: &str) -> Process {
    let cluster = shell.spawn("cluster", command);
    cluster.wait_for_output("cluster ready");
    cluster
}

/// Runs the steps with which both PHP recipes begin: they start the proxy, and install the archive
/// of `deploy/php` with Composer. Returns the cluster and proxy processes.
fn start_php_recipe(shell: &Shell, page: &mut Page) -> [Process; 2] {
    let cluster = start_cluster(shell, CLUSTER_WITH_TOKENS);
    let proxy = shell.spawn("proxy", &page.next("trellis proxy"));
    proxy.wait_for_output("listening for clients");
    link_program(shell, "php", CURRENT_PHP);
    shell.run(r#"checkout="$TESTS/.."; sh "$TESTS"/clients/php/recipes/composer.sh"#);
    shell.run(&page.next("composer require"));
    [cluster, proxy]
}

fn start_balancer(shell: &Shell, config: &str, port: &str) -> Process {
    shell.write("haproxy.cfg", config);
    let balancer = shell.spawn("balancer", "haproxy -f haproxy.cfg");
    let probe = format!("nc -z 127.0.0.1 {port}");
    wait_until("HAProxy", || shell.try_run(&probe));
    balancer
}

/// Puts a program on the shell's path. A symbolic link would make Python ignore its virtual
/// environment.
fn link_program(shell: &Shell, name: &str, path: &str) {
    shell.write(name, &format!("#!/bin/sh\nexec \"{path}\" \"$@\"\n"));
    shell.run(&format!("chmod +x {name}"));
}

/// Runs the page's last example, a worker, through the failure of each node and of one message, and
/// with a long job.
fn run_worker(shell: &Shell, cluster: &Process, mut page: Page, recipe: &Recipe) {
    let (expected, producer) = (recipe.worker, recipe.producer);
    let worker = run_through_crashes(shell, &mut page, expected, producer);
    page.finish();
    assert_dead_letter(shell, producer, "dead-letters");
    drop(worker);
    assert_environment_is_used(shell, expected, producer);
    long_jobs::check(shell, recipe);
    let _worker = shell.spawn("last-worker", expected);
    assert_reported_without_first_node(shell, cluster, "emails", producer);
}

/// Stands for an API at another address. The cluster itself would ignore a token from loopback.
const REFUSING_API: &str = r#"
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        print(self.path, self.headers["Authorization"], flush=True)
        self.send_error(403)
server = http.server.HTTPServer(("127.0.0.1", 8403), Handler)
print("listening", flush=True)
server.serve_forever()
"#;

/// Checks that a worker sends its attempt and token to the URL in its environment, and logs a
/// refusal.
fn assert_environment_is_used(shell: &Shell, worker: &str, producer: &str) {
    shell.write("refusing_api.py", REFUSING_API);
    let api = shell.spawn("refusing-api", "python3 refusing_api.py");
    api.wait_for_output("listening");
    let script = format!("TRELLIS_URLS=http://127.0.0.1:8403 TRELLIS_TOKEN=secret {worker}");
    let worker = shell.spawn("refused-worker", &script);
    shell.run(&format!("{producer} refused"));
    api.wait_for_output("/report?attempt=2 Bearer secret");
    worker.wait_for_output("cannot report job");
}

fn run_through_crashes(shell: &Shell, page: &mut Page, expected: &str, producer: &str) -> Process {
    let worker = shell.spawn("worker", &page.next(expected));
    page.wait_for_output(&worker);
    crash_each_node(shell, &worker, producer);
    worker
}

fn crash_each_node(shell: &Shell, worker: &Process, producer: &str) {
    for node in 0..3 {
        crash(shell, node, || {
            shell.run(&format!("{producer} {node}@example.com"));
            worker.wait_for_output(&format!("sent mail to {node}@example.com"));
        });
    }
}

/// Kills the first node for good, makes a job fail, and waits until the CLI lists its error.
fn assert_reported_without_first_node(
    shell: &Shell,
    cluster: &Process,
    queue: &str,
    producer: &str,
) {
    cluster.suspend();
    shell.run("kill -9 $(cat trellis-data/node-0/pid); export TRELLIS_API=127.0.0.1:11313");
    shell.run(&format!("{producer} stranger"));
    // For dead letters, the first command only suggests the second.
    let list = format!("trellis queues failed {queue}; trellis queues dead-letters {queue}");
    wait_until("the error in a list of failures", || {
        let listed = shell.try_run(&list)?;
        if listed.contains("invalid address: stranger") {
            Ok(())
        } else {
            Err(listed)
        }
    });
}

/// Kills a node, runs `meanwhile`, and waits until the node has restarted.
fn crash(shell: &Shell, node: usize, meanwhile: impl FnOnce()) {
    let pid = format!("$(cat trellis-data/node-{node}/pid)");
    shell.run(&format!("killed={pid}; kill -9 $killed"));
    meanwhile();
    let restarted = format!(
        r#"test "{pid}" != "$killed"; trellis health --addr 127.0.0.1:113{node}2; trellis upgrade check"#
    );
    wait_until("the node to restart", || shell.try_run(&restarted));
}

fn assert_dead_letter(shell: &Shell, producer: &str, dead_letter_queue: &str) {
    shell.run("trellis queues set emails --max-retries 1 --retry-delay 0");
    shell.run(&format!("{producer} nobody"));
    wait_until("a dead letter", || {
        let queue = shell.queue(dead_letter_queue);
        (queue["ready"] == 1).then_some(()).ok_or(queue)
    });
    wait_until("the reported error", || {
        let failure = shell.queue("emails")["last_failure"].to_string();
        (failure.contains("invalid address: nobody"))
            .then_some(())
            .ok_or(failure)
    });
}
