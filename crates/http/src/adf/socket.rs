//! `/queue/json` and `/queue/bin`: many pulls may wait on one connection, and what it holds returns when it closes.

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
use trellis_node::{CommandError, Delivered, PullOutcome, Unanswered, Worker};
use trellis_push::Kind;
use trellis_queue::managed::{self, Refusal};
use trellis_service::{
    Caller, OpenSession, Overload, PING_INTERVAL, Permit, UNBUDGETED_BYTES, check_consumer,
    check_owner, command_problem, pull_until, read_body, recheck_consumer,
};
use trellis_types::{Seconds, TubeName, limits};
use trellis_wire::adf::{Action, Done, Encoding, Misread, Request};

use super::{
    actions::{
        Delivery, Outcome, adopt, end, finish, is_no_queue, manage, not_pulled, push, put_back,
        words,
    },
    frames::{hear, tell},
    state::Adf,
};
use crate::{
    api::admission::refuse,
    listener,
    websocket::{Upgrade, WebSocket, going_away, protocol_error},
};

/// Pulls of one connection that wait, or whose messages are not finished.
const PULLS_MAX: usize = 1_000;
/// Bytes of their request ids.
const IDS_BYTES_MAX: usize = 1024 * 1024;
/// A message without an end: only its connection ends a hold.
const FOR_EVER: Seconds = Seconds(u32::MAX);

pub(super) async fn open(
    encoding: Encoding,
    ConnectInfo(client): ConnectInfo<listener::Connection>,
    Extension(caller): Extension<Caller>,
    Extracted(adf): Extracted<Adf>,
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
        let mut connection = Connection::new(adf, caller, encoding);
        if let Some(goodbye) = connection.serve(&mut socket).await {
            socket.send(Message::Close(Some(goodbye))).await;
        }
        connection.leave().await;
        socket.finish_close().await;
    })
}

struct Connection {
    adf: Adf,
    caller: Caller,
    encoding: Encoding,
    /// Those that are not finished, in the order in which they were asked.
    pulls: BTreeMap<u64, Pull>,
    last: u64,
    waits: FuturesUnordered<BoxFuture<'static, (u64, PullOutcome)>>,
    /// Sessions in which nobody waits. They hold what was pulled in them.
    free: Vec<Worker>,
    /// Ends all waits.
    over: watch::Sender<bool>,
    /// This node lets its clients go: nothing new comes.
    leaves: bool,
}

struct Pull {
    request: Request,
    state: State,
    _slot: Permit,
    _id_memory: Permit,
}

enum State {
    Waits,
    /// Its turn to be told comes when all have been told who asked before it in the same queue.
    Came(Result<Box<Delivered>, String>),
    Held(Delivery),
}

impl Connection {
    fn new(adf: Adf, caller: Caller, encoding: Encoding) -> Self {
        Self {
            adf,
            caller,
            encoding,
            pulls: BTreeMap::new(),
            last: 0,
            waits: FuturesUnordered::new(),
            free: Vec::new(),
            over: watch::Sender::new(false),
            leaves: false,
        }
    }

    /// Until the client goes, or has to.
    async fn serve(&mut self, socket: &mut WebSocket) -> Option<CloseFrame> {
        let local = self.adf.local.clone();
        let mut closed = std::pin::pin!(local.closed());
        let mut ping = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        loop {
            let is_idle = |pull: &Pull| matches!(pull.state, State::Waits);
            if self.leaves && self.pulls.values().all(is_idle) {
                return Some(going_away());
            }
            tokio::select! {
                () = &mut closed => return Some(going_away()),
                _ = ping.tick() => {
                    if !socket.send(Message::Ping(Bytes::new())).await {
                        return None;
                    }
                }
                Some((number, waited)) = self.waits.next(), if !self.waits.is_empty() => {
                    self.came(number, waited).await;
                }
                frame = socket.recv() => {
                    let heard = hear(self.encoding, frame, socket);
                    for answer in self.carry_out(&heard.frames).await {
                        let answer = match answer {
                            Ok(answer) => answer,
                            Err(why) => return Some(protocol_error(why)),
                        };
                        if !tell(self.encoding, socket, answer).await {
                            return None;
                        }
                    }
                    if let Some(end) = heard.end {
                        return end;
                    }
                }
            }
            if !self.deliver(socket).await {
                return None;
            }
        }
    }

    /// The answers, in order; an error ends the connection.
    async fn carry_out(&mut self, frames: &[Bytes]) -> Vec<Result<Vec<u8>, &'static str>> {
        let mut answers = Vec::with_capacity(frames.len());
        let mut rest = frames
            .iter()
            .map(|frame| self.encoding.read(frame))
            .collect::<Vec<_>>()
            .into_iter()
            .peekable();
        while let Some(next) = rest.next() {
            let request = match next {
                Ok(request) => request,
                Err(Misread::Answer(answer)) => {
                    answers.push(Ok(answer));
                    continue;
                }
                Err(Misread::Unreadable(why)) => {
                    answers.push(Err(why));
                    break;
                }
            };
            let mut alike = vec![request];
            while let Some(Ok(next)) =
                rest.next_if(|next| next.as_ref().is_ok_and(|next| go_together(&alike[0], next)))
            {
                alike.push(next);
            }
            let said = match alike[0].action {
                _ if let Err(why) = check_owner(&self.adf.local, &alike[0].queue) => {
                    vec![Err(why); alike.len()]
                }
                Action::LeftPush | Action::RightPush => {
                    let pushes: Vec<_> = alike.iter().collect();
                    push(&self.adf.local, &alike[0].queue, &pushes).await
                }
                Action::Delete | Action::LeftCancel | Action::RightCancel => {
                    self.finish(&alike).await
                }
                Action::Pull => match self.pull(&alike[0]).await {
                    Ok(()) => continue,
                    Err(why) => vec![Err(why)],
                },
                _ => vec![manage(&self.adf.local, &self.caller, &alike[0]).await],
            };
            for (request, said) in alike.iter().zip(&said) {
                // Only a pulled message could be unsayable.
                answers.extend(self.encoding.answer(request, said).ok().map(Ok));
            }
        }
        answers
    }

    /// Gets in line.
    async fn pull(&mut self, request: &Request) -> Result<(), String> {
        let id = &request.id;
        if self.pulls.values().any(|pull| pull.request.id == *id) {
            return Err(format!(
                "a pull with requestid {id:?} is still in progress on this connection"
            ));
        }
        let ids: usize = self.pulls.values().map(|pull| pull.request.id.len()).sum();
        if self.pulls.len() >= PULLS_MAX || ids + id.len() > IDS_BYTES_MAX {
            let most = PULLS_MAX;
            return Err(format!(
                "this connection has reached the limit of {most} pulls: finish some first"
            ));
        }
        if self.leaves {
            return Err(
                "this node is disconnecting its clients: connect to another node".to_owned(),
            );
        }
        check_consumer(&self.adf.local, &request.queue, Kind::Pull)
            .await
            .map_err(|why| words(&why, &request.queue))?;
        let slot = self
            .adf
            .local
            .reserve_wait(&self.caller)
            .map_err(|why| words(&why, &request.queue))?;
        // A binary request ID can have 64 KiB, and is kept until the pull is finished.
        let id_memory = match id.len() {
            ..=UNBUDGETED_BYTES => Some(Permit::default()),
            bytes => {
                let account = self.adf.admission.account(&self.caller);
                account.budget.try_reserve(&account.client, bytes)
            }
        };
        let id_memory = id_memory.ok_or_else(|| {
            let why = Overload::Requests.refuse(&self.caller.address());
            words(&why, &request.queue)
        })?;
        let command = command(&self.caller, &request.queue);
        let worker = match self.free.pop() {
            Some(worker) => Ok(worker),
            None => match self.adf.local.worker(&command).await {
                Err(why) if is_no_queue(&why) => match adopt(&self.adf.local, &request.queue).await
                {
                    Ok(()) => self.adf.local.worker(&command).await,
                    Err(why) => Err(why),
                },
                worker => worker,
            },
        };
        let worker = worker.map_err(|why| words(&why, &request.queue))?;
        self.last += 1;
        let pull = Pull {
            request: request.clone(),
            state: State::Waits,
            _slot: slot,
            _id_memory: id_memory,
        };
        self.pulls.insert(self.last, pull);
        self.begin(self.last, worker, command).await;
        Ok(())
    }

    async fn begin(&mut self, number: u64, worker: Worker, command: managed::Pull) {
        let over = self.over.subscribe();
        let waiting = pull_until(worker, command, over).map(move |waited| (number, waited));
        let mut waiting = waiting.boxed();
        // Looked at once it is in line: who asks later comes later.
        match futures::poll!(&mut waiting) {
            std::task::Poll::Ready(waited) => self.waits.push(future::ready(waited).boxed()),
            std::task::Poll::Pending => self.waits.push(waiting),
        }
    }

    /// A wait has ended.
    async fn came(&mut self, number: u64, (worker, answer): PullOutcome) {
        let Some(queue) = self
            .pulls
            .get(&number)
            .map(|pull| pull.request.queue.clone())
        else {
            self.free.extend(worker);
            return;
        };
        let state = match answer {
            Ok(came) => match recheck_consumer(&self.adf.local, &queue, &came).await {
                Ok(()) => {
                    let came = came.into_iter().next().map(Box::new);
                    came.ok_or_else(|| format!("the queue {queue} is empty"))
                }
                Err(why) => Err(words(&why, &queue)),
            },
            Err(CommandError::Refused(Refusal::NoQueue)) => {
                match (adopt(&self.adf.local, &queue).await, worker) {
                    (Ok(()), Some(worker)) => {
                        return self
                            .begin(number, worker, command(&self.caller, &queue))
                            .await;
                    }
                    (adopted, worker) => {
                        self.free.extend(worker);
                        let why = adopted.err().unwrap_or_else(Problem::unexpected);
                        self.set(number, State::Came(Err(words(&why, &queue))));
                        return;
                    }
                }
            }

            Err(CommandError::Unanswered(Unanswered::Unknown)) => {
                // The session is over, and the client is not told: it asks again elsewhere. Others of this queue are not held
                // up by it.
                self.pulls.remove(&number);
                self.leaves = true;
                return;
            }
            Err(why) => Err(words(&command_problem(why), &queue)),
        };
        self.free.extend(worker);
        self.set(number, State::Came(state));
    }

    fn set(&mut self, number: u64, state: State) {
        if let Some(pull) = self.pulls.get_mut(&number) {
            pull.state = state;
        }
    }

    /// The next pull whose client can be told: those of one queue are, in the order in which they were asked.
    fn next(&self) -> Option<u64> {
        let mut waited_for = HashSet::new();
        let found = self.pulls.iter().find(|(_, pull)| match pull.state {
            State::Waits => {
                waited_for.insert(&pull.request.queue);
                false
            }
            State::Came(_) => !waited_for.contains(&pull.request.queue),
            State::Held(_) => false,
        });
        found.map(|(number, _)| *number)
    }

    /// Tells clients what has come; false if this one takes nothing.
    async fn deliver(&mut self, socket: &mut WebSocket) -> bool {
        while let Some(number) = self.next() {
            let Some(mut pull) = self.pulls.remove(&number) else {
                return true;
            };
            let (came, request) = (pull.state, pull.request.clone());
            let State::Came(came) = came else {
                return true;
            };
            let (delivery, said, _room) = match came {
                Err(why) => (None, Err(why), None),
                Ok(came) => {
                    let delivery = Delivery {
                        job: came.message.job,
                        attempt: came.message.attempt,
                    };
                    // Until it has left, it is in memory.
                    let room = self
                        .adf
                        .local
                        .reserve_delivery_memory(&request.queue, came.body.bytes() as usize)
                        .await;
                    let body = match &room {
                        Ok(_) => read_body(came.body).await,
                        Err(overloaded) => Err(overloaded.clone()),
                    };
                    let said = match body {
                        Ok(body) => Ok(Done::Pulled {
                            body,
                            duplications: delivery.attempt.saturating_sub(1),
                            message: delivery.job.0,
                        }),
                        Err(why) => Err(words(&why, &request.queue)),
                    };
                    (Some(delivery), said, room.ok())
                }
            };
            let answer = match self.encoding.answer(&request, &said) {
                Ok(answer) if said.is_ok() => {
                    pull.state = delivery.map_or(State::Waits, State::Held);
                    self.pulls.insert(number, pull);
                    answer
                }
                unsaid => {
                    if let Some(delivery) = delivery {
                        put_back(&self.adf.local, &request.queue, &[delivery]).await;
                    }
                    match unsaid {
                        Ok(failure) => failure,
                        // Words can always be said.
                        Err(why) => {
                            let why: Outcome = Err(why.to_string());
                            self.encoding.answer(&request, &why).unwrap_or_default()
                        }
                    }
                }
            };
            if !tell(self.encoding, socket, answer).await {
                return false;
            }
        }
        true
    }

    /// `delete`, `lcancel` and `rcancel`, in their order.
    async fn finish(&mut self, requests: &[Request]) -> Vec<Outcome> {
        let mut named = HashSet::new();
        let found: Vec<_> = requests
            .iter()
            .map(|request| {
                let found = self.pulls.iter().find_map(|(number, pull)| {
                    let is_meant =
                        pull.request.id == request.id && pull.request.queue == request.queue;
                    match pull.state {
                        State::Held(delivery) if is_meant => Some((*number, delivery)),
                        _ => None,
                    }
                });
                // The second of two is too late.
                found.filter(|(number, _)| named.insert(*number))
            })
            .collect();
        let ends = found.iter().zip(requests).filter_map(|(found, request)| {
            let (_, delivery) = (*found)?;
            Some((delivery, end(request.action)))
        });
        let queue = &requests[0].queue;
        let finished = match named.is_empty() {
            true => Ok(Vec::new()),
            false => finish(&self.adf.local, queue, ends).await,
        };
        let mut finished = finished.map(Vec::into_iter);
        let said = found.iter().zip(requests).map(|(found, request)| {
            let Some((number, _)) = found else {
                return Err(not_pulled(&request.id));
            };
            match &mut finished {
                // It may be tried again.
                Err(why) => Err(words(why, queue)),
                Ok(finished) => {
                    self.pulls.remove(number);
                    match finished.next() {
                        Some(true) => Ok(Done::Plainly),
                        _ => Err(not_pulled(&request.id)),
                    }
                }
            }
        });
        said.collect()
    }

    /// The client is gone: all that it has returns to the left ends, in the order that it had.
    async fn leave(mut self) {
        self.over.send_replace(true);
        while let Some((number, (worker, answer))) = self.waits.next().await {
            self.free.extend(worker);
            if let Ok(came) = answer
                && let Some(came) = came.into_iter().next()
            {
                self.set(number, State::Came(Ok(Box::new(came))));
            }
        }
        let mut held: BTreeMap<&TubeName, Vec<Delivery>> = BTreeMap::new();
        for pull in self.pulls.values() {
            let delivery = match &pull.state {
                State::Held(delivery) => *delivery,
                State::Came(Ok(came)) => Delivery {
                    job: came.message.job,
                    attempt: came.message.attempt,
                },
                _ => continue,
            };
            held.entry(&pull.request.queue).or_default().push(delivery);
        }
        for (queue, messages) in held {
            put_back(&self.adf.local, queue, &messages).await;
        }
        // Only now do its sessions end.
    }
}

/// Whether two requests can be one command.
fn go_together(one: &Request, next: &Request) -> bool {
    let finishes = |action| {
        matches!(
            action,
            Action::Delete | Action::LeftCancel | Action::RightCancel
        )
    };
    let are_alike = (one.action.pushes() && next.action.pushes())
        || (finishes(one.action) && finishes(next.action));
    are_alike && one.queue == next.queue
}

fn command(caller: &Caller, queue: &TubeName) -> managed::Pull {
    managed::Pull {
        tube: queue.clone(),
        max: 1,
        bytes_max: limits::PULLED_BYTES_MAX,
        timeout: Some(FOR_EVER),
        wait: None,
        lease: false,
        request: None,
        only: None,
        runs: false,
        worker: Some(caller.as_worker(trellis_queue::Protocol::WebSocket)),
    }
}
