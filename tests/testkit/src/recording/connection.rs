//! An asynchronous beanstalkd connection with timeouts.

use std::{io, time::Duration};

use bytes::BytesMut;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout, timeout_at},
};
use trellis_checker::history::Call;
use trellis_types::TubeName;
use trellis_wire::beanstalk::{
    Reply, Request,
    client::{ReplyDecoder, encode_request},
};

use super::{ConnectFuture, Environment, NoReplyError, TubeSelection};

/// The timeout for connecting to a node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A beanstalkd connection that tracks which tubes it uses and watches.
pub(super) struct Connection<S> {
    stream: S,
    decoder: ReplyDecoder,
    tubes: TubeSelection,
}

fn closed_error(error: io::Error) -> NoReplyError {
    NoReplyError::Closed(error.kind().to_string())
}

impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin> Connection<S> {
    pub(super) async fn open(
        environment: &impl Environment<Stream = S>,
        node: usize,
    ) -> io::Result<Self> {
        Self::establish(environment.connect(node)).await
    }

    pub(super) async fn establish(connecting: ConnectFuture<S>) -> io::Result<Self> {
        let connecting = timeout(CONNECT_TIMEOUT, connecting);
        Ok(Self {
            stream: connecting.await.map_err(io::Error::from)??,
            decoder: ReplyDecoder::new(),
            tubes: TubeSelection::default(),
        })
    }

    /// Pipelines `requests` in one write. It times out if the socket does not accept all bytes
    /// within `time_limit`.
    pub(super) async fn send(
        &mut self,
        requests: &[Request],
        time_limit: Duration,
    ) -> Result<(), NoReplyError> {
        let mut out = BytesMut::new();
        for request in requests {
            encode_request(request, &mut out);
        }
        match timeout(time_limit, self.stream.write_all(&out)).await {
            Ok(sent) => sent.map_err(closed_error),
            Err(_) => Err(NoReplyError::TimedOut),
        }
    }

    /// Waits up to `time_limit` for the next reply.
    pub(super) async fn receive(&mut self, time_limit: Duration) -> Result<Reply, NoReplyError> {
        let deadline = Instant::now() + time_limit;
        loop {
            match self.decoder.step() {
                Some(Ok(reply)) => return Ok(reply),
                Some(Err(decode_error)) => {
                    return Err(NoReplyError::Closed(decode_error.to_string()));
                }
                None => {}
            }
            let mut bytes = BytesMut::with_capacity(16 * 1024);
            match timeout_at(deadline, self.stream.read_buf(&mut bytes)).await {
                Err(_) => return Err(NoReplyError::TimedOut),
                Ok(Err(error)) => return Err(closed_error(error)),
                Ok(Ok(0)) => return Err(NoReplyError::Closed("end of input".to_owned())),
                Ok(Ok(_)) => self.decoder.feed(&bytes),
            }
        }
    }

    pub(super) async fn request(
        &mut self,
        request: Request,
        time_limit: Duration,
    ) -> Result<Reply, NoReplyError> {
        self.send(&[request], time_limit).await?;
        self.receive(time_limit).await
    }

    /// Sends the `use`, `watch` and `ignore` commands that `call` needs, and checks their replies.
    pub(super) async fn select_tubes(
        &mut self,
        call: &Call,
        time_limit: Duration,
    ) -> Result<(), NoReplyError> {
        let requests = self.tubes.requests_before(call);
        self.send_tube_requests(requests, time_limit).await
    }

    /// Makes the connection watch exactly `tubes`.
    pub(super) async fn watch(
        &mut self,
        tubes: &[TubeName],
        time_limit: Duration,
    ) -> Result<(), NoReplyError> {
        let requests = self.tubes.watch(tubes);
        self.send_tube_requests(requests, time_limit).await
    }

    async fn send_tube_requests(
        &mut self,
        requests: Vec<Request>,
        time_limit: Duration,
    ) -> Result<(), NoReplyError> {
        for request in requests {
            TubeSelection::check_reply(&self.request(request, time_limit).await?)?;
        }
        Ok(())
    }

    /// Discards input until the server closes the connection or a read fails.
    pub(super) async fn wait_until_closed(&mut self) {
        let mut discarded = [0; 64];
        while !matches!(self.stream.read(&mut discarded).await, Ok(0) | Err(_)) {}
    }
}
