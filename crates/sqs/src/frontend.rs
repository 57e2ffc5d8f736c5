//! The path of a client's request: authenticate it before its body is read, verify its signature, then execute it.

use std::{net::SocketAddr, time::SystemTime};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, request::Parts};
use tokio::time::sleep;
use trellis_api::{Code, Problem, RawResponse};
use trellis_service::{Authenticator, Caller, QueueService, VERIFY_INTERVAL};

use crate::{
    action::{Action, TARGET_HEADER},
    context::Context,
    dispatch,
    endpoint::{Endpoint, SqsSettings},
    error::{Error, Kind, Result, code_of, query_protocol_refusal},
    messages::{content::is_trace_header, receive},
    metrics,
    signature::Authorization,
};

const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// The SQS protocol on one port.
pub struct Frontend {
    service: QueueService,
    authenticator: Authenticator,
    settings: SqsSettings,
}

/// A request that has passed the checks of its headers, so its body may be read.
pub struct AdmittedRequest {
    /// The client. The request's signature has not been verified yet.
    pub caller: Caller,
    /// The requested action.
    pub action: Action,
    /// The secret and the time of the signature; `None` if the port trusts the client.
    signing: Option<(String, SystemTime)>,
}

impl Frontend {
    /// Creates a frontend that serves the queues of all groups.
    pub fn new(service: QueueService, authenticator: Authenticator, settings: SqsSettings) -> Self {
        Self {
            service,
            authenticator,
            settings,
        }
    }

    /// Checks everything that does not depend on the body. The caller must pass an error response to [`Self::finish`].
    pub async fn admit(
        &self,
        address: SocketAddr,
        request: &Parts,
    ) -> Result<AdmittedRequest, Box<RawResponse>> {
        if request.method != Method::POST || !request.headers.contains_key(TARGET_HEADER) {
            return Err(Box::new(query_protocol_refusal()));
        }
        let admitted = self.authenticate(address, &request.headers).await;
        admitted.map_err(|error| Box::new(error.into_internal_response()))
    }

    async fn authenticate(
        &self,
        address: SocketAddr,
        headers: &HeaderMap,
    ) -> Result<AdmittedRequest> {
        let action = Action::of_headers(headers);
        let action = action.ok_or_else(|| {
            Kind::InvalidAction.error("X-Amz-Target does not name an action of SQS")
        })?;
        let authorization = Authorization::parse(headers);
        let key_id = authorization.as_ref().ok().map(|parsed| parsed.key_id);
        let caller = self
            .authenticator
            .authenticate_key(address, headers, key_id)
            .await;
        let is_settlement = matches!(
            action,
            Action::DeleteMessage
                | Action::DeleteMessageBatch
                | Action::ChangeMessageVisibility
                | Action::ChangeMessageVisibilityBatch
        );
        if is_settlement && caller.is_err() {
            self.authenticator.report_unverified_settlement();
        }
        let caller = caller?;
        if caller.is_identified() && !caller.has_token() {
            return Ok(AdmittedRequest {
                caller,
                action,
                signing: None,
            });
        }
        let signing = authorization.and_then(|authorization| {
            let secret = caller.secret_of(authorization.key_id);
            let secret = secret.map_err(|reason| {
                Kind::InvalidClientTokenId.error(format!("invalid access key ID: {reason}"))
            })?;
            Ok((
                secret,
                authorization.check_head(headers, SystemTime::now())?,
            ))
        });
        let signing = signing.inspect_err(|error| caller.log_refusal(error.code()))?;
        Ok(AdmittedRequest {
            caller,
            action,
            signing: Some(signing),
        })
    }

    /// Verifies the signature and executes the request. The caller must pass the response to [`Self::finish`]. Dropping
    /// the future cancels a long poll.
    pub async fn call(
        &self,
        admitted: &AdmittedRequest,
        request: &Parts,
        body: &Bytes,
        is_tls: bool,
    ) -> RawResponse {
        let called = self
            .verify_and_execute(admitted, request, body, is_tls)
            .await;
        called.unwrap_or_else(Error::into_internal_response)
    }

    async fn verify_and_execute(
        &self,
        admitted: &AdmittedRequest,
        request: &Parts,
        body: &Bytes,
        is_tls: bool,
    ) -> Result<RawResponse> {
        let (caller, headers) = (&admitted.caller, &request.headers);
        if let Some((secret, date)) = &admitted.signing {
            let verified = Authorization::parse(headers)?.verify(request, body, secret, *date);
            verified.inspect_err(|error| caller.log_refusal(error.code()))?;
        }
        // The key may be revoked while the body arrives or the request waits.
        let check_key = || Box::pin(self.check_unchanged(caller, headers));
        if caller.is_stale() {
            check_key().await?;
        }
        let trace = headers
            .get("x-amzn-trace-id")
            .and_then(|value| value.to_str().ok());
        let cx = Context {
            local: self.service.local(),
            caller,
            action: admitted.action,
            endpoint: self.endpoint(headers, is_tls),
            trace: trace
                .filter(|trace| is_trace_header(trace))
                .map(str::to_owned),
        };
        if cx.action != Action::ReceiveMessage {
            return Ok(dispatch::route(&cx, body).await);
        }
        // Reserve the connection for every receive. Whether it waits may depend on the settings of its queue, which may
        // be in another group.
        let _connection = caller
            .may_wait()
            .then(|| cx.local.reserve_connection(caller))
            .transpose()?;
        let revoked = async {
            loop {
                sleep(VERIFY_INTERVAL).await;
                if let Err(error) = check_key().await {
                    return error;
                }
            }
        };
        let response = tokio::select! {
            biased;
            response = dispatch::route(&cx, body) => response,
            error = revoked, if caller.has_token() => return Err(error),
        };
        // The key may have been revoked since the last periodic check. The new leases are then released instead of
        // delivered.
        if caller.is_stale()
            && let Err(error) = check_key().await
        {
            if let Some(queue) = dispatch::queue_of(&cx, body) {
                Box::pin(
                    self.service
                        .release(queue, receive::new_leases_in(&response)),
                )
                .await;
            }
            return Err(error);
        }
        Ok(response)
    }

    async fn check_unchanged(&self, caller: &Caller, headers: &HeaderMap) -> Result<()> {
        let current = self
            .authenticate((caller.address(), 0).into(), headers)
            .await?;
        match current.caller.has_same_permissions(caller) {
            true => Ok(()),
            false => Err(Kind::ServiceUnavailable
                .error("the permissions of the access key have changed: retry the request")),
        }
    }

    /// Determines the endpoint for queue URLs. Some SDKs connect to the queue URL, so it must lead through the client's
    /// load balancer.
    fn endpoint(&self, headers: &HeaderMap, is_tls: bool) -> Endpoint {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let base = self.settings.url.clone().unwrap_or_else(|| {
            let is_secure =
                text("x-forwarded-proto").map_or(is_tls, |scheme| scheme.starts_with("https"));
            // Limit the length of the host, because a list of queues repeats it in every URL.
            let host = text("host")
                .filter(|host| host.len() <= 260)
                .unwrap_or("localhost");
            format!("{}://{host}", if is_secure { "https" } else { "http" })
        });
        Endpoint {
            base,
            region: self.settings.region.clone(),
            account: self.settings.account.clone(),
        }
    }

    /// Translates a `Problem` into an SQS error, adds the request ID, and counts the request.
    pub fn finish(request: &HeaderMap, mut response: RawResponse) -> RawResponse {
        let action = Action::of_headers(request);
        let content_type = response.headers().get(header::CONTENT_TYPE);
        if content_type.is_some_and(|value| value == "application/problem+json") {
            let problem =
                serde_json::from_slice(response.body()).unwrap_or_else(|_| Problem::unexpected());
            response = translate(action, problem).render();
        }
        metrics::count(
            action.map_or("unknown", Action::name),
            code_of(&response).unwrap_or("ok"),
        );
        if let Ok(id) = HeaderValue::try_from(format!("{:032x}", rand::random::<u128>())) {
            response.headers_mut().insert(REQUEST_ID_HEADER, id);
        }
        response
    }
}

fn translate(action: Option<Action>, problem: Problem) -> Error {
    use Action::{
        CancelMessageMoveTask, CreateQueue, ListMessageMoveTasks, SendMessageBatch,
        StartMessageMoveTask,
    };

    let kind = match (problem.code(), action) {
        // `CreateQueue` gets this error while the queue's name is being reassigned to another group.
        (Code::QueueNotFound, Some(CreateQueue)) => Kind::ServiceUnavailable,
        (
            Code::QueueNotFound,
            Some(StartMessageMoveTask | ListMessageMoveTasks | CancelMessageMoveTask),
        ) => Kind::ResourceNotFoundException,
        (Code::TooLarge, Some(SendMessageBatch)) => Kind::BatchRequestTooLong,
        _ => return Error::Service(problem),
    };
    kind.error(problem.reason())
}
