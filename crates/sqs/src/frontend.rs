//! The path of a client's request: authenticate it before its body is read, verify its signature
//! and decode it, then execute it.

use std::time::SystemTime;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, request::Parts};
use tokio::time::sleep;
use trellis_api::{Code, Problem, RawResponse};
use trellis_service::{Authenticator, Caller, Endpoints, Permit, QueueService, VERIFY_INTERVAL};

use crate::{
    action::{Action, SEND_REQUEST_BYTES_MAX, TARGET_HEADER},
    context::Context,
    dispatch,
    endpoint::{Endpoint, SqsSettings},
    error::{Error, Kind, Result, code_of},
    messages::{content::is_trace_header, receive},
    metrics, query,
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
    /// The action of a JSON request. That of a Query request can be in its body.
    action: Option<Action>,
    arrived: SystemTime,
    /// The secret and the time of the signature; `None` if the port trusts the client.
    signing: Option<(String, SystemTime)>,
}

impl AdmittedRequest {
    /// The size limit of the body.
    pub fn request_bytes_max(&self) -> usize {
        self.action
            .map_or(SEND_REQUEST_BYTES_MAX, Action::request_bytes_max)
    }

    /// Verifies the signature, and decodes the request. The caller must pass an error response to
    /// [`Frontend::finish`], with the value that this leaves in `action`.
    pub fn decode(
        &self,
        request: &Parts,
        body: Bytes,
        action: &mut Option<Action>,
    ) -> Result<Call, Box<RawResponse>> {
        *action = self.action;
        let decoded = self.verify_and_decode(request, body, action);
        decoded.map_err(|error| Box::new(error.into_internal_response()))
    }

    fn verify_and_decode(
        &self,
        request: &Parts,
        body: Bytes,
        known_action: &mut Option<Action>,
    ) -> Result<Call> {
        let log_refusal = |error: &Error| self.caller.log_refusal(error.code());
        let mut authorization = None;
        if let Some((secret, date)) = &self.signing {
            let parsed = authorization.insert(Authorization::parse(request)?);
            parsed
                .verify(request, &body, secret, *date)
                .inspect_err(log_refusal)?;
        }
        let call = match self.action {
            Some(action) => Call {
                action,
                json: body,
                _form: None,
            },
            None => {
                let url = request.uri.query().unwrap_or_default().as_bytes();
                let parameters = query::form::parse(&[url, &body])?;
                let action = *known_action.insert(query::request::action(&parameters)?);
                if body.len() > action.request_bytes_max() {
                    return Err(Problem::request_exceeds(action.request_bytes_max()).into());
                }
                let json = query::request::to_json(action, request.uri.path(), parameters)?;
                Call {
                    action,
                    json: json.to_string().into(),
                    _form: Some(body),
                }
            }
        };
        if let Some(authorization) = authorization {
            authorization
                .check_service(call.action)
                .inspect_err(log_refusal)?;
        }
        Ok(call)
    }
}

/// A request of either protocol whose signature has been verified.
pub struct Call {
    /// The requested action.
    pub action: Action,
    json: Bytes,
    /// The body of a Query request, whose memory permit also stands for `json`.
    _form: Option<Bytes>,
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

    /// Checks everything that does not depend on the body. The caller must pass an error response
    /// to [`Self::finish`].
    pub async fn admit(
        &self,
        endpoints: Endpoints,
        request: &Parts,
    ) -> Result<AdmittedRequest, Box<RawResponse>> {
        let admitted = self
            .authenticate(endpoints, request, SystemTime::now())
            .await;
        admitted.map_err(|error| Box::new(error.into_internal_response()))
    }

    async fn authenticate(
        &self,
        endpoints: Endpoints,
        request: &Parts,
        arrived: SystemTime,
    ) -> Result<AdmittedRequest> {
        let headers = &request.headers;
        let action = Action::of_headers(headers);
        if action.is_none() && !is_query(headers) {
            return Err(Kind::InvalidAction.error("X-Amz-Target does not name an action of SQS"));
        }
        if request.method != Method::POST && (request.method != Method::GET || action.is_some()) {
            return Err(Kind::UnsupportedOperation
                .error("the method must be POST, or GET in the Query protocol"));
        }
        let authorization = Authorization::parse(request);
        let key_id = authorization.as_ref().ok().map(Authorization::key_id);
        let caller = self
            .authenticator
            .authenticate_key(endpoints, headers, key_id)
            .await;
        // A Query request may be a settlement too.
        let is_settlement = action.is_none_or(Action::is_settlement);
        if is_settlement && caller.is_err() {
            self.authenticator.report_unverified_settlement();
        }
        let caller = caller?;
        if caller.is_identified() && !caller.has_token() {
            return Ok(AdmittedRequest {
                caller,
                action,
                arrived,
                signing: None,
            });
        }
        let signing = authorization.and_then(|authorization| {
            let secret = caller.secret_of(authorization.key_id());
            let secret = secret.map_err(|reason| {
                Kind::InvalidClientTokenId.error(format!("invalid access key ID: {reason}"))
            })?;
            Ok((secret, authorization.check_head(request, arrived)?))
        });
        let signing = signing.inspect_err(|error| caller.log_refusal(error.code()))?;
        Ok(AdmittedRequest {
            caller,
            action,
            arrived,
            signing: Some(signing),
        })
    }

    /// Executes a request. The caller must pass the response to [`Self::finish`]. Dropping the
    /// future cancels a long poll.
    pub async fn call(
        &self,
        admitted: &AdmittedRequest,
        request: &Parts,
        call: &Call,
        is_tls: bool,
    ) -> RawResponse {
        let called = self.execute(admitted, request, call, is_tls).await;
        called.unwrap_or_else(Error::into_internal_response)
    }

    async fn execute(
        &self,
        admitted: &AdmittedRequest,
        request: &Parts,
        call: &Call,
        is_tls: bool,
    ) -> Result<RawResponse> {
        let (caller, headers, body) = (&admitted.caller, &request.headers, &call.json);
        // The key may be revoked while the body arrives or the request waits.
        let check_key = || Box::pin(self.check_unchanged(admitted, request));
        if caller.is_stale() {
            check_key().await?;
        }
        let trace = headers
            .get("x-amzn-trace-id")
            .and_then(|value| value.to_str().ok());
        let local = self.service.local().for_client(caller);
        let cx = Context {
            local: &local,
            caller,
            action: call.action,
            endpoint: self.endpoint(headers, is_tls),
            encrypted_volumes: self.settings.encrypted_volumes,
            trace: trace
                .filter(|trace| is_trace_header(trace))
                .map(str::to_owned),
        };
        if cx.action != Action::ReceiveMessage {
            return Ok(dispatch::route(&cx, body).await);
        }
        // Reserve the connection for every receive. Whether it waits may depend on the settings of
        // its queue, which may be in another group.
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
        let deliverable = async {
            let permit = if is_query(headers) {
                reserve_for_xml(&cx, body, &response).await?
            } else {
                Permit::default()
            };
            // The key may have been revoked since the last periodic check.
            if caller.is_stale() {
                check_key().await?;
            }
            Ok(permit)
        };
        match deliverable.await {
            Ok(permit) => Ok(response.map(|json| permit.attach(json))),
            Err(error) => {
                if let Some(queue) = dispatch::queue_of(&cx, body) {
                    Box::pin(
                        self.service
                            .release(queue, receive::new_leases_in(&response)),
                    )
                    .await;
                }
                Err(error)
            }
        }
    }

    async fn check_unchanged(&self, admitted: &AdmittedRequest, request: &Parts) -> Result<()> {
        let caller = &admitted.caller;
        let current = self
            .authenticate(caller.endpoints(), request, admitted.arrived)
            .await?;
        if current.caller.has_same_permissions(caller) {
            Ok(())
        } else {
            Err(Kind::ServiceUnavailable
                .error("the permissions of the access key have changed: retry the request"))
        }
    }

    /// Determines the endpoint for queue URLs. Some SDKs connect to the queue URL, so it must lead
    /// through the client's load balancer.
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

    /// Translates a `Problem` into an SQS error, adds the request ID, counts the request, and
    /// encodes the response in the request's protocol. `action` is `None` if the request was
    /// refused before it was decoded.
    pub fn finish(
        request: &HeaderMap,
        action: Option<Action>,
        mut response: RawResponse,
    ) -> RawResponse {
        let action = action.or_else(|| Action::of_headers(request));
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
        let id = format!("{:032x}", rand::random::<u128>());
        if let Ok(id) = HeaderValue::try_from(&id) {
            response.headers_mut().insert(REQUEST_ID_HEADER, id);
        }
        if is_query(request) {
            query::xml::from_json(action, &id, response)
        } else {
            response
        }
    }
}

/// Reserves memory for the escapes in the XML of a receive's response, if they more than double its
/// size.
async fn reserve_for_xml(
    cx: &Context<'_>,
    request: &[u8],
    response: &RawResponse,
) -> Result<Permit> {
    let extra_bytes = query::xml::escape_bytes(response.body());
    let queue = (extra_bytes > response.body().len()).then(|| dispatch::queue_of(cx, request));
    let Some(queue) = queue.flatten() else {
        return Ok(Permit::default());
    };
    // The response already holds part of the queue's budget, so a larger reservation could never be
    // granted.
    let bytes = extra_bytes.min(2 * cx.local.pulled_bytes_max() as usize);
    Ok(Box::pin(cx.local.reserve_delivery_memory(&queue, bytes)).await?)
}

fn is_query(headers: &HeaderMap) -> bool {
    !headers.contains_key(TARGET_HEADER)
}

fn translate(action: Option<Action>, problem: Problem) -> Error {
    use Action::{
        CancelMessageMoveTask, CreateQueue, ListMessageMoveTasks, SendMessageBatch,
        StartMessageMoveTask,
    };

    let kind = match (problem.code(), action) {
        // `CreateQueue` gets this error while the queue's name is being reassigned to another
        // group.
        (Code::QueueNotFound, Some(CreateQueue)) => Kind::ServiceUnavailable,
        (
            Code::QueueNotFound,
            Some(StartMessageMoveTask | ListMessageMoveTasks | CancelMessageMoveTask),
        ) => Kind::ResourceNotFoundException,
        (Code::TooLarge, Some(SendMessageBatch)) => Kind::BatchRequestTooLong,
        _ => return Error::Service(problem),
    };
    kind.error(problem.detail())
}
