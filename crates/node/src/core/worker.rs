//! Somebody who takes messages, keeps them while he works, and says what became of them, without a connection of
//! beanstalkd's protocol.

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;
use trellis_queue::Command;
use trellis_types::Seconds;

use super::{
    Core,
    asking::{Heard, LATE_ANSWER, Unanswered, as_answer},
};
use crate::{Answer, Call, CloseReason, Line, Refused, ReplySink, Session};

/// A session for one command after the other. What it holds returns when it is dropped, and when this node dies;
/// that is no failure of the message. [`Self::disconnect`] makes it one.
pub struct Worker {
    session: Session,
    answers: mpsc::UnboundedReceiver<Heard>,
    commit_timeout: Duration,
}

impl Core {
    /// Begins a session that may hold messages.
    ///
    /// # Errors
    ///
    /// [`Refused`]: this node serves nobody now, or has as many requests and workers as it may have.
    pub fn worker(&self) -> Result<Worker, Refused> {
        let (sender, answers) = mpsc::unbounded_channel();
        let line = Line::new(Arc::new(Answers(sender)));
        let id = self.0.with_origin(|origin| origin.enter(line.clone()))?;
        let mut session = Session::new(id, line, self.0.clone());
        session.blames_client = false;
        Ok(Worker {
            session,
            answers,
            commit_timeout: self.0.settings.commit_timeout,
        })
    }
}

impl Worker {
    /// Ends the session because its client's connection broke: the messages that it holds have failed.
    pub fn disconnect(mut self) {
        self.session.blames_client = true;
    }

    /// Has one command carried out. If the future is dropped before the answer, the worker has to be dropped, too:
    /// the answer would be taken for that to the next command.
    ///
    /// # Errors
    ///
    /// [`Unanswered`]; after that the worker is of no use any more.
    pub async fn ask(&mut self, command: Command) -> Result<Answer, Unanswered> {
        let wait = match &command {
            // Without end: whoever waits so long is told when the node lets him go.
            Command::Pull(pull) if pull.wait.is_none() => None,
            Command::Pull(pull) => pull.wait,
            _ => Some(Seconds(0)),
        };
        self.session.submit(&mut vec![Call::Ask(Box::new(command))]);
        let heard = match wait {
            None => self.answers.recv().await,
            Some(wait) => {
                let patience =
                    Duration::from_secs(wait.0.into()) + 2 * self.commit_timeout + LATE_ANSWER;
                let heard = tokio::time::timeout(patience, self.answers.recv()).await;
                heard.unwrap_or(None)
            }
        };
        if !matches!(heard, Some(Ok(_))) {
            // The session has ended, so a further command must fail at once instead of waiting for its timeout.
            self.answers.close();
        }
        as_answer(heard)
    }

    /// Waits for messages until some come, or it is `over`. What comes in that moment comes all the same. The worker is
    /// gone if its session is.
    pub(crate) async fn wait(
        mut self,
        pull: Command,
        over: impl Future<Output = ()>,
    ) -> (Option<Self>, Result<Answer, Unanswered>) {
        let heard = tokio::select! {
            // It is to be in line before anything else is done.
            biased;
            answer = self.ask(pull) => Some(answer),
            () = over => None,
        };
        match heard {
            Some(answer) => (Some(self), answer),
            None => match self.end_wait().await {
                Ok((answer, worker)) => (Some(worker), Ok(answer)),
                Err(why) => (None, Err(why)),
            },
        }
    }

    /// Ends a wait that [`Self::ask`] began and that was given up, and returns what came of it in the last moment.
    async fn end_wait(mut self) -> Result<(Answer, Self), Unanswered> {
        self.session.hung_up();
        let heard = tokio::time::timeout(LATE_ANSWER, self.answers.recv()).await;
        as_answer(heard.unwrap_or(None)).map(|answer| (answer, self))
    }
}

struct Answers(mpsc::UnboundedSender<Heard>);

impl ReplySink for Answers {
    fn deliver(&self, answers: &mut Vec<Answer>) {
        for answer in answers.drain(..) {
            // Nobody may be there any more.
            let _ = self.0.send(Ok(answer));
        }
    }

    fn close(&self, why: CloseReason) {
        let _ = self.0.send(Err(why));
    }
}
