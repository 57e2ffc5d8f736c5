//! The data of the `growth` experiment. Each count is for the usual size, and grows with the size.

use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use self::Fate::{Buried, Dead, Delayed, Done, Failed, Ready, Released};
use crate::api::{Api, BATCH_MESSAGES_MAX, in_parallel};
use crate::client::Client;
use crate::parallel;
use crate::scale::bulk::{open_tube, put};
use crate::scale::{payload, queues};
use crate::servers::api_address;

/// The tubes of shard 1, which are 11% of the tenants at both sizes.
pub(super) const SHARD_1: &str = "tenant.1*";

/// The jobs of `mail`, a converted tube with history, keys and labels.
const MAIL_JOBS: usize = 20_000;
const IN_FLIGHT_JOBS: usize = 200;
/// The jobs of the plain tube `backlog`.
const BACKLOG_JOBS: usize = 5_000;
/// The dead letters of `orders`, which are in `orders-dead`.
const DEAD_LETTERS: usize = 2_000;
/// Small queues like `mail`, called `tenant.N`, each with one job of each fate in [`MIXED`].
const TENANTS: usize = 100;
/// Plain tubes with one job, called `tube.N`.
const TUBES: usize = 1_000;
/// The schedules, tokens, webhooks, empty queues and blocked workers.
const OBJECTS: usize = 50;
/// The distinct keys, job names and error texts.
const KEYS: usize = 1_000;
const NAMES: usize = 50;
const CAUSES: usize = 20;
/// The connections that add jobs. Each waits for the disk after every step of a worker.
const CONNECTIONS: usize = 64;
/// A duration that outlasts any run, for timers that must not expire.
const HOLD_SECONDS: u32 = 43_200;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Ready,
    Delayed,
    Buried,
    /// Buried, with a failure report.
    Dead,
    Done,
    /// Deleted, with a failure report.
    Failed,
    Released,
}

/// The fates of consecutive jobs, so that the jobs of each state are scattered among the others.
const MIXED: &[Fate] = &[
    Ready, Done, Ready, Failed, Ready, Done, Ready, Dead, Ready, Done, Ready, Delayed, Ready,
    Failed, Ready, Done, Ready, Dead, Ready, Done,
];

struct Job {
    id: JobId,
    uuid: String,
    tube: TubeName,
    fate: Fate,
}

pub(super) struct DataSet {
    /// The values of each placeholder that names an object. An entry may use up the object, so each
    /// value is handed out once.
    pub(super) objects: BTreeMap<&'static str, Vec<String>>,
    /// A project file that has every tenant and a schedule for each.
    pub(super) project: String,
    _workers: Vec<Client>,
}

impl DataSet {
    /// Creates `size` times the usual data through the node with the beanstalkd address `node`.
    pub(super) fn create(node: &str, size: usize) -> anyhow::Result<Self> {
        let api = Api::new(&api_address(node)?);
        let tenants = names("tenant.", TENANTS * size);
        create_queues(&api, &tenants)?;

        let filler = Filler { node, size };
        let mail = filler.add(&["mail".into()], MAIL_JOBS * size, MIXED)?;
        filler.add(&["backlog".into()], BACKLOG_JOBS * size, &[Ready, Buried])?;
        filler.add(&["orders".into()], DEAD_LETTERS * size, &[Released])?;
        filler.add(&tenants, MIXED.len(), MIXED)?;
        filler.add(&names("tube.", TUBES * size), 1, &[Ready])?;
        for _ in 0..IN_FLIGHT_JOBS * size / BATCH_MESSAGES_MAX {
            let pull = json!({"max": BATCH_MESSAGES_MAX, "timeout_s": HOLD_SECONDS});
            api.call("POST", "queues/mail/pull", &pull.to_string())?;
        }

        let mut objects = create_objects(&api, node, OBJECTS * size)?;
        let jobs = |fate| mail.iter().filter(move |job| job.fate == fate);
        for (name, fate) in [
            ("ready", Ready),
            ("dead", Dead),
            ("done", Done),
            ("failed", Failed),
        ] {
            let ids = jobs(fate).map(|job| format!("msg_{}", job.id));
            objects.insert(name, ids.collect());
        }
        objects.insert("uuid", jobs(Ready).map(|job| job.uuid.clone()).collect());
        Ok(Self {
            objects,
            project: project(&tenants)?,
            _workers: block_workers(node, OBJECTS * size)?,
        })
    }
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|index| format!("{prefix}{index}")).collect()
}

fn put_object(api: &Api, path: &str, body: &Value) -> anyhow::Result<()> {
    api.call("PUT", path, &body.to_string()).map(drop)
}

fn create_queues(api: &Api, tenants: &[String]) -> anyhow::Result<()> {
    let mut settings = queues::converted_settings();
    settings["from_body"] = json!({"key": ["/customer"], "labels": {"plan": "/plan"}});
    put_object(api, "queues/mail", &settings)?;
    put_object(api, "queues/archive", &settings)?;
    put_object(api, "queues/orders-dead", &json!({}))?;
    let orders = json!({"max_retries": 0, "dead_letter_queue": "orders-dead"});
    put_object(api, "queues/orders", &orders)?;
    in_parallel(tenants.len(), |index| {
        put_object(api, &format!("queues/{}", tenants[index]), &settings)
    })
}

/// Creates `count` objects of each kind, and returns their names by placeholder.
fn create_objects(
    api: &Api,
    node: &str,
    count: usize,
) -> anyhow::Result<BTreeMap<&'static str, Vec<String>>> {
    // The webhooks name the node itself. They are never called, because their queues are empty.
    let webhook = json!({"kind": "url", "url": format!("http://{}/", api_address(node)?)});
    let mut tokens = Vec::new();
    for index in 0..count {
        put_object(api, &format!("queues/spare-{index}"), &json!({}))?;
        put_object(api, &format!("queues/webhook-{index}"), &json!({}))?;
        put_object(api, &format!("queues/webhook-{index}/consumer"), &webhook)?;
        let cron = format!("{} 3 1 * *", index % 60);
        let schedule = json!({"cron": cron, "zone": "Europe/Berlin", "queue": "mail"});
        put_object(api, &format!("schedules/schedule-{index}"), &schedule)?;
        let rights = [format!("read:tenant.{index}")];
        let token = json!({"name": format!("token-{index}"), "rights": rights});
        let token = api.call("POST", "tokens", &token.to_string())?;
        tokens.push(token["id"].as_str().context("no token ID")?.to_owned());
    }
    Ok(BTreeMap::from([
        ("spare", names("spare-", count)),
        ("webhook", names("webhook-", count)),
        ("schedule", names("schedule-", count)),
        ("token", tokens),
    ]))
}

fn project(tenants: &[String]) -> anyhow::Result<String> {
    let mut text = String::new();
    for name in tenants {
        writeln!(text, "[[queues.consumers]]\nqueue = '{name}'")?;
        writeln!(text, "[[schedules]]\nname = '{name}'\nqueue = '{name}'")?;
        writeln!(text, "cron = '@yearly'")?;
    }
    Ok(text)
}

/// Connects workers that each wait for a job in an empty tube.
fn block_workers(node: &str, count: usize) -> anyhow::Result<Vec<Client>> {
    let connect = |tube: &String| {
        let mut worker = open_tube(node, &TubeName::parse(tube.as_bytes())?)?;
        worker.send(&[Request::Reserve])?;
        Ok(worker)
    };
    names("idle-", count).iter().map(connect).collect()
}

/// Adds jobs to tubes.
struct Filler<'a> {
    node: &'a str,
    size: usize,
}

impl Filler<'_> {
    /// Puts `count` jobs into each of `tubes`, and lets them meet `fates` in turn.
    fn add(&self, tubes: &[String], count: usize, fates: &[Fate]) -> anyhow::Result<Vec<Job>> {
        let mut jobs = Vec::new();
        for tube in tubes {
            let tube = TubeName::parse(tube.as_bytes())?;
            jobs.extend(fates.iter().cycle().take(count).map(|fate| Job {
                id: JobId(0),
                uuid: uuid(),
                tube: tube.clone(),
                fate: *fate,
            }));
        }
        let share = jobs.len().div_ceil(CONNECTIONS);
        parallel::map(jobs.chunks_mut(share), |jobs| {
            let mut client = Client::open(self.node)?;
            self.put(&mut client, jobs)?;
            client.pipeline(jobs.iter().flat_map(work), |reply| {
                let is_expected = matches!(
                    reply,
                    Reply::Reserved { .. } | Reply::Deleted | Reply::Buried | Reply::Released
                );
                ensure!(is_expected, "can't finish a job: {reply:?}");
                Ok(())
            })?;
            self.report_failures(jobs)
        })?;
        Ok(jobs)
    }

    /// Puts `jobs`, and fills in their IDs.
    fn put(&self, client: &mut Client, jobs: &mut [Job]) -> anyhow::Result<()> {
        let mut requests = Vec::new();
        for of_tube in jobs.chunk_by(|first, second| first.tube == second.tube) {
            requests.push(Request::Use(of_tube[0].tube.clone()));
            for job in of_tube {
                let delay = if job.fate == Delayed { HOLD_SECONDS } else { 0 };
                requests.push(put(delay, &self.body(&job.uuid).into()));
            }
        }
        let mut jobs = jobs.iter_mut();
        client.pipeline(requests, |reply| {
            match reply {
                Reply::Inserted(id) => jobs.next().context("too many replies")?.id = id,
                Reply::Using(_) => {}
                other => bail!("a put is answered with {other:?}"),
            }
            Ok(())
        })
    }

    /// Returns a Laravel payload of about 500 bytes.
    fn body(&self, uuid: &str) -> String {
        let name = pick(NAMES * self.size);
        let customer = pick(KEYS * self.size);
        let plan = pick(4);
        let padding = format!("{:016x}", payload::random()).repeat(20);
        format!(
            r#"{{"uuid":"{uuid}","displayName":"App\\Jobs\\Job{name}","customer":"customer-{customer}","plan":"{plan}","data":{{"command":"N;"}},"padding":"{padding}"}}"#
        )
    }

    fn report_failures(&self, jobs: &[Job]) -> anyhow::Result<()> {
        let api = Api::new(&api_address(self.node)?);
        for job in jobs.iter().filter(|job| matches!(job.fate, Dead | Failed)) {
            let kind = ["Timeout", "Refused"][pick(2)];
            let error = format!("{kind}{}Exception: job {}", self.cause(), job.id);
            let report = json!({"error": error, "trace": "at Job->handle()\n".repeat(20)});
            let path = format!("queues/{}/messages/msg_{}/report", job.tube, job.id);
            api.call("POST", &path, &report.to_string())?;
        }
        Ok(())
    }

    /// Returns one of the causes as letters, because the server ignores numbers in an error.
    fn cause(&self) -> String {
        let digits = pick(CAUSES * self.size).to_string();
        let letter = |digit| char::from(digit - b'0' + b'p');
        digits.bytes().map(letter).collect()
    }
}

/// Returns the requests with which a worker brings about the fate of `job`.
fn work(job: &Job) -> Vec<Request> {
    let priority = Priority(1024);
    let finish = match job.fate {
        Ready | Delayed => return Vec::new(),
        Done | Failed => Request::Delete(job.id),
        Buried | Dead => Request::Bury {
            job: job.id,
            priority,
        },
        Released => Request::Release {
            job: job.id,
            priority,
            delay: Seconds(0),
        },
    };
    vec![Request::ReserveJob(job.id), finish]
}

fn pick(count: usize) -> usize {
    payload::random() as usize % count
}

fn uuid() -> String {
    let first = payload::random() >> 32;
    let last = payload::random() >> 16;
    format!("{first:08x}-0000-4000-8000-{last:012x}")
}
