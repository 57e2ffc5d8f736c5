//! Adf over WebSocket: `/queue/json` and `/queue/bin`.
//!
//! A connection may have many pulls at once. Each waits in its own worker session, because a
//! session can wait for only one pull at a time. The pulled message is reserved by that session
//! without a timeout, so the session is kept, and reused for later pulls, until the connection
//! ends.
//!
//! Within a queue, pulls get their responses in request order. When the connection closes, its
//! unsettled messages return to the left end of their queues, in that same order.

use std::collections::{BTreeMap, HashSet};

use axum::{
    Extension,
    body::Bytes,
    extract::{
        ConnectInfo, State as Extracted,
        ws::{CloseFrame, Message},
    },
    response::Response,
};
use futures::{
    FutureExt as _, StreamExt as _,
    future::{self, BoxFuture},
    stream::FuturesUnordered,
};
use tokio::{
    sync::watch,
    time::{Instant, interval_at},
};
use trellis_api::Problem;
use trellis_node::{CommandError, DeliveredMessage, PullOutcome, SubmitError, Worker};
use trellis_push::DeliveryKind;
use trellis_queue::managed::{self, QueueError};
use trellis_service::{
    Caller, OpenSession, Overload, PING_INTERVAL, Permit, UNBUDGETED_BYTES, check_consumer,
    check_owner, command_problem, pull_until, read_body, recheck_consumer,
};
use trellis_types::{Seconds, TubeName};
use trellis_wire::adf::{Action, Encoding, Request, RequestError, Success};

use super::{
    actions::{
        ActionResult, Delivery, convert_tube, disposition_of, error_text, not_pulled_error, push,
        return_to_front, run_queue_action, settle,
    },
    frames::{read_available, send_response},
    state::AdfState,
};
use crate::{
    api::admission::refuse,
    listener,
    websocket::{Upgrade, WebSocket, going_away, protocol_error},
};

/// The maximum number of a connection's pulls that are waiting or have an unsettled message.
const PULLS_MAX: usize = 1_000;
/// The maximum total size of the request IDs of a connection's pulls.
const IDS_BYTES_MAX: usize = 1024 * 1024;
/// The processing timeout of a WebSocket pull. The message stays reserved until it is settled or
/// the connection ends.
const NO_TIMEOUT: Seconds = Seconds(u32::MAX);

pub(super) async fn open(
    encoding: Encoding,
    ConnectInfo(client): ConnectInfo<listener::Connection>,
    Extension(caller): Extension<Caller>,
    Extracted(adf): Extracted<AdfState>,
    upgrade: Upgrade,
) -> Response {
    let slot = match adf.local.reserve_connection(&caller) {
        Ok(slot) => slot,
        Err(problem) => return refuse(problem),
    };
    client.start_upgrade();
    let account = adf.admission.account(&caller);
    upgrade.accept(account, move |mut socket| async move {
        let _open = (OpenSession::register(), slot);
        let mut connection = AdfConnection::new(adf, caller, encoding);
        if let Some(close_frame) = connection.serve(&mut socket).await {
            socket.send(Message::Close(Some(close_frame))).await;
        }
        connection.close().await;
        socket.finish_close().await;
    })
}

struct AdfConnection {
    adf: AdfState,
    caller: Caller,
    encoding: Encoding,
    /// The pulls that are waiting or unsettled, numbered in request order.
    pulls: BTreeMap<u64, PendingPull>,
    last_pull_number: u64,
    /// The waits in progress. Each yields the number of its pull.
    waits: FuturesUnordered<BoxFuture<'static, (u64, PullOutcome)>>,
    /// Worker sessions without a waiting pull. They must stay open, because they hold the
    /// reservations of their earlier pulls.
    idle_workers: Vec<Worker>,
    /// Set to true to cancel all waits.
    cancel: watch::Sender<bool>,
    /// Set when a worker session has ended during a pull. New pulls are then refused, and the
    /// connection closes once it has no message to deliver or settle.
    is_closing: bool,
}

struct PendingPull {
    request: Request,
    state: PullState,
    _slot: Permit,
    _id_memory: Permit,
}

enum PullState {
    /// The pull is waiting for a message.
    Waiting,
    /// The wait has ended with a message or an error text. The response is sent once no earlier
    /// pull of the same queue is waiting.
    Completed(Result<Box<DeliveredMessage>, String>),
    /// The client has received the message and has not settled it.
    Reserved(Delivery),
}

impl AdfConnection {
    fn new(adf: AdfState, caller: Caller, encoding: Encoding) -> Self {
        Self {
            adf,
            caller,
            encoding,
            pulls: BTreeMap::new(),
            last_pull_number: 0,
            waits: FuturesUnordered::new(),
            idle_workers: Vec::new(),
            cancel: watch::Sender::new(false),
            is_closing: false,
        }
    }

    /// Serves the connection until the client disconnects or must be disconnected. Returns the
    /// close frame to send, if any.
    async fn serve(&mut self, socket: &mut WebSocket) -> Option<CloseFrame> {
        let local = self.adf.local.clone();
        let mut closed = std::pin::pin!(local.closed());
        let mut ping = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        // A node that becomes slow dismisses (closes) the connections that were opened before then.
        // Read the time outside the future, because `select!` may serve requests before polling it.
        let opened_at = Instant::now();
        let mut dismissed = std::pin::pin!(async {
            match local.node() {
                Ok(node) => node.data_plane().wait_until_dismissed(opened_at).await,
                Err(_) => future::pending().await,
            }
        });
        let mut is_dismissed = false;
        loop {
            let is_waiting = |pull: &PendingPull| matches!(pull.state, PullState::Waiting);
            if (self.is_closing || is_dismissed) && self.pulls.values().all(is_waiting) {
                return Some(going_away());
            }
            tokio::select! {
                () = &mut closed => return Some(going_away()),
                () = &mut dismissed, if !is_dismissed => is_dismissed = true,
                _ = ping.tick() => {
                    if !socket.send(Message::Ping(Bytes::new())).await {
                        return None;
                    }
                }
                Some((number, outcome)) = self.waits.next(), if !self.waits.is_empty() => {
                    self.on_wait_ended(number, outcome).await;
                }
                frame = socket.recv() => {
                    let received = read_available(self.encoding, frame, socket);
                    for response in self.execute_frames(&received.frames).await {
                        let response = match response {
                            Ok(response) => response,
                            Err(close_frame) => return Some(close_frame),
                        };
                        if !send_response(self.encoding, socket, response).await {
                            return None;
                        }
                    }
                    if let Some(close) = received.close {
                        return close;
                    }
                }
            }
            if !self.deliver(socket).await {
                return None;
            }
        }
    }

    /// Executes the requests in `frames` and returns the encoded responses in order. Consecutive
    /// pushes or settlements for one queue share a command. A pull that starts waiting gets its
    /// response later.
    ///
    /// An `Err` is the frame with which the caller must close the connection.
    async fn execute_frames(&mut self, frames: &[Bytes]) -> Vec<Result<Vec<u8>, CloseFrame>> {
        let mut responses = Vec::with_capacity(frames.len());
        let mut requests = frames
            .iter()
            .map(|frame| self.encoding.decode_request(frame))
            .collect::<Vec<_>>()
            .into_iter()
            .peekable();
        while let Some(next) = requests.next() {
            let request = match next {
                Ok(request) => request,
                Err(RequestError::Invalid(response)) => {
                    responses.push(Ok(response));
                    continue;
                }
                Err(RequestError::Unreadable(error)) => {
                    responses.push(Err(protocol_error(error)));
                    break;
                }
            };
            let mut batch = vec![request];
            while let Some(Ok(next)) =
                requests.next_if(|next| next.as_ref().is_ok_and(|next| can_batch(&batch[0], next)))
            {
                batch.push(next);
            }
            let results = match batch[0].action {
                _ if let Err(error) = check_owner(&self.adf.local, &batch[0].queue) => {
                    vec![Err(error); batch.len()]
                }
                Action::LeftPush | Action::RightPush => {
                    let pushes: Vec<_> = batch.iter().collect();
                    push(&self.adf.local, &batch[0].queue, &pushes).await
                }
                Action::Delete | Action::LeftCancel | Action::RightCancel => {
                    self.settle(&batch).await
                }
                Action::Pull => match self.start_pull(&batch[0]).await {
                    Ok(()) => continue,
                    Err(error) => vec![Err(error)],
                },
                _ => vec![run_queue_action(&self.adf.local, &self.caller, &batch[0]).await],
            };
            // A client takes an error for final, but repeats its request after a close.
            if results.iter().all(Result::is_err) && self.adf.local.refuses_requests() {
                responses.push(Err(going_away()));
                break;
            }
            for (request, results) in batch.iter().zip(&results) {
                // Encoding fails only for a pulled body, and none of these results has one.
                responses.extend(self.encoding.encode_response(request, results).ok().map(Ok));
            }
        }
        responses
    }

    /// Checks the limits and starts the wait of a pull. An error is the text for the client.
    async fn start_pull(&mut self, request: &Request) -> Result<(), String> {
        let id = &request.id;
        if self.pulls.values().any(|pull| pull.request.id == *id) {
            return Err(format!(
                "a pull with requestid {id:?} is still in progress on this connection"
            ));
        }
        let id_bytes: usize = self.pulls.values().map(|pull| pull.request.id.len()).sum();
        if self.pulls.len() >= PULLS_MAX || id_bytes + id.len() > IDS_BYTES_MAX {
            let limit = PULLS_MAX;
            return Err(format!(
                "this connection has reached the limit of {limit} pulls: finish some first"
            ));
        }
        if self.is_closing {
            return Err(
                "this node is disconnecting its clients: connect to another node".to_owned(),
            );
        }
        check_consumer(&self.adf.local, &request.queue, DeliveryKind::Pull)
            .await
            .map_err(|error| error_text(&error, &request.queue))?;
        let slot = self
            .adf
            .local
            .reserve_wait(&self.caller)
            .map_err(|error| error_text(&error, &request.queue))?;
        // A request ID in the binary encoding can have 64 KiB, and is kept until the pull is
        // settled, so a large one counts against the body pool.
        let id_memory = match id.len() {
            ..=UNBUDGETED_BYTES => Some(Permit::default()),
            bytes => {
                let account = self.adf.admission.account(&self.caller);
                (account.budget)().and_then(|budget| budget.try_reserve(&account.owner, bytes))
            }
        };
        let id_memory = id_memory.ok_or_else(|| {
            let error = Overload::Requests.refuse(&self.caller.address());
            error_text(&error, &request.queue)
        })?;
        let command = pull_command(&self.caller, &request.queue);
        let worker = match self.idle_workers.pop() {
            Some(worker) => Ok(worker),
            None => self.adf.local.open_worker(),
        };
        let worker = worker.map_err(|error| error_text(&error, &request.queue))?;
        self.last_pull_number += 1;
        let pull = PendingPull {
            request: request.clone(),
            state: PullState::Waiting,
            _slot: slot,
            _id_memory: id_memory,
        };
        self.pulls.insert(self.last_pull_number, pull);
        self.start_wait(self.last_pull_number, worker, command)
            .await;
        Ok(())
    }

    async fn start_wait(&mut self, number: u64, worker: Worker, command: managed::PullCommand) {
        let cancel = self.cancel.subscribe();
        let waiting = pull_until(worker, command, cancel).map(move |outcome| (number, outcome));
        let mut waiting = waiting.boxed();
        // The first poll submits the pull now, so that pulls join the queue's waiters in request
        // order.
        match futures::poll!(&mut waiting) {
            std::task::Poll::Ready(outcome) => self.waits.push(future::ready(outcome).boxed()),
            std::task::Poll::Pending => self.waits.push(waiting),
        }
    }

    /// Stores the result of a pull's wait. If the queue turns out to be a plain tube, converts it
    /// and waits again.
    async fn on_wait_ended(&mut self, number: u64, (worker, result): PullOutcome) {
        let Some(queue) = self
            .pulls
            .get(&number)
            .map(|pull| pull.request.queue.clone())
        else {
            self.idle_workers.extend(worker);
            return;
        };
        let state = match result {
            Ok(delivered) => match recheck_consumer(&self.adf.local, &queue, &delivered).await {
                Ok(()) => {
                    let delivered = delivered.into_iter().next().map(Box::new);
                    delivered.ok_or_else(|| format!("the queue {queue} is empty"))
                }
                Err(error) => Err(error_text(&error, &queue)),
            },
            Err(CommandError::Refused(QueueError::NoQueue)) => {
                match (convert_tube(&self.adf.local, &queue).await, worker) {
                    (Ok(()), Some(worker)) => {
                        return self
                            .start_wait(number, worker, pull_command(&self.caller, &queue))
                            .await;
                    }
                    (converted, worker) => {
                        self.idle_workers.extend(worker);
                        let error = converted.err().unwrap_or_else(Problem::unexpected);
                        self.set_state(
                            number,
                            PullState::Completed(Err(error_text(&error, &queue))),
                        );
                        return;
                    }
                }
            }

            Err(CommandError::Submit(SubmitError::OutcomeUnknown)) => {
                // The worker session has ended. The pull gets no response; the client can repeat it
                // on another node once the connection closes. Removing it keeps it from blocking
                // later pulls of the same queue.
                self.pulls.remove(&number);
                self.is_closing = true;
                return;
            }
            Err(error) => Err(error_text(&command_problem(error), &queue)),
        };
        self.idle_workers.extend(worker);
        self.set_state(number, PullState::Completed(state));
    }

    fn set_state(&mut self, number: u64, state: PullState) {
        if let Some(pull) = self.pulls.get_mut(&number) {
            pull.state = state;
        }
    }

    /// Returns the first completed pull for which no earlier pull of the same queue is still
    /// waiting.
    fn next_deliverable(&self) -> Option<u64> {
        let mut blocked_queues = HashSet::new();
        let found = self.pulls.iter().find(|(_, pull)| match pull.state {
            PullState::Waiting => {
                blocked_queues.insert(&pull.request.queue);
                false
            }
            PullState::Completed(_) => !blocked_queues.contains(&pull.request.queue),
            PullState::Reserved(_) => false,
        });
        found.map(|(number, _)| *number)
    }

    /// Sends the responses of completed pulls, in order. A message that cannot be read or encoded
    /// returns to the left end. Returns false if the connection has failed.
    async fn deliver(&mut self, socket: &mut WebSocket) -> bool {
        while let Some(number) = self.next_deliverable() {
            let Some(mut pull) = self.pulls.remove(&number) else {
                return true;
            };
            let (delivered, request) = (pull.state, pull.request.clone());
            let PullState::Completed(delivered) = delivered else {
                return true;
            };
            let (delivery, result, _permit) = match delivered {
                Err(error) => (None, Err(error), None),
                Ok(delivered) => {
                    let delivery = Delivery {
                        job: delivered.message.job,
                        attempt: delivered.message.attempt,
                    };
                    // The body counts against the memory budget until the response is sent.
                    let permit = self
                        .adf
                        .local
                        .reserve_delivery_memory(&request.queue, delivered.body.bytes() as usize)
                        .await;
                    let body = match &permit {
                        Ok(_) => read_body(delivered.body).await,
                        Err(overloaded) => Err(overloaded.clone()),
                    };
                    let result = match body {
                        Ok(body) => Ok(Success::Pulled {
                            body,
                            duplications: delivery.attempt.saturating_sub(1),
                            message_id: delivery.job.0,
                        }),
                        Err(error) => Err(error_text(&error, &request.queue)),
                    };
                    (Some(delivery), result, permit.ok())
                }
            };
            let response = match self.encoding.encode_response(&request, &result) {
                Ok(response) if result.is_ok() => {
                    pull.state = delivery.map_or(PullState::Waiting, PullState::Reserved);
                    self.pulls.insert(number, pull);
                    response
                }
                encoded => {
                    if let Some(delivery) = delivery {
                        return_to_front(&self.adf.local, &request.queue, &[delivery]).await;
                    }
                    match encoded {
                        Ok(failure) => failure,
                        // Only a pulled body can fail to encode, so the error text cannot.
                        Err(error) => {
                            let error: ActionResult = Err(error.to_string());
                            self.encoding
                                .encode_response(&request, &error)
                                .unwrap_or_default()
                        }
                    }
                }
            };
            if !send_response(self.encoding, socket, response).await {
                return false;
            }
        }
        true
    }

    /// Executes `delete`, `lcancel` and `rcancel` requests for one queue with one command, and
    /// returns their results in order.
    async fn settle(&mut self, requests: &[Request]) -> Vec<ActionResult> {
        let mut matched = HashSet::new();
        let found: Vec<_> = requests
            .iter()
            .map(|request| {
                let found = self.pulls.iter().find_map(|(number, pull)| {
                    let is_match =
                        pull.request.id == request.id && pull.request.queue == request.queue;
                    match pull.state {
                        PullState::Reserved(delivery) if is_match => Some((*number, delivery)),
                        _ => None,
                    }
                });
                // If two requests name the same pull, only the first one settles it.
                found.filter(|(number, _)| matched.insert(*number))
            })
            .collect();
        let dispositions = found.iter().zip(requests).filter_map(|(found, request)| {
            let (_, delivery) = (*found)?;
            Some((delivery, disposition_of(request.action)))
        });
        let queue = &requests[0].queue;
        let settled = if matched.is_empty() {
            Ok(Vec::new())
        } else {
            settle(&self.adf.local, queue, dispositions).await
        };
        let mut settled = settled.map(Vec::into_iter);
        let results = found.iter().zip(requests).map(|(found, request)| {
            let Some((number, _)) = found else {
                return Err(not_pulled_error(&request.id));
            };
            match &mut settled {
                // The pull is kept, so that the client can retry.
                Err(error) => Err(error_text(error, queue)),
                Ok(settled) => {
                    self.pulls.remove(number);
                    match settled.next() {
                        Some(true) => Ok(Success::Empty),
                        _ => Err(not_pulled_error(&request.id)),
                    }
                }
            }
        });
        results.collect()
    }

    /// Cancels the waits, and returns all unsettled messages to the left ends of their queues, in
    /// the order of their pulls.
    async fn close(mut self) {
        self.cancel.send_replace(true);
        while let Some((number, (worker, result))) = self.waits.next().await {
            self.idle_workers.extend(worker);
            if let Ok(delivered) = result
                && let Some(delivered) = delivered.into_iter().next()
            {
                self.set_state(number, PullState::Completed(Ok(Box::new(delivered))));
            }
        }
        let mut reserved: BTreeMap<&TubeName, Vec<Delivery>> = BTreeMap::new();
        for pull in self.pulls.values() {
            let delivery = match &pull.state {
                PullState::Reserved(delivery) => *delivery,
                PullState::Completed(Ok(delivered)) => Delivery {
                    job: delivered.message.job,
                    attempt: delivered.message.attempt,
                },
                _ => continue,
            };
            reserved
                .entry(&pull.request.queue)
                .or_default()
                .push(delivery);
        }
        for (queue, messages) in reserved {
            return_to_front(&self.adf.local, queue, &messages).await;
        }
        // Dropping `self` ends the worker sessions. Doing that earlier would return the messages to
        // their original positions instead.
    }
}

/// Whether two consecutive requests can share a command: both are pushes or both are settlements,
/// for the same queue.
fn can_batch(first: &Request, next: &Request) -> bool {
    let is_settlement = |action| {
        matches!(
            action,
            Action::Delete | Action::LeftCancel | Action::RightCancel
        )
    };
    let is_same_kind = (first.action.is_push() && next.action.is_push())
        || (is_settlement(first.action) && is_settlement(next.action));
    is_same_kind && first.queue == next.queue
}

fn pull_command(caller: &Caller, queue: &TubeName) -> managed::PullCommand {
    let worker = caller.as_worker(trellis_queue::Protocol::WebSocket);
    managed::PullCommand {
        timeout: Some(NO_TIMEOUT),
        ..managed::PullCommand::new(queue.clone(), worker)
    }
}
