//! The listener and routes of the admin port.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    thread,
    time::Duration,
};

use axum::{
    Extension, Router,
    extract::{ConnectInfo, Request, State},
    middleware::{self, Next},
    response::Response,
    routing::{delete, get, post},
};
use trellis_limits::PortKind;
use trellis_service::{AccessControl, Budget, Overload, RecentTotals};
use trellis_tls::ServerTls;

use super::{
    access::{refuse_cross_origin, require_admin, require_backup},
    actions, backup, groups, probes, queues, scrape,
    state::AdminState,
};
use crate::listener::{Connection, Tls, serve};

/// A bound port that serves nothing until [`AdminPort::start`].
#[derive(Debug)]
pub struct AdminPort {
    listener: TcpListener,
    access: AccessControl,
    tls: Option<Tls>,
}

/// The size limit of a request body. The largest requests have only an address, or a pattern and a
/// list of groups.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The connection limit, which is ample for probes, scrapers and operators.
const CONNECTIONS_MAX: usize = 256;
/// The maximum number of concurrent tube listings. Each takes a thread, and memory for up to
/// several thousand tubes at a time.
const LISTINGS_MAX: usize = 4;
const LISTING_WAIT: Duration = Duration::from_secs(60);

impl AdminPort {
    /// Binds the address. `[::]` means all IPv6 addresses and, unless `net.ipv6.bindv6only` is set,
    /// all IPv4 addresses.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            listener: crate::listener::bind(address)?,
            access: AccessControl::default(),
            tls: None,
        })
    }

    /// Sets the access rules. By default every client has all permissions.
    pub fn with_access(self, access: AccessControl) -> Self {
        Self { access, ..self }
    }

    /// Enables TLS. Plaintext is still accepted unless TLS is `required`.
    pub fn with_tls(self, server: ServerTls, required: bool) -> Self {
        Self {
            tls: Some(Tls { server, required }),
            ..self
        }
    }

    /// The bound address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves the port on its own thread until the process ends.
    pub fn start(self, state: AdminState) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        thread::Builder::new()
            .name("trellis-admin".to_owned())
            .spawn(move || {
                let served = runtime.block_on(async move {
                    let listener = tokio::net::TcpListener::from_std(self.listener)?;
                    let routes = routes(state, self.access.clone());
                    serve(
                        listener,
                        PortKind::Admin,
                        CONNECTIONS_MAX,
                        self.access,
                        self.tls,
                        routes,
                    )
                    .await
                });
                if let Err(error) = served {
                    tracing::error!(%error, "the admin listener has stopped");
                }
            })?;
        Ok(())
    }
}

/// Middleware that limits the number of concurrent list requests. A request on an overflow
/// connection (one above the port's limit) does not wait for a slot, because health probes need
/// those connections.
async fn limit_concurrency(
    State(listings): State<Arc<Budget>>,
    ConnectInfo(connection): ConnectInfo<Connection>,
    request: Request,
    next: Next,
) -> Response {
    let client = connection.endpoints.client().to_string();
    let wait = if connection.is_overflow() {
        Duration::ZERO
    } else {
        LISTING_WAIT
    };
    match listings.reserve(&client, 1, wait).await {
        Some(_permit) => next.run(request).await,
        None => {
            trellis_api::RawResponse::from(Overload::HistoryReads.refuse(&client)).map(Into::into)
        }
    }
}

fn routes(state: AdminState, access: AccessControl) -> Router {
    let listings = Arc::new(Budget::new(LISTINGS_MAX / 2));
    // These routes need no token, because probes, scrapers and load balancers have none.
    let public = Router::new()
        .route("/livez", get(probes::livez))
        .route("/readyz", get(probes::readyz))
        .route("/startupz", get(probes::startupz))
        .route("/lb", get(probes::lb))
        .route("/metrics", get(scrape::metrics))
        .route("/v1/status", get(actions::status))
        .route(
            "/v1/queues",
            get(queues::queues).layer((
                middleware::from_fn_with_state(listings, limit_concurrency),
                Extension(Arc::new(RecentTotals::default())),
            )),
        )
        .route("/v1/groups", get(groups::list))
        .route("/v1/members", get(actions::list_members));
    let admin_only = Router::new()
        .route("/v1/members", post(actions::add_member))
        .route("/v1/members/{member}", delete(actions::remove_member))
        .route("/v1/groups", post(groups::add))
        .route(
            "/v1/groups/{group}",
            delete(groups::remove).put(groups::replace),
        )
        .route("/v1/routing", post(groups::place_tubes))
        .route("/v1/transfer-leader", post(actions::transfer_leader))
        .route("/v1/upgrade/finish", post(actions::finish_upgrade))
        .route("/v1/drain", post(actions::drain))
        .route("/v1/snapshot", post(actions::snapshot))
        .route("/v1/trust", post(actions::trust))
        .route("/v1/unbind", post(actions::unbind))
        .route("/v1/rebuild", post(actions::rebuild))
        .route_layer(middleware::from_fn_with_state(
            access.clone(),
            require_admin,
        ));
    let backups = Router::new()
        .route("/v1/backup", get(backup::download))
        .route("/v1/backup/kept", post(backup::record_stored))
        .route_layer(middleware::from_fn_with_state(access, require_backup));
    public
        .merge(admin_only)
        .merge(backups)
        .layer(axum::extract::DefaultBodyLimit::max(REQUEST_BYTES_MAX))
        .layer(middleware::from_fn(refuse_cross_origin))
        .with_state(state)
}
