//! Pulls over HTTP. They have no connection that would know of them, so the cluster remembers which delivery each got: its
//! client may finish it at any node.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trellis_api::{Code, Problem};
use trellis_node::Delivered;
use trellis_push::Kind;
use trellis_queue::{
    Machine, Protocol,
    managed::{DocumentKind, Phase, Pull},
};
use trellis_service::{
    Caller, LeaseGuard, LocalQueues, Permit, StateView, check_consumer, hash, read_body,
    recheck_consumer,
};
use trellis_types::{JobId, TubeName, limits};
use trellis_wire::adf::{Action, Done, Request, Unsayable};

use super::{
    actions::{Delivery, Outcome, adopt, end, finish, is_no_queue, not_pulled, words},
    state::Adf,
};

/// Between two looks for names whose deliveries are over.
const SWEEP: Duration = Duration::from_secs(60);
/// Names that one look forgets.
const SWEPT_MAX: usize = 1_000;

/// What the cluster remembers of a pull.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pulled {
    queue: TubeName,
    job: u64,
    attempt: u32,
}

impl Pulled {
    fn read(value: &Bytes) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Whether its delivery goes on.
    fn is_live(&self, machine: &Machine) -> bool {
        let message = machine.message(JobId(self.job));
        message.is_some_and(|message| {
            message.phase == Phase::InFlight && message.attempt == self.attempt
        })
    }

    fn delivery(&self) -> Delivery {
        Delivery {
            job: JobId(self.job),
            attempt: self.attempt,
        }
    }
}

fn name_of(id: &str) -> String {
    let [first, second] = hash("adf", id.as_bytes());
    format!("{first:016x}{second:016x}")
}

/// What is remembered under a request id, with its version, if its delivery goes on.
async fn find(local: &LocalQueues, id: &str) -> Result<(u64, Option<Pulled>), Problem> {
    let name = name_of(id);
    let look = move |moment: &StateView<'_>| {
        let document = moment.machine.document(DocumentKind::Pull, &name)?;
        let pulled = Pulled::read(&document.value);
        let pulled = pulled.filter(|pulled| pulled.is_live(moment.machine));
        Some((document.version, pulled))
    };
    Ok(local.read_linearizable(look).await?.unwrap_or_default())
}

async fn remember(
    local: &LocalQueues,
    name: &str,
    version: u64,
    pulled: Option<&Pulled>,
) -> Result<(), Problem> {
    let value = pulled.map(|pulled| serde_json::to_vec(pulled).unwrap_or_default().into());
    local
        .replace_document(DocumentKind::Pull, name, version, value)
        .await
}

fn is_taken(id: &str) -> String {
    format!("a pull with requestid {id:?} is still in progress")
}

/// That a request id waits at this node.
struct Waits<'a>(&'a Adf, &'a str);

impl<'a> Waits<'a> {
    fn new(adf: &'a Adf, id: &'a str) -> Option<Self> {
        let is_new = adf.waiting.lock().insert(id.to_owned());
        // Built only on success: dropping a guard takes the lock and removes the id.
        is_new.then(|| Self(adf, id))
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(self.1);
    }
}

impl Adf {
    /// Gets a message, or waits for one. The permit covers the memory of the response.
    pub(super) async fn pull(
        &self,
        caller: &Caller,
        request: &Request,
    ) -> Result<(Done, Permit), String> {
        let problem = |problem: Problem| words(&problem, &request.queue);
        let taken = || is_taken(&request.id);
        let _waits = Waits::new(self, &request.id).ok_or_else(taken)?;
        let (_, live) = find(&self.local, &request.id).await.map_err(problem)?;
        if live.is_some() {
            return Err(taken());
        }
        let Some(came) = self.wait(caller, &request.queue).await.map_err(problem)? else {
            return Err(format!("the queue {} is empty", request.queue));
        };
        let guard = LeaseGuard::new(&self.local, &request.queue, true);
        let pulled = Pulled {
            queue: request.queue.clone(),
            job: came.message.job.0,
            attempt: came.message.attempt,
        };
        let body: Result<_, String> = async {
            let bytes = came.body.bytes() as usize;
            let permit = self.local.reserve_delivery_memory(&request.queue, bytes);
            let permit = permit.await.map_err(problem)?;
            self.note(request, &pulled).await?;
            Ok((read_body(came.body).await.map_err(problem)?, permit))
        }
        .await;
        let release = [(pulled.delivery(), end(Action::LeftCancel))];
        if body.is_ok() || finish(&self.local, &request.queue, release).await.is_ok() {
            guard.disarm();
        }
        let (body, permit) = body?;
        let done = Done::Pulled {
            body,
            duplications: pulled.attempt.saturating_sub(1),
            message: pulled.job,
        };
        Ok((done, permit))
    }

    /// Remembers what a pull got, unless another one of that name was quicker.
    async fn note(&self, request: &Request, pulled: &Pulled) -> Result<(), String> {
        let problem = |problem: Problem| words(&problem, &request.queue);
        self.sweep();
        loop {
            let (version, live) = find(&self.local, &request.id).await.map_err(problem)?;
            if live.is_some() {
                return Err(is_taken(&request.id));
            }
            match remember(&self.local, &name_of(&request.id), version, Some(pulled)).await {
                // Somebody forgot the old one, or took the name.
                Err(why) if why.code() == Code::Conflict => {}
                done => return done.map_err(problem),
            }
        }
    }

    async fn wait(&self, caller: &Caller, queue: &TubeName) -> Result<Option<Delivered>, Problem> {
        check_consumer(&self.local, queue, Kind::Pull).await?;
        let pull = Pull {
            tube: queue.clone(),
            max: 1,
            bytes_max: limits::PULLED_BYTES_MAX,
            timeout: Some(self.settings.timeout),
            wait: Some(self.settings.wait),
            lease: true,
            request: None,
            only: None,
            runs: false,
            worker: Some(caller.as_worker(Protocol::Http)),
        };
        let mut answer = self.local.execute(pull.clone()).await;
        if answer.as_ref().is_err_and(is_no_queue) {
            adopt(&self.local, queue).await?;
            answer = self.local.execute(pull).await;
        }
        let came = answer?;
        recheck_consumer(&self.local, queue, &came).await?;
        Ok(came.into_iter().next())
    }

    /// The message that was pulled can't be said in the client's encoding.
    pub(super) async fn unsayable(&self, request: &Request, why: Unsayable) -> String {
        match self.finish(request, Action::LeftCancel).await {
            Ok(_) => why.to_string(),
            Err(failed) => format!("{why}; the message will return to the queue later ({failed})"),
        }
    }

    /// `delete`, `lcancel` and `rcancel`.
    pub(super) async fn finish(&self, request: &Request, action: Action) -> Outcome {
        let problem = |problem: Problem| words(&problem, &request.queue);
        let (version, pulled) = find(&self.local, &request.id).await.map_err(problem)?;
        let Some(pulled) = pulled.filter(|pulled| pulled.queue == request.queue) else {
            return Err(not_pulled(&request.id));
        };
        let ends = [(pulled.delivery(), end(action))];
        let finished = finish(&self.local, &pulled.queue, ends).await;
        match finished.map_err(problem)?[..] {
            [true] => {
                // What is left is forgotten later.
                let _ = remember(&self.local, &name_of(&request.id), version, None).await;
                Ok(Done::Plainly)
            }
            _ => Err(not_pulled(&request.id)),
        }
    }

    /// Forgets the names of pulls whose time was over, now and then.
    fn sweep(&self) {
        let now = Instant::now();
        let mut swept = self.swept.lock();
        if swept.is_some_and(|last| now.duration_since(last) < SWEEP) {
            return;
        }
        *swept = Some(now);
        let local = self.local.clone();
        tokio::spawn(async move {
            let over = local.read_linearizable(|moment| {
                let names = moment.machine.documents(DocumentKind::Pull);
                let over = names.filter(|document| {
                    let pulled = Pulled::read(&document.value);
                    pulled.is_none_or(|pulled| !pulled.is_live(moment.machine))
                });
                let over = over.take(SWEPT_MAX);
                over.map(|document| (document.name.clone(), document.version))
                    .collect::<Vec<_>>()
            });
            for (name, version) in over.await.unwrap_or_default() {
                // Another node may have been quicker, or the name is in use again.
                let _ = remember(&local, &name, version, None).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_is_unchanged() {
        let json = r#"{"queue":"q","job":41,"attempt":2}"#;
        let pulled = Pulled::read(&json.into()).expect("a pull");
        assert_eq!(serde_json::to_string(&pulled).expect("JSON"), json);
    }
}
