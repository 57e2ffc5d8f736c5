//! Reads the jobs and tubes of a node at the end of a run, through the beanstalkd protocol.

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

use super::{Environment, RunContext, connection::Connection, convert::Yaml};

/// How many IDs are read beyond the highest one that a client saw. Puts with an unknown outcome may
/// have used them.
const ID_MARGIN: u64 = 64;

/// The number of `stats-job` requests that are sent together.
const PIPELINE_DEPTH: usize = 128;

/// The timeout for one reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the statistics of the plain tubes and their jobs from `node`, trying each job ID that may
/// have been assigned. After an error it starts again, until `timeout` has passed.
pub async fn final_state<P: Environment>(
    shared: &RunContext<P>,
    node: usize,
    timeout: Duration,
) -> Result<FinalState, String> {
    let deadline = Instant::now() + timeout;
    loop {
        match try_read(shared, node, deadline).await {
            Ok(state) => return Ok(state),
            Err(message) if Instant::now() > deadline => {
                return Err(format!(
                    "cannot read the final state of {}: {message}",
                    shared.nodes[node]
                ));
            }
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

async fn try_read<P: Environment>(
    shared: &RunContext<P>,
    node: usize,
    deadline: Instant,
) -> Result<FinalState, String> {
    let mut connection = Connection::open(&shared.environment, node)
        .await
        .map_err(|error| error.to_string())?;
    let t = shared.now();
    let add_margin = |highest: JobId| JobId(highest.0 + ID_MARGIN);
    let (up_to, others_up_to) = shared.highest_ids();
    let up_to = add_margin(up_to);
    let others_up_to: Vec<_> = others_up_to.into_iter().map(add_margin).collect();
    let mut jobs = Vec::new();
    let last = [up_to].into_iter().chain(others_up_to.clone());
    let ids: Vec<u64> = last.flat_map(|last| shared.ids_up_to(last)).collect();
    for ids in ids.chunks(PIPELINE_DEPTH) {
        let mut pending = ids.to_vec();
        while !pending.is_empty() {
            pending = read_jobs(&mut connection, &pending, &mut jobs).await?;
            if !pending.is_empty() && Instant::now() > deadline {
                return Err("the node cannot reach a leader".to_owned());
            }
        }
    }
    // Managed queues are audited by their scenarios.
    jobs.retain(|job| !is_managed(job.tube.as_str()));
    jobs.sort_by_key(|job| job.job);
    let names = match connection.request(Request::ListTubes, REPLY_TIMEOUT).await {
        Ok(Reply::Ok(text)) => Yaml::parse_list(&text),
        other => return Err(format!("list-tubes: {other:?}")),
    };
    let mut tubes = Vec::new();
    for name in names.iter().filter(|name| !is_managed(name)) {
        let name = TubeName::parse(name.as_bytes()).map_err(|error| error.to_string())?;
        match connection
            .request(Request::StatsTube(name), REPLY_TIMEOUT)
            .await
        {
            Ok(Reply::Ok(text)) => tubes.extend(Yaml::parse(&text).tube_stats()),
            Ok(Reply::NotFound) => {}
            other => return Err(format!("stats-tube: {other:?}")),
        }
    }
    let total_jobs = match connection.request(Request::Stats, REPLY_TIMEOUT).await {
        Ok(Reply::Ok(text)) => Yaml::parse(&text).number("total-jobs"),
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

/// Pipelines `stats-job` for `ids` and adds the jobs that exist to `jobs`. Returns the IDs to
/// retry: those that got `INTERNAL_ERROR`, as when no leader is reachable.
async fn read_jobs<S: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut Connection<S>,
    ids: &[u64],
    jobs: &mut Vec<JobStats>,
) -> Result<Vec<u64>, String> {
    let requests: Vec<_> = ids.iter().map(|id| Request::StatsJob(JobId(*id))).collect();
    connection
        .send(&requests, REPLY_TIMEOUT)
        .await
        .map_err(|error| error.description())?;
    let mut pending = Vec::new();
    for id in ids {
        match connection.receive(REPLY_TIMEOUT).await {
            Ok(Reply::NotFound) => {}
            Ok(Reply::InternalError) => pending.push(*id),
            Ok(Reply::Ok(text)) => match Yaml::parse(&text).job_stats() {
                Some(job) => jobs.push(job),
                None => return Err(format!("stats-job {id} cannot be read")),
            },
            other => return Err(format!("stats-job {id}: {other:?}")),
        }
    }
    Ok(pending)
}

/// Whether a queue belongs to a scenario, or to one of its schedules.
fn is_managed(name: &str) -> bool {
    let name = name.strip_prefix(SCHEDULE_QUEUE_PREFIX).unwrap_or(name);
    name.starts_with(QUEUE_PREFIX)
}
