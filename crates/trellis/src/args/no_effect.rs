//! Tests that a dry run or a refused command changes nothing.
//!
//! The tests walk the clap definition. They fail for a new command until it is listed here, and
//! they try new arguments automatically.

use std::{collections::BTreeSet, fs, iter, path::PathBuf, process::Output, time::Duration};

use clap::{Arg, Command, CommandFactory as _, Parser as _};
use serde_json::{Value, json};
use tempfile::TempDir;
use trellis_api::{Operation as _, routes::ShowStats};
use trellis_testkit::{
    Client,
    admin::{get, http_request, status},
    process::{Cluster, clean_command, temporary_dir, trellis_binary},
    wait_until,
};
use trellis_types::TubeName;

use super::Cli;

/// Commands that only read.
const READ_ONLY: &str = "status, top, health, completions, config check, config show, queues list, queues stats, \
    queues messages, queues dead-letters, queues causes, queues show, queues search, queues workers, \
    queues names, queues failed, queues keys, schedules list, outgoing show, tubes list, tubes jobs, tubes stats, tubes peek, member list, \
    group list, backup info, backup list, backup verify, upgrade check, webhooks list, token list";

/// Commands that start or reconfigure nodes, or that a healthy node never refuses.
const EXEMPT: &str = "serve, local, proxy, idle, restore, recover, rebuild, drain, scale, snapshot, upgrade finish, member add, \
    member trust, member unbind, group add, group replace, outgoing pause, outgoing resume";

/// The fixture has one shard, so `tests/e2e/cli/relocation` tests the dry run of this command.
const NEEDS_SHARDS: &str = "tubes relocate";

/// Command lines that would change something without `--dry-run`.
const CHANGES: &[&str] = &[
    "queues create fresh",
    "queues create fresh --dead-letter-queue other --create-dead-letter-queue",
    "queues create fresh --dedup-from /a --dedup-mode latest --dedup-max-wait 1",
    "queues set work",
    "queues set work --dedup-from /a --dedup-mode latest --dedup-max-wait 1",
    "queues set wor* --dead-letter-queue other --create-dead-letter-queue",
    "queues delete work",
    "queues delete hook",
    "queues redrive dead",
    "queues release held",
    "queues release held msg_6",
    "queues retry work",
    "queues retry work --state delayed",
    "queues retry kept --state failed",
    "queues dismiss kept",
    "queues dismiss kept msg_5",
    "queues resend kept --state failed",
    "queues resend kept msg_4",
    "queues resend kept --state deleted",
    "queues purge work",
    "queues move work --to de",
    "tubes clear work",
    "tubes kick work",
    "tubes convert default",
    "apply --file good.toml",
    "schedules create fresh --cron @yearly --queue work",
    "schedules create @yearly --queue work",
    "schedules create fresh --at 2099-01-01T00:00:00Z --url http://$API/",
    "schedules remove yearly",
    "import --backup backup --to $NODE",
    "import --backup backup --out fresh",
    "import --binlog log --to $NODE",
    "import --from $NODE --to $OTHER",
];

/// Command lines that are refused, each with a part of its error message. Where possible, the
/// refusal follows a first step that could succeed.
const REFUSALS: &[(&str, &str)] = &[
    (
        "queues create work --dead-letter-queue other --create-dead-letter-queue",
        "already",
    ),
    (
        "queues set work --max-retries 5000 --dead-letter-queue other --create-dead-letter-queue",
        "max_retries",
    ),
    (
        "queues set fresh --dead-letter-queue fresh --create-dead-letter-queue",
        "dead_letter_loop",
    ),
    (
        "queues set de* --yes --dead-letter-queue work",
        "dead_letter_loop",
    ),
    ("queues delete dead --yes", "in_use"),
    ("queues pause missing", "queue_not_found"),
    ("queues resume missing", "queue_not_found"),
    ("queues send missing 1", "queue_not_found"),
    ("queues send work --lines", "too_large"),
    ("queues pull hook", "not_pull"),
    ("queues ack work 2.1 nonsense", "nonsense"),
    ("queues fail work 2.1 nonsense", "nonsense"),
    ("queues redrive dead msg_1 nonsense", "nonsense"),
    ("queues release held msg_6 nonsense", "nonsense"),
    ("queues retry work msg_1 nonsense", "nonsense"),
    ("queues purge work msg_1 nonsense", "nonsense"),
    ("queues move work --to missing --yes", "queue_not_found"),
    ("queues dismiss kept msg_5 nonsense", "nonsense"),
    ("queues resend work msg_1", "not_kept"),
    ("token revoke missing", "no token"),
    ("queues purge work --label nonsense", "nonsense"),
    ("tubes clear work --label nonsense", "nonsense"),
    ("tubes put a*b", "a*b"),
    ("tubes kick missing", "queue_not_found"),
    ("tubes pause missing", "queue_not_found"),
    ("tubes resume missing", "queue_not_found"),
    ("tubes convert a*b", "a*b"),
    ("tubes place work --group 7", "shard"),
    ("tubes relocate work --group 7 --dir fresh --yes", "shard 7"),
    ("tubes unplace a*b", "a*b"),
    (
        "worker --queue work --queue missing --exec true",
        "queue_not_found",
    ),
    ("apply --file setting.toml", "retention_s"),
    ("apply --file loop.toml", "dead_letter_loop"),
    ("apply --file consumer.toml", "address_refused"),
    ("apply --file cron.toml", "bad_schedule"),
    ("apply --file target.toml", "queue_not_found"),
    ("apply --file url.toml", "address_refused"),
    ("webhooks set work --url nonsense", "address_refused"),
    ("webhooks remove missing", "queue_not_found"),
    ("webhooks rotate-secret work", "contradiction"),
    (
        "schedules create fresh --cron nonsense --url http://$API/",
        "bad_schedule",
    ),
    ("schedules pause missing", "schedule_not_found"),
    ("schedules resume missing", "schedule_not_found"),
    ("schedules run missing", "schedule_not_found"),
    ("schedules remove missing", "schedule_not_found"),
    ("member remove missing", "missing"),
    ("member transfer-leader missing", "missing"),
    ("group remove 7", "shard 7"),
    ("import --backup missing --to $NODE", "missing"),
    ("export missing --binlog fresh", "missing"),
    ("backup save missing/file", "missing"),
    ("backup copy input backup", "input"),
    (
        "token create ann --rights nonsense --file fresh",
        "nonsense",
    ),
    ("man missing", "missing"),
];

/// Returns `arg` as it would appear on a command line, with a valid value.
fn sample(arg: &Arg) -> String {
    let flag = arg.get_long().map(|long| format!("--{long}"));
    if !arg.get_action().takes_values() {
        return flag.expect("a long flag");
    }
    let choices = arg.get_possible_values();
    let value = match arg.get_id().as_str() {
        "ids" => "msg_1",
        "api" => "$API",
        "addr" => "$ADMIN",
        "to" | "from" => "$NODE",
        "url" => "http://$API/",
        "token_file" => "token",
        "dead_letter_queue" => "dead",
        "tubes" => "work",
        "labels" => "a=b",
        "cause" => "timeout",
        "history_bytes" => "1GiB",
        "sqs_attribute" => "DelaySeconds=1",
        "rate" | "per_key_rate" => "1/s",
        "key_from" | "dedup_from" => "/a",
        "label_from" => "a=/a",
        "retention" | "history" | "failed_history" => "1s",
        "zone" => "UTC",
        "environment" => "test",
        _ => choices.first().map_or("1", |choice| choice.get_name()),
    };
    flag.map_or(value.to_owned(), |flag| format!("{flag}={value}"))
}

/// Returns the commands under `parent` that have no subcommands, each with its full name.
fn commands(parent: &Command, prefix: &str) -> Vec<(String, Command)> {
    let each = parent.get_subcommands().flat_map(|command| {
        let name = format!("{prefix}{}", command.get_name());
        if command.has_subcommands() {
            commands(command, &format!("{name} "))
        } else {
            vec![(name, command.clone())]
        }
    });
    each.collect()
}

/// Returns `line`, and `line` with each argument of `command` added, all with and without
/// `--yes --json`. Variants that do not parse are omitted.
fn variants(line: &str, command: &Command) -> BTreeSet<String> {
    let added = command
        .get_arguments()
        .map(|arg| format!("{line} {}", sample(arg)));
    let lines = added
        .chain([line.to_owned()])
        .flat_map(|variant| [format!("{variant} --yes --json"), variant]);
    lines
        .filter(|variant| {
            Cli::try_parse_from(iter::once("trellis").chain(variant.split(' '))).is_ok()
        })
        .collect()
}

/// A node with queues, messages and a webhook, a second node that is empty, and a working directory
/// with input files.
struct Fixture {
    binary: PathBuf,
    nodes: [Cluster; 2],
    directory: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let binary = trellis_binary().expect("the binary was built");
        let node = || {
            Cluster::builder()
                .settings(&[
                    ("TRELLIS_PUSH_ALLOW", "127.0.0.0/8"),
                    ("TRELLIS_KEEP_RESERVATIONS", "always"),
                ])
                .start()
                .expect("a node")
        };
        let fixture = Self {
            nodes: [node(), node()],
            binary,
            directory: temporary_dir().expect("a directory"),
        };
        let write = |name: &str, text: &str| {
            fs::write(fixture.directory.path().join(name), text).expect("a file")
        };
        write(
            "input",
            &format!("{}\"{}\"", "1\n".repeat(200), "x".repeat(140_000)),
        );
        let (queue, schedule) = (
            "[[queues.consumers]]\nqueue =",
            "[[schedules]]\nname = 'fresh'\ncron =",
        );
        for (name, last) in [
            (
                "good",
                format!("{schedule} '@yearly'\nqueue = 'a'\n[[env.test.queue]]\nname = 'b'"),
            ),
            ("setting", format!("{queue} 'work'\nretention_s = 'soon'")),
            (
                "loop",
                format!("{queue} 'dead'\ndead_letter_queue = 'work'"),
            ),
            ("consumer", format!("{queue} 'work'\nurl = 'nonsense'")),
            ("cron", format!("{schedule} '0 25 * * *'\nqueue = 'a'")),
            ("target", format!("{schedule} '@yearly'\nqueue = 'missing'")),
            ("url", format!("{schedule} '@yearly'\nurl = 'nonsense'")),
        ] {
            write(&format!("{name}.toml"), &format!("{queue} 'a'\n{last}"));
        }
        let token = http_request(
            fixture.nodes[0].api_address(0),
            "POST",
            "/v1/tokens",
            r#"{"name": "test", "rights": ["admin:*"]}"#,
            Duration::from_secs(30),
        );
        let token: Value = serde_json::from_str(&token.expect("a response").body).expect("JSON");
        write("token", token["token"].as_str().expect("a token"));
        for line in [
            "queues create work --max-retries 0 --dead-letter-queue dead --create-dead-letter-queue",
            "queues create de",
            "queues create hook",
            "queues create gone",
            "webhooks set hook --url http://$API/",
            "queues send work 1",
            "queues send work 2",
            "queues send work 3 --key 1 --label a=b",
            "queues create kept --history 1h",
            "queues send kept 4",
            "queues purge kept msg_4",
            "queues pull work --max 2 --timeout 1h",
            "queues fail work 1.1",
            "backup save backup",
            "export backup --binlog log",
            "queues delete gone",
            "queues send kept 5",
            "queues pull kept",
            "queues ack kept 5.1",
            "queues create held --processing-timeout 1h",
            "queues send held 6",
            "schedules create yearly --at 2099-01-01T00:00:00Z --queue work",
        ] {
            let output = fixture.run(line);
            assert!(output.status.success(), "{line}: {output:?}");
        }
        let report = http_request(
            fixture.nodes[0].api_address(0),
            "POST",
            "/v1/queues/kept/messages/5/report",
            r#"{"error": "timeout"}"#,
            Duration::from_secs(30),
        );
        assert_eq!(report.expect("a response").status, 204);
        fixture.orphan_message();
        fixture
    }

    /// Leaves `msg_6` reserved for a worker that has disconnected.
    fn orphan_message(&self) {
        let tube = TubeName::parse(b"held").expect("a name");
        let mut worker = Client::for_tube(self.nodes[0].address(0), &tube).expect("a connection");
        worker.reserve(10).expect("a reply").expect("the message");
        drop(worker);
        wait_until("the node to notice the disconnect", || {
            let output = self.run("queues release held msg_6 --dry-run");
            output.status.success().then_some(()).ok_or(output)
        });
    }

    fn run(&self, line: &str) -> Output {
        let [node, other] = &self.nodes;
        let (api, admin) = (
            node.api_address(0).to_string(),
            node.admin_address(0).to_string(),
        );
        let line = line
            .replace("$API", &api)
            .replace("$ADMIN", &admin)
            .replace("$NODE", &node.address(0).to_string())
            .replace("$OTHER", &other.address(0).to_string());
        let input = fs::File::open(self.directory.path().join("input")).expect("the input");
        clean_command(&self.binary)
            .args(line.split(' '))
            .envs([("TRELLIS_API", api), ("TRELLIS_ADDR", admin)])
            .current_dir(&self.directory)
            .stdin(input)
            .output()
            .expect("it runs")
    }

    /// Captures the state that a command could change. Versions and totals also reveal a change
    /// that was undone.
    fn state(&self) -> Value {
        let read = |path: &str| -> Value {
            let text = get(self.nodes[0].api_address(0), path).expect("a response");
            serde_json::from_str(&text).expect("JSON")
        };
        let list = read("/v1/queues");
        let queues = list["queues"]
            .as_array()
            .expect("queues")
            .iter()
            .filter(|queue| queue["managed"] == true)
            .map(|queue| {
                let name = serde_json::from_value(queue["name"].clone()).expect("a name");
                let mut stats = read(&ShowStats::request(name, ()).encode().target);
                stats["queue"]["oldest_age_s"].take();
                stats["queue"]["last_failure"].take();
                stats["queue"]["status"].take();
                stats["queue"]["waiting"].take();
                stats["queue"]["workers"].take();
                stats["queue"]["workers_found"].take();
                json!([stats["queue"], stats["totals"]])
            });
        let nodes = self.nodes.iter().map(|node| {
            let status = status(node.admin_address(0)).expect("a status");
            json!([status["jobs"], status["members"].as_array().map(Vec::len)])
        });
        let files = fs::read_dir(&self.directory)
            .expect("the directory")
            .flatten()
            .map(|file| {
                (
                    file.path(),
                    file.metadata()
                        .and_then(|metadata| metadata.modified())
                        .ok(),
                )
            });
        json!([
            queues.collect::<Value>(),
            nodes.collect::<Value>(),
            files.collect::<BTreeSet<_>>(),
            read("/v1/schedules"),
            read("/v1/outgoing")
        ])
    }
}

mod long {
    use super::*;

    #[test]
    fn no_variant_of_a_dry_run_changes_anything() {
        let fixture = Fixture::new();
        let before = fixture.state();
        for (name, command) in commands(&Cli::command(), "") {
            let has_dry_run = command
                .get_arguments()
                .any(|arg| arg.get_long() == Some("dry-run"));
            if !has_dry_run || name == NEEDS_SHARDS {
                continue;
            }
            let mut untried: BTreeSet<_> = command.get_arguments().map(Arg::get_id).collect();
            let lines = CHANGES
                .iter()
                .filter(|line| line.starts_with(&format!("{name} ")));
            for variant in lines.flat_map(|line| variants(&format!("{line} --dry-run"), &command)) {
                let output = fixture.run(&variant);
                assert_eq!(fixture.state(), before, "{variant}");
                if !output.status.success() {
                    // An added argument may contradict its line. It then has to succeed with
                    // another line.
                    assert!(!variant.ends_with("--dry-run"), "{variant}: {output:?}");
                    continue;
                }
                let matches = command
                    .clone()
                    .get_matches_from(variant[name.len()..].split(' '));
                untried.retain(|id| {
                    matches.value_source(id.as_str())
                        != Some(clap::parser::ValueSource::CommandLine)
                });
            }
            assert!(
                untried.is_empty(),
                "add a line of `{name}` with {untried:?} to CHANGES, or a value to `sample`"
            );
        }
    }

    #[test]
    fn a_refused_command_changes_nothing() {
        check_refusals(|line, _| BTreeSet::from([line.to_owned()]));
    }
}

mod nightly {
    use super::*;

    #[test]
    fn no_variant_of_a_refused_command_changes_anything() {
        check_refusals(variants);
    }
}

/// Runs the command lines that `expand` derives from each entry of [`REFUSALS`].
fn check_refusals(expand: fn(&str, &Command) -> BTreeSet<String>) {
    let fixture = Fixture::new();
    let before = fixture.state();
    for (name, command) in commands(&Cli::command(), "") {
        let lines: Vec<_> = REFUSALS
            .iter()
            .filter(|(line, _)| line.starts_with(&format!("{name} ")))
            .collect();
        let is_exempt = [READ_ONLY, EXEMPT]
            .iter()
            .any(|list| list.split(", ").any(|listed| listed == name));
        assert_eq!(
            lines.is_empty(),
            is_exempt,
            "`{name}` belongs in one of REFUSALS, READ_ONLY and EXEMPT"
        );
        for (line, cause) in lines {
            let error = String::from_utf8_lossy(&fixture.run(line).stderr).into_owned();
            assert!(error.contains(cause), "{line}: {error}");
            for variant in expand(line, &command) {
                let output = fixture.run(&variant);
                assert!(!output.status.success(), "{variant}: {output:?}");
                assert_eq!(fixture.state(), before, "{variant}");
            }
        }
    }
}
