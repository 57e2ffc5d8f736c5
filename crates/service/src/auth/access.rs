//! Identifies callers by their address and token, and checks their permissions.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, LazyLock},
    time::Duration,
};

use http::HeaderMap;
use tokio::time::Instant;
use trellis_api::{
    Code, Problem,
    permissions::{Permission, Permissions},
    tokens::Access,
    workers::WORKER_NAME,
};
use trellis_limits::ClientLog;
use trellis_node::ForwardedCaller;
use trellis_push::is_webhook_delivery;
use trellis_queue::{Protocol, WorkerInfo};
use trellis_types::{AllowList, limits};

use super::token_file::{self, AccessFile, TokenError, TokenRecord};

/// The identity of a caller without a token.
const ANONYMOUS: &str = "-";
/// After this time, a request in progress must verify its token again. Together with the token
/// cache's normal TTL, this makes a revocation take effect within two seconds.
const VERIFICATION_TTL: Duration = Duration::from_millis(500);

/// Which clients of a port need a token. A webhook delivery from Trellis itself always needs one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TokenPolicy {
    /// No client needs a token: the port trusts all of them.
    #[default]
    Nobody,
    /// All clients need a token, except those that connect directly over loopback.
    Remote,
    /// All clients need a token.
    All,
    /// As [`Self::Remote`], but a client whose address is `listener` needs no token either. If a
    /// port listens only on 10.0.0.1, its own machine cannot use loopback, and connects from
    /// 10.0.0.1. No client has the address 0.0.0.0, so a port that listens there trusts only
    /// loopback.
    OtherMachines {
        /// The address to which the port is bound.
        listener: IpAddr,
    },
}

/// The addresses at both ends of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Endpoints {
    client: IpAddr,
    /// Whether both addresses are loopback addresses. The client's alone proves nothing: Istio's
    /// sidecar passes the requests of other pods to the pod's address from 127.0.0.6.
    is_loopback: bool,
}

impl Endpoints {
    /// A connection from 127.0.0.1 to itself.
    pub const LOOPBACK: Self = Self {
        client: IpAddr::V4(Ipv4Addr::LOCALHOST),
        is_loopback: true,
    };

    /// A connection from `client` to `server`. An IPv4-mapped address counts as IPv4.
    pub fn new(client: IpAddr, server: IpAddr) -> Self {
        let client = client.to_canonical();
        Self {
            client,
            is_loopback: client.is_loopback() && server.to_canonical().is_loopback(),
        }
    }

    /// A client that is not connected to a port of this node.
    fn remote(client: IpAddr) -> Self {
        Self {
            client,
            is_loopback: false,
        }
    }

    /// The client's address.
    pub fn client(self) -> IpAddr {
        self.client
    }

    /// Whether a request comes from this machine, and not through a proxy.
    fn is_local(self, headers: &HeaderMap) -> bool {
        self.is_loopback && !is_proxied(headers)
    }

    /// Whether a request comes from `address`, and not through a proxy.
    fn is_from(self, address: IpAddr, headers: &HeaderMap) -> bool {
        self.client == address.to_canonical() && !is_proxied(headers)
    }
}

/// The access rules of one port.
#[derive(Clone)]
pub struct AccessControl(Arc<Inner>);

struct Inner {
    networks: AllowList,
    policy: TokenPolicy,
    file: Option<AccessFile>,
    refused_connections: ClientLog,
    refused_requests: ClientLog,
}

/// The sender of a request, with its token and permissions.
#[derive(Clone)]
pub struct Caller {
    control: AccessControl,
    endpoints: Endpoints,
    /// Whether the port's policy grants the caller all permissions without a token.
    is_trusted: bool,
    is_forwarded: bool,
    /// Whether the node that forwarded the request confirms provisional leases itself.
    confirms_leases: bool,
    /// False on a connection that is accepted only for one short request.
    may_wait: bool,
    /// The ID of the caller's token, or [`ANONYMOUS`]. It is empty if the ID is unknown.
    identity: String,
    /// The worker name that the client sent in a header; empty if it sent none.
    worker_name: String,
    /// See [`Self::user`]; empty if there is none.
    user: String,
    authenticated_at: Instant,
    token: Result<Arc<TokenRecord>, TokenError>,
}

/// The caller lacks a permission or a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PermissionError {
    code: Code,
    reason: String,
}

impl PermissionError {
    /// Adds what the caller can do without the permission.
    #[must_use]
    pub fn with_advice(mut self, advice: &str) -> Self {
        self.reason = format!("{}; {advice}", self.reason);
        self
    }
}

impl From<PermissionError> for Problem {
    fn from(denied: PermissionError) -> Self {
        Self::new(denied.code, denied.reason)
    }
}

impl AccessControl {
    /// Accepts connections only from `networks`, and verifies tokens against `file`.
    pub fn new(networks: AllowList, policy: TokenPolicy, file: Option<AccessFile>) -> Self {
        Self(Arc::new(Inner {
            networks,
            policy,
            file,
            refused_connections: ClientLog::new("refusing connections to an HTTP port"),
            refused_requests: ClientLog::new("refusing requests"),
        }))
    }

    /// Whether a connection from this address is allowed. Logs a refusal.
    pub fn admits(&self, address: SocketAddr) -> bool {
        let admits = self.0.networks.allows(address.ip());
        if !admits {
            self.0.refused_connections.record(&format_args!(
                "{} is not in an allowed network",
                address.ip()
            ));
        }
        admits
    }

    /// Identifies a caller. Only the tokens of the access file are recognized; the `Authenticator`
    /// adds the replicated ones.
    pub fn caller(&self, endpoints: Endpoints, headers: &HeaderMap) -> Caller {
        self.caller_under(self.0.policy, endpoints, headers)
    }

    /// Like [`Self::caller`], but applies `policy` instead of the port's policy.
    fn caller_under(
        &self,
        policy: TokenPolicy,
        endpoints: Endpoints,
        headers: &HeaderMap,
    ) -> Caller {
        // A webhook comes from a node's address, but any administrator of a queue chooses its URL
        // and body.
        let is_webhook = is_webhook_delivery(headers);
        let is_trusted = match policy {
            _ if is_webhook => false,
            TokenPolicy::Nobody => true,
            TokenPolicy::Remote => endpoints.is_local(headers),
            TokenPolicy::All => false,
            TokenPolicy::OtherMachines { listener } => {
                endpoints.is_local(headers) || endpoints.is_from(listener, headers)
            }
        };
        let token = match &self.0.file {
            Some(file) => file.bearer(headers),
            None => token_file::bearer(headers).and(Err(TokenError::Invalid)),
        };
        let token = match token {
            Err(TokenError::Missing) if is_webhook => Err(TokenError::MissingInWebhook),
            token => token,
        };
        Caller {
            control: self.clone(),
            endpoints,
            is_trusted,
            is_forwarded: false,
            confirms_leases: false,
            may_wait: true,
            identity: token_id(headers).unwrap_or(ANONYMOUS).to_owned(),
            worker_name: headers
                .get(WORKER_NAME)
                .map(|name| sanitize_worker_text(&String::from_utf8_lossy(name.as_bytes())))
                .unwrap_or_default(),
            user: forwarded_user(headers),
            authenticated_at: Instant::now(),
            token,
        }
    }

    /// As [`Self::caller`], for a request that names an access key instead of a bearer token.
    pub(crate) fn key_caller(
        &self,
        endpoints: Endpoints,
        headers: &HeaderMap,
        key_id: Option<&str>,
    ) -> Caller {
        let token = match (key_id, &self.0.file) {
            (None, _) => Err(TokenError::Missing),
            (Some(key_id), Some(file)) => file.access_key(key_id),
            (Some(_), None) => Err(TokenError::Invalid),
        };
        let identity = key_id.and_then(token_file::token_id_of_key);
        let caller = self.caller(endpoints, headers);
        if caller.is_trusted {
            // The signature of a trusted client is not verified, so its access key ID does not
            // identify it.
            Caller {
                token: Err(TokenError::Missing),
                identity: ANONYMOUS.to_owned(),
                ..caller
            }
        } else {
            Caller {
                token,
                identity: identity.unwrap_or_default(),
                ..caller
            }
        }
    }

    /// Checks the permission to download a backup.
    ///
    /// `Nobody` and `OtherMachines` grant it without a token only to a client that connects over
    /// loopback, and only if `is_direct`. Otherwise a web page could use DNS rebinding to make a
    /// local browser send the request.
    pub fn check_backup(
        &self,
        endpoints: Endpoints,
        headers: &HeaderMap,
        is_direct: bool,
    ) -> Result<(), PermissionError> {
        let policy = match self.0.policy {
            TokenPolicy::Nobody | TokenPolicy::OtherMachines { .. } if is_direct => {
                TokenPolicy::Remote
            }
            TokenPolicy::Nobody | TokenPolicy::OtherMachines { .. } => TokenPolicy::All,
            policy => policy,
        };
        let caller = self.caller_under(policy, endpoints, headers);
        caller.check(Permission::Backup)
    }
}

/// Grants all permissions to every client.
impl Default for AccessControl {
    fn default() -> Self {
        Self::new(AllowList::default(), TokenPolicy::Nobody, None)
    }
}

impl fmt::Debug for AccessControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AccessControl")
            .field(&self.0.policy)
            .finish()
    }
}

/// The access rules of callers that use no port of this node. Only its log of refusals is used.
static PEER_ACCESS: LazyLock<AccessControl> = LazyLock::new(AccessControl::default);

/// With one of these headers, the connection's address is not the client's.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

fn is_proxied(headers: &HeaderMap) -> bool {
    PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

impl Caller {
    /// Whether the caller has a permission.
    pub fn may(&self, permission: Permission<'_>) -> bool {
        self.is_trusted
            || self
                .token
                .as_ref()
                .is_ok_and(|token| token.permissions.allows(permission))
    }

    /// Returns the names and prefixes of the queues that the caller may read.
    pub(crate) fn readable(&self) -> Vec<String> {
        match &self.token {
            _ if self.is_trusted => vec!["*".to_owned()],
            Ok(token) => token.permissions.patterns(Access::Read).collect(),
            Err(_) => Vec::new(),
        }
    }

    /// As [`Self::may`], but explains and logs a refusal.
    pub fn check(&self, permission: Permission<'_>) -> Result<(), PermissionError> {
        if self.may(permission) {
            return Ok(());
        }
        let denied = match &self.token {
            Ok(token) => PermissionError {
                code: Code::NotAllowed,
                reason: format!(
                    "the token {:?} lacks the permission {permission}",
                    token.name
                ),
            },
            Err(error) => PermissionError {
                code: Code::NoToken,
                reason: format!(
                    "{error}; this request requires a token with the permission {permission}"
                ),
            },
        };
        self.log_refusal(&denied.reason);
        Err(denied)
    }

    /// Checks the permission to send to `queue`, which is also required to move messages into it.
    pub(crate) fn check_send(&self, queue: &str) -> Result<(), Problem> {
        Ok(self.check(Permission::Queue(Access::Produce, queue))?)
    }

    /// Returns the caller's token, unless the caller may send to every queue.
    pub(crate) fn limited_token(&self) -> Option<Arc<TokenRecord>> {
        if self.may(Permission::Queue(Access::Produce, "*")) {
            return None;
        }
        self.token.clone().ok()
    }

    /// Whether the port trusts the caller, or the caller has a valid token.
    pub fn is_identified(&self) -> bool {
        self.is_trusted || self.token.is_ok()
    }

    /// Verifies the request's bearer token against `entry`, a replicated token in the syntax of the
    /// access file.
    pub(crate) fn with_entry(mut self, entry: &str, headers: &HeaderMap) -> Self {
        self.token = token_file::bearer_in(entry, headers);
        self
    }

    /// As [`Self::with_entry`], for an access key ID.
    pub(crate) fn with_key_entry(mut self, entry: &str, key_id: &str) -> Self {
        self.token = token_file::access_key_in(entry, key_id);
        self
    }

    /// The secret with which the request must be signed, or why its access key is invalid.
    pub fn secret_of(&self, key_id: &str) -> Result<String, String> {
        let entry = self.token.as_ref().map_err(ToString::to_string)?;
        entry
            .secret_of(key_id)
            .ok_or_else(|| TokenError::Invalid.to_string())
    }

    /// Whether the tokens of both callers grant the same permissions.
    pub fn has_same_permissions(&self, other: &Self) -> bool {
        self.token.as_ref().map(|entry| &entry.permissions)
            == other.token.as_ref().map(|entry| &entry.permissions)
    }

    /// Logs that a request of this caller was refused. `reason` must not contain secrets.
    pub fn log_refusal(&self, reason: &str) {
        self.control
            .0
            .refused_requests
            .record_for(self.name(), &format_args!("{}: {reason}", self.address()));
    }

    /// Whether the caller has a valid token.
    pub fn has_token(&self) -> bool {
        self.token.is_ok()
    }

    /// Marks a caller whose connection must not be kept for a long poll or a worker session.
    #[must_use]
    pub fn without_waiting(self) -> Self {
        Self {
            may_wait: false,
            ..self
        }
    }

    /// Whether the caller's connection may be kept for a long poll or a worker session.
    pub fn may_wait(&self) -> bool {
        self.may_wait
    }

    /// Whether the token must be verified again, because it may have been revoked since the last
    /// check.
    pub fn is_stale(&self) -> bool {
        !self.is_trusted && self.authenticated_at.elapsed() > VERIFICATION_TTL
    }

    /// The identity to which the caller's idempotency keys are scoped, if it is known.
    pub fn identity(&self) -> Option<&str> {
        Some(self.identity.as_str()).filter(|identity| !identity.is_empty())
    }

    /// The name under which budgets are charged: the ID of the caller's token or, without one, its
    /// IP address.
    pub fn budget_owner(&self) -> String {
        match self
            .identity()
            .filter(|identity| self.has_token() && *identity != ANONYMOUS)
        {
            Some(identity) => identity.to_owned(),
            None => self.address().to_string(),
        }
    }

    /// Encodes the caller and its permissions for a request that is forwarded to another group.
    pub(crate) fn to_peer(&self) -> ForwardedCaller {
        let (permissions, convert) = match &self.token {
            _ if self.is_trusted => Permissions::all().split_convert(),
            Ok(token) => token.permissions.split_convert(),
            Err(_) => Default::default(),
        };
        ForwardedCaller {
            name: self.name().to_owned(),
            permissions: permissions.names(),
            convert_permissions: convert.names(),
            address: self.address().to_string(),
            identity: self.identity.clone(),
            worker_name: self.worker_name.clone(),
            user: self.user.clone(),
            confirms_leases: true,
        }
    }

    /// The caller for a request that this node makes itself. It has all permissions.
    pub fn node() -> Self {
        let entry = TokenRecord::verified("a node of another group".to_owned(), Permissions::all());
        Self {
            control: PEER_ACCESS.clone(),
            endpoints: Endpoints::remote(IpAddr::from([0; 4])),
            is_trusted: false,
            is_forwarded: false,
            confirms_leases: false,
            may_wait: true,
            identity: ANONYMOUS.to_owned(),
            worker_name: String::new(),
            user: String::new(),
            authenticated_at: Instant::now(),
            token: Ok(Arc::new(entry)),
        }
    }

    /// Whether another group forwarded the request. Such a request is never forwarded again.
    pub fn is_forwarded(&self) -> bool {
        self.is_forwarded
    }

    pub(crate) fn confirms_leases(&self) -> bool {
        self.confirms_leases
    }

    /// The inverse of [`Self::to_peer`].
    pub(crate) fn from_peer(caller: ForwardedCaller) -> Option<Self> {
        let mut names = caller.permissions;
        names.extend(caller.convert_permissions);
        let permissions = Permissions::parse(&names).ok()?;
        Some(Self {
            control: PEER_ACCESS.clone(),
            endpoints: Endpoints::remote(caller.address.parse().ok()?),
            is_trusted: false,
            is_forwarded: true,
            confirms_leases: caller.confirms_leases,
            may_wait: true,
            identity: caller.identity,
            worker_name: sanitize_worker_text(&caller.worker_name),
            user: caller.user,
            authenticated_at: Instant::now(),
            token: Ok(Arc::new(TokenRecord::verified(caller.name, permissions))),
        })
    }

    /// The name of the token, or `-`.
    pub fn name(&self) -> &str {
        self.token.as_ref().map_or("-", |token| &token.name)
    }

    /// The name of the user that a reverse proxy has signed in, from `X-Forwarded-User`. Any client
    /// can send that header, so the name grants no permissions.
    pub(crate) fn user(&self) -> Option<&str> {
        Some(self.user.as_str()).filter(|user| !user.is_empty())
    }

    /// Describes the caller for the lists of workers and for the message history.
    pub fn as_worker(&self, protocol: Protocol) -> Arc<WorkerInfo> {
        let token = Some(self.name()).filter(|name| *name != ANONYMOUS);
        Arc::new(WorkerInfo {
            protocol,
            address: self.address().to_string(),
            name: self.worker_name.clone(),
            token: token.map(sanitize_worker_text).unwrap_or_default(),
        })
    }

    /// The client's address.
    pub fn address(&self) -> IpAddr {
        self.endpoints.client
    }

    /// The ends of the caller's connection, with which its token is verified again.
    pub fn endpoints(&self) -> Endpoints {
        self.endpoints
    }
}

/// Returns the value of the last `X-Forwarded-User` header, because a proxy may append its header
/// after one that the client sent.
fn forwarded_user(headers: &HeaderMap) -> String {
    let last = headers.get_all("x-forwarded-user").iter().next_back();
    last.map(|user| String::from_utf8_lossy(user.as_bytes()).into_owned())
        .unwrap_or_default()
}

/// Removes control characters and truncates the text, so that a pull need not be refused for its
/// worker's name.
fn sanitize_worker_text(text: &str) -> String {
    let mut text = text.replace(char::is_control, "");
    text.truncate(text.floor_char_boundary(limits::WORKER_TEXT_BYTES_MAX));
    text
}

/// Extracts the ID from a request's bearer token, without verifying the token.
pub(crate) fn token_id(headers: &HeaderMap) -> Option<&str> {
    let token = token_file::bearer(headers).ok()?;
    Some(token.strip_prefix("trl_")?.split_once('_')?.0)
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.name(), self.address())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_is_local_only_if_both_ends_are_loopback_addresses() {
        let port = |policy| AccessControl::new(AllowList::default(), policy, None);
        let (remote, open) = (port(TokenPolicy::Remote), port(TokenPolicy::Nobody));
        let headers = HeaderMap::new();
        for (client, server, is_local) in [
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.6", "127.0.1.1", true),
            ("::1", "::1", true),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.1", true),
            ("127.0.0.6", "192.0.2.1", false),
            ("::ffff:127.0.0.6", "::ffff:192.0.2.1", false),
            ("::1", "2001:db8::1", false),
            ("192.0.2.1", "127.0.0.1", false),
        ] {
            let ends = Endpoints::new(client.parse().expect(client), server.parse().expect(server));
            let caller = remote.caller(ends, &headers);
            let trusted = [
                caller.is_identified(),
                remote.caller(caller.endpoints(), &headers).is_identified(),
                remote.key_caller(ends, &headers, None).is_identified(),
                remote.check_backup(ends, &headers, true).is_ok(),
                open.check_backup(ends, &headers, true).is_ok(),
            ];
            assert_eq!(trusted, [is_local; 5], "from {client} to {server}");
        }
    }

    #[test]
    fn the_user_reaches_another_group_and_grants_nothing() {
        let mut headers = HeaderMap::new();
        for user in ["claimed", "ann"] {
            headers.append("x-forwarded-user", http::HeaderValue::from_static(user));
        }
        let caller = |policy| {
            AccessControl::new(AllowList::default(), policy, None)
                .caller(Endpoints::LOOPBACK, &headers)
        };
        assert!(!caller(TokenPolicy::All).is_identified());
        let forwarded = Caller::from_peer(caller(TokenPolicy::Nobody).to_peer()).expect("a caller");
        assert_eq!(forwarded.user(), Some("ann"));
    }

    #[test]
    fn a_webhook_is_not_trusted_under_any_policy() {
        let headers = |names: &[&'static str]| -> HeaderMap {
            let header = |name| (http::HeaderName::from_static(name), 1.into());
            names.iter().copied().map(header).collect()
        };
        let own = headers(&["webhook-id", "queue-attempt"]);
        let of_another_product = headers(&["webhook-id"]);
        let other_machines = TokenPolicy::OtherMachines {
            listener: Ipv4Addr::LOCALHOST.into(),
        };
        for policy in [TokenPolicy::Nobody, TokenPolicy::Remote, other_machines] {
            let port = AccessControl::new(AllowList::default(), policy, None);
            let ends = Endpoints::LOOPBACK;
            for (headers, is_trusted) in [(&own, false), (&of_another_product, true)] {
                let trusted = [
                    port.caller(ends, headers).is_identified(),
                    port.key_caller(ends, headers, None).is_identified(),
                    port.check_backup(ends, headers, true).is_ok(),
                ];
                assert_eq!(trusted, [is_trusted; 3], "{policy:?}, {headers:?}");
            }
        }
    }
}
