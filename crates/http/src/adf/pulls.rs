//! Adf pulls over HTTP.
//!
//! A client settles a message by the request ID of its pull, possibly on another node, so no
//! connection can hold that state. A pull therefore takes a lease, and stores a [`PullRecord`] as a
//! replicated document (design 16.6) under a hash of the request ID.
//!
//! A record is valid only while its delivery is in flight. Settling deletes it. Records of
//! deliveries that ended otherwise, such as by a timeout, are overwritten or swept later.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trellis_api::{Code, Problem};
use trellis_node::DeliveredMessage;
use trellis_push::DeliveryKind;
use trellis_queue::{
    Machine, Protocol,
    managed::{DocumentKind, Phase, PullCommand},
};
use trellis_service::{
    Caller, Confirmation, LeaseGuard, LocalQueues, Permit, StateView, check_consumer, hash,
    leases_ended, read_body, recheck_consumer,
};
use trellis_types::{JobId, Timestamp, TubeName};
use trellis_wire::adf::{Action, BodyEncodingError, Request, Success};

use super::{
    actions::{
        ActionResult, Delivery, convert_tube, disposition_of, error_text, is_queue_not_found,
        not_pulled_error, settle,
    },
    state::AdfState,
};

/// The minimum time between two sweeps of stale pull records on one node.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of records that one sweep deletes.
const SWEEP_RECORDS_MAX: usize = 1_000;

/// The delivery that a pull received. It is stored as JSON, so the field names are a format.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PullRecord {
    queue: TubeName,
    job: u64,
    attempt: u32,
}

impl PullRecord {
    fn decode(value: &Bytes) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Whether the message is still in flight with this attempt.
    fn is_in_flight(&self, machine: &Machine) -> bool {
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

fn document_name(id: &str) -> String {
    let [first, second] = hash("adf", id.as_bytes());
    format!("{first:016x}{second:016x}")
}

/// Reads the record of a request ID. Returns the document's version, which is 0 if there is none,
/// and the record if its delivery is still in flight.
async fn find_record(local: &LocalQueues, id: &str) -> Result<(u64, Option<PullRecord>), Problem> {
    let name = document_name(id);
    let read = move |replica: &StateView<'_>| {
        let document = replica.machine.document(DocumentKind::Pull, &name)?;
        let record = PullRecord::decode(&document.value);
        let record = record.filter(|record| record.is_in_flight(replica.machine));
        Some((document.version, record))
    };
    Ok(local.read_linearizable(read).await?.unwrap_or_default())
}

/// Stores a record, or deletes it if `record` is `None`. Fails with a conflict unless the document
/// has `version`.
async fn write_record(
    local: &LocalQueues,
    name: &str,
    version: u64,
    record: Option<&PullRecord>,
) -> Result<(), Problem> {
    let value = record.map(|record| serde_json::to_vec(record).unwrap_or_default().into());
    local
        .replace_document(DocumentKind::Pull, name, version, value)
        .await
}

fn id_in_use_error(id: &str) -> String {
    format!("a pull with requestid {id:?} is still in progress")
}

/// Marks a request ID as belonging to a pull that is in progress on this node, until it is dropped.
struct WaitingIdGuard<'a>(&'a AdfState, &'a str);

impl<'a> WaitingIdGuard<'a> {
    fn new(adf: &'a AdfState, id: &'a str) -> Option<Self> {
        let is_new = adf.waiting_ids.lock().insert(id.to_owned());
        // The guard is built only on success, because dropping it would remove the other pull's ID.
        is_new.then(|| Self(adf, id))
    }
}

impl Drop for WaitingIdGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting_ids.lock().remove(self.1);
    }
}

impl AdfState {
    /// Pulls one message, waiting for it if necessary, and records the delivery. The permit covers
    /// the memory of the response.
    pub(super) async fn pull(
        &self,
        caller: &Caller,
        request: &Request,
    ) -> Result<(Success, Permit), String> {
        let problem = |problem: Problem| error_text(&problem, &request.queue);
        let in_use = || id_in_use_error(&request.id);
        let _waiting = WaitingIdGuard::new(self, &request.id).ok_or_else(in_use)?;
        let (_, existing) = find_record(&self.local, &request.id)
            .await
            .map_err(problem)?;
        if existing.is_some() {
            return Err(in_use());
        }
        let Some(delivered) = self
            .wait_for_message(caller, &request.queue)
            .await
            .map_err(problem)?
        else {
            return Err(format!("the queue {} is empty", request.queue));
        };
        let guard = LeaseGuard::new(&self.local, &request.queue, true);
        let record = PullRecord {
            queue: request.queue.clone(),
            job: delivered.message.job.0,
            attempt: delivered.message.attempt,
        };
        let confirmation = Confirmation::of(std::slice::from_ref(&delivered), false);
        let body: Result<_, String> = async {
            let bytes = delivered.body.bytes() as usize;
            let permit = self.local.reserve_delivery_memory(&request.queue, bytes);
            let permit = permit.await.map_err(problem)?;
            self.record_pull(request, &record).await?;
            let body = read_body(delivered.body).await.map_err(problem)?;
            if let Some(confirmation) = confirmation
                && !confirmation.commit(&self.local).await.map_err(problem)?
            {
                return Err(problem(leases_ended()));
            }
            Ok((body, permit))
        }
        .await;
        let release = [(record.delivery(), disposition_of(Action::LeftCancel))];
        if body.is_ok() || settle(&self.local, &request.queue, release).await.is_ok() {
            guard.disarm();
        }
        let (body, permit) = body?;
        let success = Success::Pulled {
            body,
            duplications: record.attempt.saturating_sub(1),
            message_id: record.job,
        };
        Ok((success, permit))
    }

    /// Stores the record of a delivery. Fails if another pull with the same request ID already has
    /// a message in flight.
    async fn record_pull(&self, request: &Request, record: &PullRecord) -> Result<(), String> {
        let problem = |problem: Problem| error_text(&problem, &request.queue);
        self.sweep();
        loop {
            let (version, existing) = find_record(&self.local, &request.id)
                .await
                .map_err(problem)?;
            if existing.is_some() {
                return Err(id_in_use_error(&request.id));
            }
            match write_record(
                &self.local,
                &document_name(&request.id),
                version,
                Some(record),
            )
            .await
            {
                // The document changed since it was read: the stale record was deleted, or another
                // pull took the ID. Read it again.
                Err(error) if error.code() == Code::Conflict => {}
                result => return result.map_err(problem),
            }
        }
    }

    async fn wait_for_message(
        &self,
        caller: &Caller,
        queue: &TubeName,
    ) -> Result<Option<DeliveredMessage>, Problem> {
        check_consumer(&self.local, queue, DeliveryKind::Pull).await?;
        let pull = PullCommand {
            timeout: Some(self.settings.timeout),
            wait: Some(self.settings.wait),
            lease: true,
            // Always provisional, because the record must be stored before the response.
            provisional_after: Some(Timestamp(0)),
            ..PullCommand::new(queue.clone(), caller.as_worker(Protocol::Http))
        };
        let mut result = self.local.execute(pull.clone()).await;
        if result.as_ref().is_err_and(is_queue_not_found) {
            convert_tube(&self.local, queue).await?;
            result = self.local.execute(pull).await;
        }
        let delivered = result?;
        recheck_consumer(&self.local, queue, &delivered).await?;
        Ok(delivered.into_iter().next())
    }

    /// Returns a pulled message to the left end because the client's encoding cannot represent its
    /// body. The result is the error text for the client.
    pub(super) async fn on_encoding_error(
        &self,
        request: &Request,
        error: BodyEncodingError,
    ) -> String {
        match self.settle(request, Action::LeftCancel).await {
            Ok(_) => error.to_string(),
            Err(settle_error) => {
                format!("{error}; the message will return to the queue later ({settle_error})")
            }
        }
    }

    /// Executes `delete`, `lcancel` or `rcancel` for the message that was pulled with the request's
    /// ID.
    pub(super) async fn settle(&self, request: &Request, action: Action) -> ActionResult {
        let problem = |problem: Problem| error_text(&problem, &request.queue);
        let (version, record) = find_record(&self.local, &request.id)
            .await
            .map_err(problem)?;
        let Some(record) = record.filter(|record| record.queue == request.queue) else {
            return Err(not_pulled_error(&request.id));
        };
        let dispositions = [(record.delivery(), disposition_of(action))];
        let settled = settle(&self.local, &record.queue, dispositions).await;
        match settled.map_err(problem)?[..] {
            [true] => {
                // If this fails, a later sweep deletes the record.
                let _ = write_record(&self.local, &document_name(&request.id), version, None).await;
                Ok(Success::Empty)
            }
            _ => Err(not_pulled_error(&request.id)),
        }
    }

    /// Starts a background task that deletes records whose deliveries have ended, unless this node
    /// did so within [`SWEEP_INTERVAL`].
    fn sweep(&self) {
        let now = Instant::now();
        let mut last_sweep = self.last_sweep.lock();
        if last_sweep.is_some_and(|last| now.duration_since(last) < SWEEP_INTERVAL) {
            return;
        }
        *last_sweep = Some(now);
        let local = self.local.clone();
        tokio::spawn(async move {
            let expired = local.read_linearizable(|replica| {
                let documents = replica.machine.documents(DocumentKind::Pull);
                let expired = documents.filter(|document| {
                    let record = PullRecord::decode(&document.value);
                    record.is_none_or(|record| !record.is_in_flight(replica.machine))
                });
                let expired = expired.take(SWEEP_RECORDS_MAX);
                expired
                    .map(|document| (document.name.clone(), document.version))
                    .collect::<Vec<_>>()
            });
            for (name, version) in expired.await.unwrap_or_default() {
                // A conflict is harmless: another node has deleted the record, or the request ID is
                // in use again.
                let _ = write_record(&local, &name, version, None).await;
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
        let record = PullRecord::decode(&json.into()).expect("a pull");
        assert_eq!(serde_json::to_string(&record).expect("JSON"), json);
    }
}
