//! A blocking beanstalkd client, which sets up and observes experiments and replays the commands of
//! frameworks. The load driver generates the loads whose latency is measured.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::BytesMut;
use trellis_types::TubeName;
use trellis_wire::beanstalk::client::{ReplyDecoder, encode_request};
use trellis_wire::beanstalk::{Reply, Request};

/// The timeout of a read. It is long because a single `kick` may move ten million jobs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of requests that [`Client::pipeline`] writes at once.
const CHUNK_REQUESTS: usize = 256;

#[derive(Debug)]
pub(crate) struct Client {
    stream: TcpStream,
    decoder: ReplyDecoder,
}

impl Client {
    pub(crate) fn open(target: &str) -> anyhow::Result<Self> {
        let stream =
            TcpStream::connect(target).with_context(|| format!("can't connect to {target}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self {
            stream,
            decoder: ReplyDecoder::new(),
        })
    }

    pub(crate) fn send(&mut self, requests: &[Request]) -> anyhow::Result<()> {
        let mut out = BytesMut::new();
        for request in requests {
            encode_request(request, &mut out);
        }
        self.stream.write_all(&out)?;
        Ok(())
    }

    pub(crate) fn receive(&mut self) -> anyhow::Result<Reply> {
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

    pub(crate) fn round_trip(&mut self, request: Request) -> anyhow::Result<Reply> {
        self.send(&[request])?;
        self.receive()
    }

    /// Sends all `requests` in chunks, and passes each reply to `on_reply`. It writes a chunk
    /// before reading the replies to the previous one, so that the server always has work.
    pub(crate) fn pipeline(
        &mut self,
        requests: impl IntoIterator<Item = Request>,
        on_reply: impl FnMut(Reply) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.pipeline_with_progress(requests, on_reply, |_| {})
    }

    /// Like [`Self::pipeline`], and calls `on_progress` with the number of replies after reading
    /// each chunk's replies.
    pub(crate) fn pipeline_with_progress(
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

    /// Returns the value of `key` in `stats`, or in `stats-tube` if `tube` is given. Returns 0 if
    /// the tube does not exist.
    pub(crate) fn stat(&mut self, tube: Option<&TubeName>, key: &str) -> anyhow::Result<u64> {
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
