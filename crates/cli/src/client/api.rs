//! Typed requests to the API.

use std::{
    collections::BTreeSet,
    marker::PhantomData,
    sync::{
        MutexGuard, PoisonError,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use trellis_api::{
    Code, IDEMPOTENCY_KEY, Operation, Precondition, Problem, Request,
    queues::{Queue, QueueQuery},
    routes::{ListQueues, PatchQueue, PutQueue, ShowQueue},
    settings::{ChangedSettings, Settings},
};
use trellis_types::{GroupId, QueuePattern, TubeName};
use ureq::http::HeaderValue;

use super::{
    error::ClientError,
    transport::{Client, Port},
};
use crate::{
    exit::{Exit, Failure},
    output::{notice, print, print_stderr, unreachable_groups_warning},
    slips::{NAME_PAGES_MAX, nearest_name},
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A successful response. It is parsed on demand, so `--json` also works for values that this
/// release does not know.
pub struct Response<T> {
    text: String,
    body: PhantomData<T>,
}

impl<T: DeserializeOwned> Response<T> {
    /// Parses the body.
    pub fn parse(&self) -> Result<T, Failure> {
        self.parse_as()
    }

    /// Parses the body as another type, such as one that keeps unknown fields.
    pub(crate) fn parse_as<U: DeserializeOwned>(&self) -> Result<U, Failure> {
        serde_json::from_str(&self.text).map_err(invalid_response)
    }

    /// Prints the server's text, which preserves numbers of any length.
    pub(crate) fn print(&self) {
        print(&format!("{}\n", self.text));
    }
}

impl Client {
    /// Sends a request to the API.
    pub fn call<O: Operation>(
        &self,
        request: &Request<O>,
    ) -> Result<Response<O::Response>, ClientError> {
        self.call_with_key(request, None)
    }

    /// Sends a request with an optional idempotency key.
    pub fn call_with_key<O: Operation>(
        &self,
        request: &Request<O>,
        key: Option<&str>,
    ) -> Result<Response<O::Response>, ClientError> {
        self.call_without_hint(request, key)
            .map_err(|error| error.with_near_name(|typed| self.near_name(typed)))
    }

    /// Returns the error for a queue that does not exist.
    pub(crate) fn no_queue(&self, name: &str) -> ClientError {
        ClientError::from(Problem::no_queue(name)).with_near_name(|typed| self.near_name(typed))
    }

    fn near_name(&self, typed: &str) -> Option<String> {
        let (names, _) = self.names_for_hints(NAME_PAGES_MAX);
        nearest_name(typed, names.iter()).cloned()
    }

    /// Lists the names of tubes and queues, and returns whether no page is left. They are only for
    /// hints, so errors and unreachable shards are ignored.
    pub(crate) fn names_for_hints(&self, pages_max: usize) -> (Vec<String>, bool) {
        let read_page = |cursor| -> Option<Value> {
            let query = QueueQuery {
                cursor,
                ..QueueQuery::default()
            };
            let raw = ListQueues::request((), ()).with_query(query).encode();
            serde_json::from_str(&self.send(Port::Api, &raw).ok()?.text).ok()
        };
        let mut names = Vec::new();
        let mut next = Some(String::new());
        for _ in 0..pages_max {
            let Some(page) = next.clone().and_then(read_page) else {
                break;
            };
            let queues = page["queues"].as_array().into_iter().flatten();
            names.extend(queues.filter_map(|queue| Some(queue["name"].as_str()?.to_owned())));
            next = page["next"].as_str().map(str::to_owned);
        }
        (names, next.is_none())
    }

    /// Like [`Self::call_with_key`], but does not search for a similar name if the queue is
    /// missing.
    pub fn call_without_hint<O: Operation>(
        &self,
        request: &Request<O>,
        key: Option<&str>,
    ) -> Result<Response<O::Response>, ClientError> {
        let mut raw = request.encode();
        if let Some(key) = key {
            let invalid = |_| Problem::malformed("Idempotency-Key", "invalid idempotency key");
            let key = HeaderValue::from_str(key).map_err(invalid)?;
            raw.headers.insert(IDEMPOTENCY_KEY, key);
        }
        let reply = self.send(Port::Api, &raw)?;
        if !reply.status.is_success() {
            return Err(reply.into());
        }
        self.warn_if_partial(&reply.text);
        Ok(Response {
            text: reply.text,
            body: PhantomData,
        })
    }

    /// Reads a queue or plain tube, if it exists.
    pub fn queue(&self, name: &str) -> Result<Option<Queue>, ClientError> {
        match self.call_without_hint(&ShowQueue::request(queue_name(name)?, ()), None) {
            Err(error) if error.has_code(Code::QueueNotFound) => Ok(None),
            result => Ok(Some(result?.parse()?)),
        }
    }

    /// Reads the settings of a queue; `None` if it does not exist or is a plain tube.
    pub(crate) fn settings(&self, name: &str) -> Result<Option<Settings>, ClientError> {
        Ok(self.queue(name)?.and_then(|queue| queue.settings))
    }

    /// Creates a queue. Fails with `conflict` if it exists.
    pub(crate) fn create_queue(
        &self,
        name: &str,
        settings: ChangedSettings,
    ) -> Result<Response<Queue>, ClientError> {
        let request = PutQueue::request(queue_name(name)?, settings);
        self.write_settings(name, &request.with_precondition(Precondition::Version(0)))
    }

    /// Changes some settings of a queue.
    pub(crate) fn change_queue(
        &self,
        name: &str,
        settings: ChangedSettings,
    ) -> Result<Response<Queue>, ClientError> {
        self.write_settings(name, &PatchQueue::request(queue_name(name)?, settings))
    }

    /// Sends a request with new settings, and reports the progress until they apply to all
    /// messages.
    fn write_settings<O: Operation<Response = Queue>>(
        &self,
        name: &str,
        request: &Request<O>,
    ) -> Result<Response<Queue>, ClientError> {
        thread::scope(|scope| {
            let (_running, finished) = mpsc::channel::<()>();
            scope.spawn(move || {
                while finished.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    let queue = self.queue(name).ok().flatten();
                    if let Some(left) = queue.and_then(|queue| queue.settings_pending) {
                        notice(&format!(
                            "{name}: applying the settings, about {left} messages and keys left"
                        ));
                    }
                }
            });
            let mut response = self.call(request)?;
            while response
                .parse()
                .is_ok_and(|queue| queue.settings_pending.is_some())
            {
                thread::sleep(PROGRESS_INTERVAL);
                // The change is stored, so it outlasts a failure of the cluster.
                match self.call(&ShowQueue::request(queue_name(name)?, ())) {
                    Err(error) if error.is_transient() => notice(&format!(
                        "{name}: the settings are stored, but their progress is unknown; retrying"
                    )),
                    shown => response = shown?,
                }
            }
            Ok(response)
        })
    }

    /// Fails if a shard was missing from any response. A command that changes many queues calls
    /// this last, so that the queues on the reachable shards are still changed.
    pub(crate) fn require_all_shards(&self) -> Result<(), Failure> {
        let shards: Vec<_> = self
            .missed_groups()
            .iter()
            .map(|group| format!("shard {group}"))
            .collect();
        if shards.is_empty() {
            return Ok(());
        }
        let shards = shards.join(" and ");
        let reason = format!("the change has missed any queues of {shards}; run it again");
        Err(Failure::new(Exit::Temporary, reason))
    }

    /// Returns the shards that were missing from any response so far.
    pub(crate) fn silent_groups(&self) -> Vec<GroupId> {
        self.missed_groups().iter().copied().collect()
    }

    /// Adds `silent_groups` to an object that combines several responses, as the API does to a
    /// single one. The field is omitted if every shard has responded.
    pub(crate) fn with_silent_groups(&self, mut report: Value) -> Value {
        let groups = self.silent_groups();
        if !groups.is_empty() {
            report["silent_groups"] = json!(groups);
        }
        report
    }

    fn missed_groups(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.missed_groups
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn warn_if_partial(&self, text: &str) {
        #[derive(serde::Deserialize)]
        struct Partial {
            silent_groups: Vec<GroupId>,
        }
        if text.contains("\"silent_groups\"")
            && let Ok(Partial { silent_groups }) = serde_json::from_str(text)
            && let Some(warning) = unreachable_groups_warning(&silent_groups)
        {
            let mut missed = self.missed_groups();
            if missed.is_empty() {
                print_stderr(&warning);
            }
            missed.extend(silent_groups);
        }
    }
}

pub(crate) fn invalid_response(error: serde_json::Error) -> Failure {
    Failure::new(Exit::Failed, format!("invalid response: {error}"))
}

/// Validates a queue name that the user entered.
pub(crate) fn queue_name(name: &str) -> Result<TubeName, Failure> {
    if QueuePattern::new(name).is_prefix() {
        return Err(Failure::new(
            Exit::Usage,
            format!("{name:?}: this needs one queue, not a pattern"),
        ));
    }
    TubeName::parse(name.as_bytes())
        .map_err(|error| Failure::new(Exit::Usage, format!("{name:?}: {error}")))
}

#[cfg(test)]
mod tests {
    use trellis_api::{
        delivery::Pull,
        routes::{PullMessages, ShowSchedule},
        schedules::ScheduleName,
    };

    use super::*;

    #[test]
    fn a_name_is_one_path_segment() {
        let path_of = |name| {
            let name = queue_name(name).expect("a valid name");
            PullMessages::request(name, Pull::default()).encode().target
        };
        assert_eq!(path_of("mail.eu-1"), "/v1/queues/mail.eu-1/pull");
        assert_eq!(
            path_of("a/b+c;$(d)"),
            "/v1/queues/a%2Fb%2Bc%3B%24%28d%29/pull"
        );
        assert!(queue_name("no such name").is_err());
        let request = ShowSchedule::request(ScheduleName("größe=1&b".into()), ());
        assert_eq!(
            request.encode().target,
            "/v1/schedules/gr%C3%B6%C3%9Fe%3D1%26b"
        );
    }
}
