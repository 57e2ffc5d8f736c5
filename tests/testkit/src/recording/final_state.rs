use std::time::Duration;

use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, sleep},
};
use trellis_checker::{
    history::{FinalState, JobStats},
    workload::scenario::QUEUE_PREFIX,
};
use trellis_types::{JobId, SCHEDULE_QUEUE_PREFIX, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{Place, Shared, connection::Connection, told::Yaml};

/// Ids beyond the largest that anybody was told: puts whose outcome is unknown may have taken them.
const BEYOND: u64 = 64;

/// Questions that are on their way at once.
const AT_ONCE: usize = 128;

/// How long one answer may take.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Reads what a node holds over its own door: every id that can exist, every tube.
///
/// # Errors
///
/// It does not answer within `bound`, in words.
pub async fn final_state<P: Place>(
    shared: &Shared<P>,
    node: usize,
    bound: Duration,
) -> Result<FinalState, String> {
    let until = Instant::now() + bound;
    loop {
        match try_read(shared, node, until).await {
            Ok(state) => return Ok(state),
            Err(words) if Instant::now() > until => {
                return Err(format!(
                    "{} does not tell its final state: {words}",
                    shared.nodes[node]
                ));
            }
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

async fn try_read<P: Place>(
    shared: &Shared<P>,
    node: usize,
    until: Instant,
) -> Result<FinalState, String> {
    let mut connection = Connection::open(&shared.place, node)
        .await
        .map_err(|error| error.to_string())?;
    let t = shared.now();
    let beyond = |newest: JobId| JobId(newest.0 + BEYOND);
    let (up_to, others_up_to) = shared.newest();
    let up_to = beyond(up_to);
    let others_up_to: Vec<_> = others_up_to.into_iter().map(beyond).collect();
    let mut jobs = Vec::new();
    let last = [up_to].into_iter().chain(others_up_to.clone());
    let ids: Vec<u64> = last.flat_map(|last| shared.ids_up_to(last)).collect();
    for ids in ids.chunks(AT_ONCE) {
        let mut open = ids.to_vec();
        while !open.is_empty() {
            open = ask(&mut connection, &open, &mut jobs).await?;
            if !open.is_empty() && Instant::now() > until {
                return Err("it finds no leader to ask".to_owned());
            }
        }
    }
    // Managed queues are audited by their scenarios.
    jobs.retain(|job| !is_managed(job.tube.as_str()));
    jobs.sort_by_key(|job| job.job);
    let names = match connection.ask(Request::ListTubes, ANSWER_MAX).await {
        Ok(Reply::Ok(text)) => Yaml::list(&text),
        other => return Err(format!("list-tubes: {other:?}")),
    };
    let mut tubes = Vec::new();
    for name in names.iter().filter(|name| !is_managed(name)) {
        let name = TubeName::parse(name.as_bytes()).map_err(|error| error.to_string())?;
        match connection.ask(Request::StatsTube(name), ANSWER_MAX).await {
            Ok(Reply::Ok(text)) => tubes.extend(Yaml::read(&text).tube()),
            Ok(Reply::NotFound) => {}
            other => return Err(format!("stats-tube: {other:?}")),
        }
    }
    let total_jobs = match connection.ask(Request::Stats, ANSWER_MAX).await {
        Ok(Reply::Ok(text)) => Yaml::read(&text).number("total-jobs"),
        other => return Err(format!("stats: {other:?}")),
    };
    Ok(FinalState {
        t,
        ended: shared.now(),
        node: shared.nodes[node].clone(),
        applied: 0,
        digest: None,
        digest_at: None,
        up_to,
        others_up_to,
        jobs,
        tubes,
        total_jobs,
    })
}

/// Asks for each of `ids` at once. Returns those that no leader could be asked about just now.
async fn ask<S: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut Connection<S>,
    ids: &[u64],
    jobs: &mut Vec<JobStats>,
) -> Result<Vec<u64>, String> {
    let requests: Vec<_> = ids.iter().map(|id| Request::StatsJob(JobId(*id))).collect();
    connection
        .send(&requests, ANSWER_MAX)
        .await
        .map_err(|silence| silence.words())?;
    let mut open = Vec::new();
    for id in ids {
        match connection.hear(ANSWER_MAX).await {
            Ok(Reply::NotFound) => {}
            Ok(Reply::InternalError) => open.push(*id),
            Ok(Reply::Ok(text)) => match Yaml::read(&text).job() {
                Some(job) => jobs.push(job),
                None => return Err(format!("stats-job {id} cannot be read")),
            },
            other => return Err(format!("stats-job {id}: {other:?}")),
        }
    }
    Ok(open)
}

/// Whether a queue belongs to a scenario, or to one of its schedules.
fn is_managed(name: &str) -> bool {
    let name = name.strip_prefix(SCHEDULE_QUEUE_PREFIX).unwrap_or(name);
    name.starts_with(QUEUE_PREFIX)
}
