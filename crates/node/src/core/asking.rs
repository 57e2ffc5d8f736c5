//! One question, one answer: for doors whose clients have no connection that would stand for them.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use trellis_queue::{
    Command,
    managed::{End, Order, Settle, Settling},
};
use trellis_types::{Seconds, Timestamp, TubeName};

use super::{Core, reads::read_index};
use crate::{Answer, Call, CloseReason, Line, Refused, ReplySink, Session};

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    /// This node serves nobody now, or has as many requests as it may have. Nothing was done.
    #[error("{0}")]
    Refused(#[from] Refused),
    /// There was no majority in time. Nothing was done.
    #[error("no majority of the nodes is reachable")]
    NoMajority,
    /// It may or may not have been done.
    #[error("the outcome is unknown")]
    Unknown,
}

/// How long somebody who has gone is still waited for.
pub(super) const LATE_ANSWER: Duration = Duration::from_secs(10);
/// Between two looks for a leader.
const NO_LEADER_PAUSE: Duration = Duration::from_millis(50);

impl Core {
    /// Has one command carried out. If the caller goes away before the answer, a wait ends, and messages
    /// that were leased for it are given back, unless the request has a name by which it can be repeated.
    ///
    /// # Errors
    ///
    /// [`Unanswered`]
    pub async fn ask(&self, command: Command) -> Result<Answer, Unanswered> {
        let wait = match &command {
            Command::Pull(pull) => pull.wait.unwrap_or(Seconds(u32::MAX)),
            _ => Seconds(0),
        };
        let leases = match &command {
            Command::Pull(pull) if pull.lease && pull.request.is_none() => Some(pull.tube.clone()),
            _ => None,
        };
        let (sender, answer) = oneshot::channel();
        let sink = Arc::new(OneAnswer(Mutex::new(Some(sender))));
        let line = Line::new(sink);
        *self.0.last_arrival.lock() = Some(crate::now());
        let id = self.0.with_origin(|origin| match command {
            Command::Pull(_) if origin.is_closing => Err(Refused::Closed),
            _ => origin.enter(line.clone()),
        })?;
        let session = Session::new(id, line, self.0.clone());
        session.submit(&mut vec![Call::Ask(Box::new(command))]);
        let mut asked = Asked {
            core: self.clone(),
            waits: Some((session, answer)),
            leases,
        };
        // Who waits is told by the machine when his time is up; without a majority nobody is.
        let patience =
            Duration::from_secs(wait.0.into()) + 2 * self.0.settings.commit_timeout + LATE_ANSWER;
        let Some((_, answer)) = &mut asked.waits else {
            return Err(Unanswered::Unknown);
        };
        let heard = tokio::time::timeout(patience, answer).await;
        asked.waits = None;
        as_answer(heard.ok().and_then(Result::ok))
    }

    /// Waits until this node has applied all that any client was told of before this was called. The
    /// cluster's time then.
    ///
    /// # Errors
    ///
    /// [`Unanswered::NoMajority`]
    pub async fn catch_up(&self) -> Result<Timestamp, Unanswered> {
        let running = self.0.running.get().ok_or(Unanswered::NoMajority)?;
        let limit = self.0.settings.commit_timeout;
        let caught_up = async {
            loop {
                // While there is no leader for a moment, one waits as a command does.
                if let Ok((index, at)) = read_index(&self.0, running).await {
                    let applied = running.consensus.wait_applied(index, limit).await;
                    return applied.map(|()| at).map_err(|_| Unanswered::NoMajority);
                }
                tokio::time::sleep(NO_LEADER_PAUSE).await;
            }
        };
        let caught_up = tokio::time::timeout(limit, caught_up).await;
        caught_up.unwrap_or(Err(Unanswered::NoMajority))
    }
}

/// What comes to somebody who has no connection: an answer, or the end.
pub(super) type Heard = Result<Answer, CloseReason>;

/// What that means to who asked; `None` is nothing in time.
pub(super) fn as_answer(heard: Option<Heard>) -> Result<Answer, Unanswered> {
    match heard {
        Some(Ok(Answer::InternalError)) => Err(Unanswered::NoMajority),
        // A look that found nothing.
        Some(Ok(Answer::TimedOut)) => Ok(Answer::Pulled(Vec::new())),
        Some(Ok(answer)) => Ok(answer),
        Some(Err(_)) | None => Err(Unanswered::Unknown),
    }
}

/// A question under way.
struct Asked {
    core: Core,
    waits: Option<(Session, oneshot::Receiver<Heard>)>,
    /// Of which queue messages may come that would have to be given back.
    leases: Option<TubeName>,
}

impl Drop for Asked {
    fn drop(&mut self) {
        let Some((session, answer)) = self.waits.take() else {
            return;
        };
        let Some(queue) = self.leases.take() else {
            return;
        };
        let core = self.core.clone();
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        runtime.spawn(async move {
            session.hung_up();
            let Ok(Ok(Ok(Answer::Pulled(late)))) = tokio::time::timeout(LATE_ANSWER, answer).await
            else {
                return;
            };
            drop(session);
            let items: Vec<_> = late
                .iter()
                .map(|late| Settling {
                    job: late.message.job,
                    attempt: late.message.attempt,
                    response: None,
                    end: End::Release {
                        delay_ms: 0,
                        order: Order::Own,
                        priority: None,
                    },
                })
                .collect();
            if !items.is_empty() {
                let settle = Settle {
                    tube: queue.clone(),
                    items,
                };
                // Otherwise they return when their leases expire, which is no fault of a worker.
                if core.ask(Command::Settle(Box::new(settle))).await.is_err() {
                    core.report_queue_incident(&queue);
                }
            }
        });
    }
}

/// Takes the one answer.
struct OneAnswer(Mutex<Option<oneshot::Sender<Heard>>>);

impl OneAnswer {
    fn tell(&self, heard: Heard) {
        if let Some(sender) = self.0.lock().take() {
            // Nobody may be there any more.
            let _ = sender.send(heard);
        }
    }
}

impl ReplySink for OneAnswer {
    fn deliver(&self, answers: &mut Vec<Answer>) {
        if let Some(answer) = answers.drain(..).next() {
            self.tell(Ok(answer));
        }
    }

    fn close(&self, why: CloseReason) {
        self.tell(Err(why));
    }
}
