//! A blocking beanstalkd client, which sets up and observes experiments. The load driver generates the loads whose
//! latency is measured.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{Bytes, BytesMut};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::client::{ReplyDecoder, encode_request};
use trellis_wire::beanstalk::{Reply, Request};

use super::progress::Progress;

/// The timeout of a read. It is long because a single `kick` may move ten million jobs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of requests that [`Client::pipeline`] writes at once.
const CHUNK_REQUESTS: usize = 256;

#[derive(Debug)]
pub(super) struct Client {
    stream: TcpStream,
    decoder: ReplyDecoder,
}

impl Client {
    pub(super) fn open(target: &str) -> anyhow::Result<Self> {
        let stream =
            TcpStream::connect(target).with_context(|| format!("can't connect to {target}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self {
            stream,
            decoder: ReplyDecoder::new(),
        })
    }

    pub(super) fn send(&mut self, requests: &[Request]) -> anyhow::Result<()> {
        let mut out = BytesMut::new();
        for request in requests {
            encode_request(request, &mut out);
        }
        self.stream.write_all(&out)?;
        Ok(())
    }

    pub(super) fn receive(&mut self) -> anyhow::Result<Reply> {
        let mut bytes = [0; 16 << 10];
        loop {
            if let Some(reply) = self.decoder.step() {
                return Ok(reply?);
            }
            match self.stream.read(&mut bytes)? {
                0 => bail!("the connection was closed"),
                count => self.decoder.feed(&bytes[..count]),
            }
        }
    }

    pub(super) fn round_trip(&mut self, request: Request) -> anyhow::Result<Reply> {
        self.send(&[request])?;
        self.receive()
    }

    /// Sends all `requests` in chunks, and passes each reply to `on_reply`. It writes a chunk before reading the
    /// replies to the previous one, so that the server always has work.
    pub(super) fn pipeline(
        &mut self,
        requests: impl IntoIterator<Item = Request>,
        on_reply: impl FnMut(Reply) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.pipeline_with_progress(requests, on_reply, |_| {})
    }

    /// Like [`Self::pipeline`], and calls `on_progress` with the number of replies after reading each chunk's replies.
    fn pipeline_with_progress(
        &mut self,
        requests: impl IntoIterator<Item = Request>,
        mut on_reply: impl FnMut(Reply) -> anyhow::Result<()>,
        on_progress: impl Fn(u64),
    ) -> anyhow::Result<()> {
        let mut requests = requests.into_iter();
        let mut in_flight = 0;
        loop {
            let chunk: Vec<Request> = requests.by_ref().take(CHUNK_REQUESTS).collect();
            self.send(&chunk)?;
            for _ in 0..in_flight {
                on_reply(self.receive()?)?;
            }
            on_progress(in_flight as u64);
            in_flight = chunk.len();
            if chunk.is_empty() {
                return Ok(());
            }
        }
    }

    /// Returns the value of `key` in `stats`, or in `stats-tube` if `tube` is given. Returns 0 if the tube does not
    /// exist.
    pub(super) fn stat(&mut self, tube: Option<&TubeName>, key: &str) -> anyhow::Result<u64> {
        let request = tube.map_or(Request::Stats, |tube| Request::StatsTube(tube.clone()));
        match self.round_trip(request)? {
            Reply::Ok(yaml) => {
                let text = String::from_utf8_lossy(&yaml).into_owned();
                let line = text
                    .lines()
                    .find_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
                let value = line.with_context(|| format!("no {key} in the statistics"))?;
                Ok(value.parse()?)
            }
            Reply::NotFound => Ok(0),
            other => bail!("statistics are answered with {other:?}"),
        }
    }
}

/// Builds a put with a delay of `delay` seconds.
pub(super) fn put(delay: u32, body: &Bytes) -> Request {
    Request::Put {
        priority: Priority(1024),
        delay: Seconds(delay),
        ttr: Seconds(600),
        body: body.clone(),
    }
}

/// Puts `count` jobs into `tube`, divided among one concurrent connection per target. `delay` is called for each job.
/// Returns the job IDs of each connection.
pub(super) fn put_many(
    targets: &[String],
    tube: &TubeName,
    count: u64,
    body: &Bytes,
    delay: impl Fn() -> u32 + Sync,
) -> anyhow::Result<Vec<Vec<JobId>>> {
    let progress = Progress::new(count, "jobs put");
    for_each_target(targets, |index, client| {
        let using = client.round_trip(Request::Use(tube.clone()))?;
        ensure!(matches!(using, Reply::Using(_)), "use: {using:?}");
        let share = share(count, targets.len(), index);
        let mut ids = Vec::with_capacity(usize::try_from(share)?);
        let puts = (0..share).map(|_| put(delay(), body));
        let on_reply = |reply| match reply {
            Reply::Inserted(id) => {
                ids.push(id);
                Ok(())
            }
            other => bail!("a put is answered with {other:?}"),
        };
        client.pipeline_with_progress(puts, on_reply, |count| progress.add(count))?;
        Ok(ids)
    })
}

/// Deletes the jobs that [`put_many`] returned.
pub(super) fn delete_many(targets: &[String], jobs: &[Vec<JobId>]) -> anyhow::Result<()> {
    let count = jobs.iter().map(Vec::len).sum::<usize>() as u64;
    let progress = Progress::new(count, "jobs deleted");
    for_each_target(targets, |index, client| {
        let own_jobs = jobs.get(index).map(Vec::as_slice).unwrap_or_default();
        let deletes = own_jobs.iter().map(|job| Request::Delete(*job));
        let on_reply = |reply| {
            ensure!(
                reply == Reply::Deleted,
                "a delete is answered with {reply:?}"
            );
            Ok(())
        };
        client.pipeline_with_progress(deletes, on_reply, |count| progress.add(count))
    })?;
    Ok(())
}

/// Runs `work` concurrently for all targets, each with its index and a new client. Returns the results in the order of
/// `targets`.
pub(super) fn for_each_target<T: Send>(
    targets: &[String],
    work: impl Fn(usize, &mut Client) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = targets
            .iter()
            .enumerate()
            .map(|(index, target)| scope.spawn(move || work(index, &mut Client::open(target)?)))
            .collect();
        threads
            .into_iter()
            .map(|thread| match thread.join() {
                Ok(result) => result,
                Err(_) => bail!("a client thread panicked"),
            })
            .collect()
    })
}

/// Returns the size of part number `index` when `count` is divided into `parts` nearly equal parts.
fn share(count: u64, parts: usize, index: usize) -> u64 {
    let (parts, index) = (parts as u64, index as u64);
    count / parts + u64::from(index < count % parts)
}
