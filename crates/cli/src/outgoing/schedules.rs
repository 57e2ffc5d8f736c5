//! Cron and one-time schedules.

use serde::{Deserialize, Serialize};
use serde_json::{json, value::RawValue};
use trellis_api::{
    Code, Operation, Precondition, Problem,
    routes::{
        DeleteSchedule, ListSchedules, PauseSchedule, PutSchedule, ResumeSchedule, RunSchedule,
        ShowSchedule,
    },
    schedules::{self, NewSchedule, Schedule, ScheduleName, schedule_queue_name},
};
use trellis_types::{GroupId, TubeName, shell_word};

use super::{
    args::{CreateArgs, Missed, SchedulesCommand},
    kept_settings::{exact_body, kept_zone},
    webhooks::format_secret,
};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError, Response, invalid_response},
    confirm::{ConfirmArgs, accepts_risk, warn},
    exit::{Exit, Failure},
    output::{check_secret_printed, notice, print, table::align_columns, value_text},
    queues::{Deletion, schedules_of},
};

/// Runs a subcommand of `trellis schedules`.
pub fn schedules(command: SchedulesCommand) -> Result<(), Failure> {
    match command {
        SchedulesCommand::Create(args) => create(args),
        SchedulesCommand::List { common } => list(&common),
        SchedulesCommand::Pause { name, common } => {
            let response = call::<PauseSchedule>(&name, &common)?;
            common.print(&response, |_| format!("{name} is paused\n"))
        }
        SchedulesCommand::Resume { name, common } => {
            common.print(&call::<ResumeSchedule>(&name, &common)?, format_next_runs)
        }
        SchedulesCommand::Run { name, common } => {
            common.print(&call::<RunSchedule>(&name, &common)?, |run| {
                let id = run.id.as_deref().unwrap_or("a message");
                format!("{name} sent {id}\n")
            })
        }
        SchedulesCommand::Remove {
            name,
            confirm,
            common,
        } => remove(&name, &confirm, &common),
    }
}

fn call<O: Operation<Path = ScheduleName, Body = ()>>(
    name: &str,
    common: &CommonArgs,
) -> Result<Response<O::Response>, Failure> {
    let request = O::request(ScheduleName(name.to_owned()), ());
    Ok(common.connect()?.call(&request)?)
}

/// The runs that a removed schedule leaves in its own queue.
#[derive(Default, Serialize)]
struct LeftRuns {
    pending_runs: u64,
    buried_runs: u64,
    runs_deleted: bool,
}

fn remove(name: &str, confirm: &ConfirmArgs, common: &CommonArgs) -> Result<(), Failure> {
    let queue = schedule_queue_name(name).map_err(ClientError::from)?;
    let verb = if confirm.dry_run {
        call::<ShowSchedule>(name, common)?;
        "would delete"
    } else {
        call::<DeleteSchedule>(name, common)?;
        "deleted"
    };
    if !common.json {
        print(&format!("{verb} schedule {name}\n"));
    }
    let runs = offer_to_delete_runs(&common.connect()?, &queue, confirm)
        .map_err(|failure| failure.context(format!("{verb} the schedule, but not its runs")))?;
    if common.json {
        print(&format!("{}\n", json!(runs)));
    } else if runs.runs_deleted {
        print(&format!("{verb} its runs\n"));
    } else if runs.pending_runs + runs.buried_runs > 0 {
        let queue = shell_word(&queue);
        print(&format!(
            "its runs remain: to delete them, run `trellis queues delete {queue}`\n"
        ));
    }
    Ok(())
}

fn offer_to_delete_runs(
    client: &Client,
    name: &TubeName,
    confirm: &ConfirmArgs,
) -> Result<LeftRuns, Failure> {
    let queue = client.queue(name.as_str())?;
    let Some(queue) = queue.filter(|queue| queue.consumer.is_some()) else {
        return Ok(LeftRuns::default());
    };
    let mut runs = LeftRuns {
        pending_runs: queue.ready + queue.delayed + queue.in_flight,
        buried_runs: queue.buried,
        runs_deleted: false,
    };
    if runs.pending_runs + runs.buried_runs == 0 {
        return Ok(runs);
    }
    let summary = format!(
        "{name} has runs that were not delivered: {} still being tried, {} buried",
        runs.pending_runs, runs.buried_runs
    );
    if confirm.dry_run {
        warn(&summary);
        runs.runs_deleted = confirm.yes;
    } else if schedules_of(client, name)?.count > 0 {
        warn(&format!("{summary}; another schedule sends to that queue"));
    } else {
        let deletion = Deletion::prepare(client, name.clone(), confirm)?;
        // The schedule is deleted either way, so a missing terminal only declines the offer.
        let answer = accepts_risk(&summary, "delete these runs", confirm);
        runs.runs_deleted = answer.unwrap_or(confirm.yes);
        if runs.runs_deleted {
            deletion.execute(client, confirm)?;
        }
    }
    Ok(runs)
}

/// Moves the positional argument to `name` or `cron`, depending on the other flags.
fn normalize(args: &mut CreateArgs) -> Result<(), Failure> {
    let usage = |reason: String| Failure::new(Exit::Usage, reason);
    match args.name_or_cron.take() {
        Some(first) if args.cron.is_none() && args.at.is_none() => {
            if !first.starts_with('@') && !first.contains(char::is_whitespace) {
                return Err(usage(format!("schedule {first:?} needs --cron or --at")));
            }
            args.cron = Some(first);
        }
        Some(_) if args.name.is_some() => return Err(usage("the name is given twice".to_owned())),
        first => args.name = args.name.take().or(first),
    }
    Ok(())
}

/// Derives a name from a hash of the schedule, so that repeating the command creates no duplicate.
fn derive_name(args: &CreateArgs) -> String {
    let body = args.body.as_deref().unwrap_or("null");
    let identity = json!([args.cron, args.zone, args.at, args.queue, args.url, body]);
    let [a, b, c, d, ..] = trellis_tls::sha256(identity.to_string().as_bytes());
    format!("schedule-{:08x}", u32::from_be_bytes([a, b, c, d]))
}

/// Reads a schedule, if it exists.
pub(crate) fn find(client: &Client, name: &ScheduleName) -> Result<Option<Schedule>, ClientError> {
    match client.call(&ShowSchedule::request(name.clone(), ())) {
        Err(error) if error.has_code(Code::ScheduleNotFound) => Ok(None),
        result => Ok(Some(result?.parse()?)),
    }
}

fn create(mut args: CreateArgs) -> Result<(), Failure> {
    normalize(&mut args)?;
    let name = args.name.clone().unwrap_or_else(|| derive_name(&args));
    schedule_queue_name(&name).map_err(ClientError::from)?;
    let body = (args.body.as_deref().map(serde_json::from_str).transpose())
        .map_err(|error| Failure::new(Exit::Usage, format!("--body is not valid JSON: {error}")))?;
    let has_secret = args.url.is_some() && !args.dry_run;
    let client = args.common.connect()?;
    let path = ScheduleName(name.clone());
    let current = if args.replace {
        find(&client, &path)?
    } else {
        None
    };
    let mut schedule = NewSchedule {
        cron: args.cron,
        zone: args.zone,
        at: args.at,
        queue: args.queue,
        url: args.url,
        body,
        priority: None,
        missed: match args.missed {
            Some(Missed::Once) => schedules::Missed::Once,
            Some(Missed::Skip) => schedules::Missed::Skip,
            None => current.as_ref().map(|old| old.missed).unwrap_or_default(),
        },
        paused: None,
    };
    if let Some(current) = &current {
        schedule.zone = (schedule.zone).or_else(|| kept_zone(current, schedule.cron.as_deref()));
        schedule.priority = Some(current.priority);
        if schedule.body.is_none() {
            schedule.body = Some(exact_body(current).map_err(invalid_response)?);
        }
    }
    let mut request = PutSchedule::request(path, schedule);
    request.query.dry_run = args.dry_run;
    // The request repeats the omitted settings, so it would undo a later change of them.
    if !args.dry_run
        && let Some(version) = current.map_or(Some(0), |current| current.version)
    {
        request.precondition = Precondition::Version(version);
    }
    let response = match client.call(&request) {
        Err(error) if error.has_code(Code::Conflict) && error.field().is_none() => {
            let reason = if args.replace {
                format!("someone has just changed schedule {name}: repeat the command")
            } else {
                format!("schedule {name} already exists: pass --replace to replace it")
            };
            return Err(Failure::new(Exit::Failed, reason));
        }
        result => result?,
    };
    // Check the target queue here. The cluster skips that check in a dry run, because
    // `trellis apply` previews schedules whose queues it has not created yet.
    if args.dry_run
        && let Some(queue) = &request.body.queue
    {
        let error = match client.queue(queue) {
            Ok(None) => Some(client.no_queue(queue)),
            Ok(Some(found)) if !found.managed => Some(Problem::plain_tube(queue).into()),
            _ => None,
        };
        if let Some(error) = error {
            notice(&format!("warning: {}", error.failure.message));
        }
    }
    for warning in response
        .parse()
        .map(|created| created.warnings)
        .unwrap_or_default()
    {
        notice(&format!("warning: {warning}"));
    }
    if args.name.is_none() && !args.common.json {
        print(&format!("the schedule is named {name}\n"));
    }
    args.common.print(&response, |schedule| {
        if has_secret {
            format_secret(schedule.secret.as_deref(), &schedule.queue) + &format_next_runs(schedule)
        } else {
            format_next_runs(schedule)
        }
    })?;
    if has_secret && response.parse()?.secret.is_some() {
        check_secret_printed()?;
    }
    Ok(())
}

/// The next run times in the schedule's zone, so that they match its cron expression.
fn next_times(schedule: &Schedule) -> &[String] {
    if schedule.next_local.is_empty() {
        &schedule.next
    } else {
        &schedule.next_local
    }
}

fn format_next_runs(schedule: Schedule) -> String {
    let (queue, next) = (&schedule.queue, next_times(&schedule));
    if schedule.paused {
        let name = shell_word(&schedule.name);
        format!("the schedule is paused: to resume it, run `trellis schedules resume {name}`\n")
    } else if next.is_empty() {
        format!("no further messages will be sent to {queue}\n")
    } else {
        format!("next messages to {queue}:\n  {}\n", next.join("\n  "))
    }
}

/// A page of unparsed schedules, so that `--json` keeps unknown fields and long numbers.
#[derive(Serialize, Deserialize)]
struct Page {
    schedules: Vec<Box<RawValue>>,
    #[serde(skip_serializing)]
    next: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    silent_groups: Vec<GroupId>,
}

fn list(common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    let (mut schedules, mut request) = (Vec::new(), ListSchedules::request((), ()));
    loop {
        let page: Page = client.call(&request)?.parse_as()?;
        schedules.extend(page.schedules);
        match page.next {
            Some(next) => request.query.cursor = next,
            None => break,
        }
    }
    if common.json {
        let all = serde_json::to_string_pretty(&Page {
            schedules,
            next: None,
            silent_groups: client.silent_groups(),
        });
        print(&format!("{}\n", all.map_err(invalid_response)?));
        return Ok(());
    }
    let mut rows = vec![["schedule", "when", "queue", "next", "last"].map(str::to_owned)];
    for schedule in schedules {
        rows.push(row(
            serde_json::from_str(schedule.get()).map_err(invalid_response)?
        ));
    }
    print(&align_columns(&rows));
    Ok(())
}

fn row(schedule: Schedule) -> [String; 5] {
    let next = match (schedule.paused, next_times(&schedule).first()) {
        (true, _) => "paused".to_owned(),
        (_, Some(time)) => time.clone(),
        (_, None) if schedule.cron.is_some() => "unknown".to_owned(),
        (_, None) if schedule.last_at.is_none() && schedule.error.is_some() => "overdue".to_owned(),
        (_, None) => "finished".to_owned(),
    };
    let when = match schedule.cron {
        Some(cron) => format!("{cron} ({})", schedule.zone.unwrap_or_default()),
        None => schedule.at.unwrap_or_default(),
    };
    let mut last = match schedule.last_status {
        Some(status) => format!(
            "{} {}",
            value_text(&json!(status)),
            schedule.last_at.unwrap_or_default()
        ),
        None => "-".to_owned(),
    };
    if let Some(error) = schedule.error {
        last += &format!("; error: {}", error.replace(char::is_control, " "));
    }
    [schedule.name, when, schedule.queue, next, last]
}
