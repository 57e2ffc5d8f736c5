//! Cron and one-time schedules.

use serde_json::json;
use trellis_api::{
    Code, Operation, Precondition,
    routes::{
        DeleteSchedule, ListSchedules, PauseSchedule, PutSchedule, ResumeSchedule, RunSchedule,
    },
    schedules::{self, NewSchedule, Schedule, ScheduleName},
};

use super::{
    args::{CreateArgs, Missed, SchedulesCommand},
    webhooks::format_secret,
};
use crate::{
    args::CommonArgs,
    client::{Response, invalid_response},
    exit::{Exit, Failure},
    output::{print, table::aligned, value_text},
};

/// `trellis schedules …`
pub fn schedules(command: SchedulesCommand) -> Result<(), Failure> {
    match command {
        SchedulesCommand::Create(args) => create(args),
        SchedulesCommand::List { common } => list(&common),
        SchedulesCommand::Pause { name, common } => {
            let response = call::<PauseSchedule>(&name, &common)?;
            common.print(&response, |_| format!("{name} is paused\n"))
        }
        SchedulesCommand::Resume { name, common } => {
            common.print(&call::<ResumeSchedule>(&name, &common)?, next_runs)
        }
        SchedulesCommand::Run { name, common } => {
            common.print(&call::<RunSchedule>(&name, &common)?, |run| {
                let id = run.id.as_deref().unwrap_or("a message");
                format!("{name} sent {id}\n")
            })
        }
        SchedulesCommand::Remove { name, common } => {
            call::<DeleteSchedule>(&name, &common)?;
            common.print_done(&format!("deleted schedule {name}"));
            Ok(())
        }
    }
}

fn call<O: Operation<Path = ScheduleName, Body = ()>>(
    name: &str,
    common: &CommonArgs,
) -> Result<Response<O::Response>, Failure> {
    let request = O::request(ScheduleName(name.to_owned()), ());
    Ok(common.connect()?.call(&request)?)
}

fn create(args: CreateArgs) -> Result<(), Failure> {
    let body = serde_json::from_str(&args.body)
        .map_err(|error| Failure::new(Exit::Usage, format!("--body is not valid JSON: {error}")))?;
    let has_secret = args.url.is_some() && !args.dry_run;
    let schedule = NewSchedule {
        cron: args.cron,
        zone: args.zone,
        at: args.at,
        queue: args.queue,
        url: args.url,
        body: Some(body),
        priority: None,
        missed: match args.missed {
            Missed::Once => schedules::Missed::Once,
            Missed::Skip => schedules::Missed::Skip,
        },
        paused: false,
    };
    let mut request = PutSchedule::request(ScheduleName(args.name.clone()), schedule);
    request.query.dry_run = args.dry_run;
    if !args.replace && !args.dry_run {
        request.precondition = Precondition::Version(0);
    }
    let response = match args.common.connect()?.call(&request) {
        Err(error) if error.is(Code::Conflict) && error.field().is_none() => {
            let reason = format!(
                "schedule {} already exists: pass --replace to replace it",
                args.name
            );
            return Err(Failure::new(Exit::Failed, reason));
        }
        result => result?,
    };
    args.common.print(&response, |schedule| match has_secret {
        true => format_secret(schedule.secret.as_deref(), &schedule.queue) + &next_runs(schedule),
        false => next_runs(schedule),
    })
}

fn next_runs(Schedule { queue, next, .. }: Schedule) -> String {
    match next.is_empty() {
        true => format!("no further messages will be sent to {queue}\n"),
        false => format!("next messages to {queue}:\n  {}\n", next.join("\n  ")),
    }
}

fn list(common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    let (mut schedules, mut request) = (Vec::new(), ListSchedules::request((), ()));
    loop {
        let page = client.call(&request)?.parse()?;
        schedules.extend(page.schedules);
        match page.next {
            Some(next) => request.query.cursor = next,
            None => break,
        }
    }
    if common.json {
        let schedules = serde_json::to_value(schedules).map_err(invalid_response)?;
        print(&format!("{:#}\n", json!({ "schedules": schedules })));
        return Ok(());
    }
    let mut rows = vec![["schedule", "when", "queue", "next", "last"].map(str::to_owned)];
    rows.extend(schedules.into_iter().map(row));
    print(&aligned(&rows));
    Ok(())
}

fn row(schedule: Schedule) -> [String; 5] {
    let when = match schedule.cron {
        Some(cron) => format!("{cron} ({})", schedule.zone.unwrap_or_default()),
        None => schedule.at.unwrap_or_default(),
    };
    let next = match schedule.paused {
        true => "paused",
        false => schedule.next.first().map_or("over", String::as_str),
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
    [schedule.name, when, schedule.queue, next.to_owned(), last]
}
