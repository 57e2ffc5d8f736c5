//! The node's side of a connection from `trellis proxy` (ADR 0022).

use std::{io, sync::Arc, time::Duration};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use trellis_node::{ProxyStatus, SessionJobs, SessionRequest, WriteTag};
use trellis_types::SessionKey;
use trellis_wire::beanstalk::{
    DecodeStep, Decoder, ProtocolError,
    proxy::{HEARTBEAT_INTERVAL_MS, Notice, ProxyMessage, Secret, SessionReport, Welcome},
};

use super::outbox::Outbox;
use crate::{
    node_handle::{NodeHandle, SessionHandle},
    socket::Socket,
};

/// Enough for a hello with an IPv6 address.
const HELLO_BYTES_MAX: usize = 256;

/// How long before each heartbeat to the proxy the node asks the other Raft groups whether the
/// session has reserved jobs. They answer asynchronously, so asking early lets the heartbeat report
/// a fresh result.
const JOB_CHECK_LEAD: Duration = Duration::from_millis(250);

/// A connection whose hello the node has accepted.
pub(super) struct Proxied {
    key: SessionKey,
    /// The tag of the request that comes next.
    next_tag: Option<Box<WriteTag>>,
    /// The proxy has already answered the request that comes next.
    is_next_answered: bool,
    /// The number of bytes that have been read after the hello.
    read_bytes: u64,
    /// That number while the reader waits for input. The proxy compares it with what it has sent.
    waiting_at: Arc<Mutex<Option<u64>>>,
    _notices: AbortOnDropHandle<()>,
}

/// What the reader must do with a line from the proxy.
pub(super) enum ProxyAction {
    Nothing,
    Submit(SessionRequest),
    HangUp,
    /// The client's input has ended.
    End,
}

impl Proxied {
    /// Handles a line of a connection, whose `proxied` state is `None` until its hello has been
    /// accepted.
    pub(super) fn on_message<B: NodeHandle>(
        proxied: &mut Option<Box<Self>>,
        message: ProxyMessage,
        (node, session, outbox): (&B, &B::Session, &Arc<Outbox>),
        body_bytes_max: u32,
    ) -> ProxyAction {
        match (message, proxied.as_deref_mut()) {
            (ProxyMessage::Hello { secret, address }, _) => {
                let opened_at = Instant::now();
                let notice = greeting(node, body_bytes_max);
                outbox.send_notice(&notice);
                if matches!(notice, Notice::Welcome(_)) {
                    let key = session_key(secret);
                    if let Some(identity) = outbox.identity() {
                        identity.set_resuming(node.has_resumable_session(key));
                    }
                    let jobs = session.make_resumable();
                    if let Some(address) = address {
                        outbox.set_proxied_address(address);
                    }
                    let waiting_at = Arc::default();
                    let notices = tokio::spawn(send_notices(
                        node.clone(),
                        Arc::clone(outbox),
                        opened_at,
                        (jobs, Arc::clone(&waiting_at)),
                    ));
                    *proxied = Some(Box::new(Self {
                        key,
                        next_tag: None,
                        is_next_answered: false,
                        read_bytes: 0,
                        waiting_at,
                        _notices: AbortOnDropHandle::new(notices),
                    }));
                }
                ProxyAction::Nothing
            }
            (_, None) => unknown_command(),
            (
                ProxyMessage::Write {
                    write,
                    routing_version,
                    is_repeated,
                },
                Some(proxied),
            ) => {
                proxied.next_tag = Some(Box::new(WriteTag {
                    key: proxied.key,
                    write,
                    routing_version,
                    is_repeated,
                }));
                ProxyAction::Nothing
            }
            (ProxyMessage::Resume(request), Some(proxied)) => {
                if let Some(identity) = outbox.identity() {
                    identity.set_resuming(false);
                }
                ProxyAction::Submit(session.resume_request(proxied.key, request))
            }
            (ProxyMessage::Invalid { error, counter }, _) => {
                ProxyAction::Submit(SessionRequest::Invalid { error, counter })
            }
            (ProxyMessage::HangUp, _) => ProxyAction::HangUp,
            (ProxyMessage::Stopping, _) => {
                session.expect_interruption();
                ProxyAction::HangUp
            }
            (ProxyMessage::End, _) => ProxyAction::End,
            (ProxyMessage::Keep, _) => {
                outbox.keep_connection();
                ProxyAction::Nothing
            }
            (ProxyMessage::Answered, Some(proxied)) => {
                proxied.is_next_answered = true;
                ProxyAction::Nothing
            }
        }
    }

    pub(super) fn on_read(&mut self, count: usize) {
        self.read_bytes += count as u64;
        *self.waiting_at.lock() = None;
    }

    /// Records that the socket has no more input.
    pub(super) fn on_wait(&self) {
        *self.waiting_at.lock() = Some(self.read_bytes);
    }

    /// Returns whether the proxy has already answered the request that was just decoded.
    pub(super) fn take_answered(&mut self) -> bool {
        std::mem::take(&mut self.is_next_answered)
    }

    /// Attaches the preceding write number, if there is one, to a request.
    pub(super) fn number(&mut self, request: SessionRequest) -> SessionRequest {
        match self.next_tag.take() {
            Some(tag) => SessionRequest::Numbered(tag, Box::new(request)),
            None => request,
        }
    }
}

/// Reads a connection's first line. Returns the input if that line is the hello of a session that
/// already exists.
pub(crate) async fn read_resuming_hello(
    node: &impl NodeHandle,
    socket: &Socket,
) -> Option<BytesMut> {
    let (secret, input) = read_hello(socket).await?;
    node.has_resumable_session(session_key(secret))
        .then_some(input)
}

/// Reads at least one line. If it is a hello, returns its secret and all of the input.
pub(super) async fn read_hello(socket: &Socket) -> Option<(Secret, BytesMut)> {
    let mut input = BytesMut::with_capacity(HELLO_BYTES_MAX);
    while !input.contains(&b'\n') && input.len() < HELLO_BYTES_MAX {
        match socket.try_read_buf(&mut input) {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                socket.readable().await.ok()?
            }
            _ => return None,
        }
    }
    let mut decoder = Decoder::new(0);
    decoder.allow_hello();
    decoder.feed(&input);
    if let DecodeStep::Proxy(message) = decoder.step()
        && let ProxyMessage::Hello { secret, .. } = *message
    {
        return Some((secret, input));
    }
    None
}

fn unknown_command() -> ProxyAction {
    ProxyAction::Submit(SessionRequest::Invalid {
        error: ProtocolError::UnknownCommand,
        counter: None,
    })
}

/// Returns the reply to a hello.
fn greeting(node: &impl NodeHandle, body_bytes_max: u32) -> Notice {
    match node.proxy_status() {
        (
            ProxyStatus::Available {
                group,
                heartbeat,
                is_slow,
            },
            Some(cluster),
        ) => Notice::Welcome(Welcome {
            cluster,
            group,
            body_bytes_max,
            heartbeat,
            is_slow,
        }),
        _ => Notice::Unavailable,
    }
}

/// Hashes the secret, so that the log and backups do not reveal it.
fn session_key(secret: Secret) -> SessionKey {
    let hash = trellis_tls::sha256(&secret.0.to_be_bytes());
    let (words, _) = hash.as_chunks();
    SessionKey([words[0], words[1]].map(u64::from_be_bytes))
}

/// Sends heartbeats, and asks the proxy to leave when the node drains or becomes slow, or when the
/// proxy's certificate is about to expire. Never returns.
async fn send_notices(
    node: impl NodeHandle,
    outbox: Arc<Outbox>,
    opened_at: Instant,
    (jobs, waiting_at): (SessionJobs, Arc<Mutex<Option<u64>>>),
) {
    let leave = async {
        node.wait_until_proxy_must_leave(opened_at).await;
        outbox.send_notice(&Notice::Leave);
    };
    // Closing the connection at the expiry would end a session that has a job of another group.
    let renewal = async {
        if let Some(certificate) = outbox.client_certificate() {
            certificate.replacement_due().await;
            outbox.send_notice(&Notice::Leave);
        }
    };
    let heartbeats = async {
        let mut has_jobs = false;
        loop {
            let interval = Duration::from_millis(HEARTBEAT_INTERVAL_MS);
            if has_jobs {
                sleep(interval - JOB_CHECK_LEAD).await;
                jobs.any_remote().await;
                sleep(JOB_CHECK_LEAD).await;
            } else {
                sleep(interval).await;
            }
            let has_remote_jobs = jobs.any_remote().await;
            has_jobs = has_remote_jobs || jobs.any_local();
            let read_bytes = *waiting_at.lock();
            // This comes last, because the report of a node that has fenced itself is wrong.
            if let Some(heartbeat) = node.heartbeat() {
                let report = SessionReport {
                    has_jobs,
                    read_bytes,
                };
                outbox.send_heartbeat(&Notice::Heartbeat(heartbeat, report), has_remote_jobs);
            }
        }
    };
    tokio::join!(leave, heartbeats, renewal);
}
