//! `trellis proxy`: validates the flags, and runs a [`Proxy`] until a signal stops it.

use std::{
    collections::BTreeMap,
    future::pending,
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsFd, OwnedFd},
    thread,
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use trellis_beanstalk::{ListenAddress, Listener};
use trellis_http::ProxyAdminPort;
use trellis_proxy::{Proxy, ProxySettings, Target, follow_dns, tcp_connector};
use trellis_tls::ClientTls;

use crate::{
    args::ProxyArgs,
    config::settings::parse_listen,
    exit::{Exit, Failure},
    serve::{
        limits::raise_descriptor_limit,
        signals::{Signals, wait_for_stop_signal},
        socket_store::{handover, store_listeners, take_over},
        systemd::SystemdNotifier,
    },
    telemetry,
};

/// A client needs one file descriptor for itself and one for its node, and more while it moves to
/// another node.
const DESCRIPTORS_PER_CLIENT: usize = 4;

/// How long the process may take to exit after the drain.
const EXIT_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) fn run(args: &ProxyArgs) -> Result<(), Failure> {
    if args.log_json {
        telemetry::enable_json();
    }
    let addresses = listen_addresses(args)?;
    let tls = load_tls(args)?;
    telemetry::init_logging("info", args.log_json, None);
    let descriptors = raise_descriptor_limit().unwrap_or(usize::MAX);
    let connections_max = args
        .max_connections
        .min(descriptors / DESCRIPTORS_PER_CLIENT);
    if connections_max < args.max_connections {
        warn!(
            connections_max,
            "the limit on open files allows fewer clients than --max-connections"
        );
    }
    let settings = ProxySettings {
        resume_timeout: Duration::from_secs(args.resume_timeout),
        outage_timeout: Duration::from_secs(args.outage_timeout),
        connections_max,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(system_failure)?;
    let result = runtime.block_on(serve(
        args,
        &addresses,
        Proxy::new(settings, tcp_connector(tls.clone())).with_tls(tls),
    ));
    if result.is_err() {
        // Clients would otherwise hang in the backlog for as long as the proxy fails to start.
        store_listeners(&SystemdNotifier::from_env(), []);
    }
    // A DNS lookup may still be blocking its thread.
    runtime.shutdown_background();
    result
}

/// Even with `--drain-timeout 0`, the sessions need a moment to tell their nodes of the stop.
const DRAIN_TIME_MIN: Duration = Duration::from_millis(200);

async fn serve(args: &ProxyArgs, addresses: &[ListenAddress], proxy: Proxy) -> Result<(), Failure> {
    let mut signals = Signals::new()?.ignoring_hang_up();
    let notifier = SystemdNotifier::from_env();
    let (inherited, are_stored) = take_over(&proxy, &notifier)?;
    let listeners = open_listeners(addresses, &args.to, inherited, are_stored, &notifier)?;
    let admin = args.admin_listen.map(|address| {
        let explain = |error| system_failure(format!("cannot listen on {address}: {error}"));
        ProxyAdminPort::bind(address).map_err(explain)
    });
    let admin = admin.transpose()?;
    for listen in listeners.keys() {
        info!(%listen, "listening for clients");
    }
    notifier.notify_ready();

    let serving_admin = async {
        let Some(admin) = admin else {
            return pending().await;
        };
        let checked = proxy.clone();
        let check = move || {
            let proxy = checked.clone();
            async move { proxy.check().await }
        };
        admin.serve(proxy.metrics().registry(), check).await
    };
    let stopping = async {
        wait_for_stop_signal(&mut signals).await;
        info!("stopping; waiting for clients to finish their jobs");
        let limit = Duration::from_secs(args.drain_timeout).max(DRAIN_TIME_MIN);
        notifier.extend_stop_timeout(limit + EXIT_TIME_MAX);
        tokio::select! {
            drained = timeout(limit, proxy.drain(handover(&notifier), limit)) => if drained.is_err() {
                warn!("closing the remaining connections, because --drain-timeout has passed");
            },
            () = wait_for_stop_signal(&mut signals) => {}
        }
    };
    let flushing = async {
        loop {
            sleep(Duration::from_secs(1)).await;
            proxy.flush_logs();
        }
    };
    let accepting = async {
        join_all(
            listeners
                .into_values()
                .map(|listener| proxy.accept(listener)),
        )
        .await;
        pending().await
    };
    tokio::select! {
        biased;
        () = follow_dns(&proxy, &args.to, args.tls_name.as_deref()) => {}
        () = proxy.probe() => {}
        () = accepting => {}
        result = serving_admin => result.map_err(system_failure)?,
        () = stopping => {}
        () = flushing => {}
    }
    proxy.flush_logs();
    notifier.notify_stopping();
    Ok(())
}

/// Returns the sockets of socket activation if there are any. Otherwise it listens on `addresses`,
/// and lets systemd keep those sockets, so that connections wait for the next process during a
/// restart.
fn open_listeners(
    addresses: &[ListenAddress],
    targets: &[Target],
    inherited: Vec<OwnedFd>,
    are_stored: bool,
    notifier: &SystemdNotifier,
) -> Result<BTreeMap<ListenAddress, Listener>, Failure> {
    let inherited = inherited.into_iter().map(Listener::inherit);
    let mut listeners: BTreeMap<_, _> = inherited
        .collect::<Result<_, _>>()
        .map_err(system_failure)?;
    if !are_stored && !listeners.is_empty() {
        check_targets(targets, listeners.keys(), "the socket unit")?;
        return Ok(listeners);
    }
    check_targets(targets, addresses, "--listen")?;
    listeners.retain(|address, _| match address {
        ListenAddress::Unix(path) if !path.exists() => false,
        _ => addresses.contains(address),
    });
    store_listeners(notifier, listeners.values().map(AsFd::as_fd));
    for address in addresses {
        if !listeners.contains_key(address) {
            // systemd may not have closed the socket of an overlapping address yet.
            let listener = Listener::bind(address).or_else(|error| {
                if !are_stored {
                    return Err(error);
                }
                thread::sleep(Duration::from_millis(200));
                Listener::bind(address)
            });
            let listener = listener.map_err(system_failure)?;
            listeners.insert(address.clone(), listener);
        }
    }
    store_listeners(notifier, listeners.values().map(AsFd::as_fd));
    Ok(listeners)
}

fn listen_addresses(args: &ProxyArgs) -> Result<Vec<ListenAddress>, Failure> {
    let mut addresses = Vec::new();
    for text in &args.listen {
        let invalid = |exit, expected: &str| {
            Failure::new(exit, format!("--listen is {text:?}; expected {expected}"))
        };
        match parse_listen(text, 11300) {
            Ok(parsed) if !text.starts_with("tls:") => addresses.extend(parsed),
            Err(error) if error.exit != Exit::Config && !text.starts_with("tls:") => {
                return Err(invalid(error.exit, &error.expected));
            }
            _ => return Err(invalid(Exit::Usage, "ADDR, ADDR:PORT or unix:PATH")),
        }
    }
    Ok(addresses)
}

/// Fails if the proxy would connect to itself. `origin` says where `addresses` were configured, for
/// the error message.
fn check_targets<'a>(
    targets: &[Target],
    addresses: impl IntoIterator<Item = &'a ListenAddress>,
    origin: &str,
) -> Result<(), Failure> {
    for address in addresses {
        if targets.iter().any(|target| is_own_address(target, address)) {
            let reason = format!(
                "--to contains the proxy's own address {address}; give {origin} another port"
            );
            return Err(Failure::new(Exit::Usage, reason));
        }
    }
    Ok(())
}

fn is_own_address(target: &Target, listen: &ListenAddress) -> bool {
    let ip = match &*target.host {
        "localhost" => Ok(IpAddr::from(Ipv4Addr::LOCALHOST)),
        host => host.parse(),
    };
    matches!((listen, ip), (ListenAddress::Tcp(own), Ok(ip))
        if own.port() == target.port && (own.ip() == ip || (own.ip().is_unspecified() && ip.is_loopback())))
}

fn load_tls(args: &ProxyArgs) -> Result<Option<ClientTls>, Failure> {
    if args.to.iter().any(|target| target.is_tls) {
        let tls = ClientTls::new(args.ca.as_deref(), args.tls_dir.as_deref());
        return tls
            .map(Some)
            .map_err(|error| Failure::new(Exit::Config, format!("{error:#}")));
    }
    if args.ca.is_some() || args.tls_dir.is_some() || args.tls_name.is_some() {
        let reason =
            "--ca, --tls-dir and --tls-name need an address of the form tls:HOST:PORT in --to";
        return Err(Failure::new(Exit::Usage, reason));
    }
    Ok(None)
}

fn system_failure(error: impl ToString) -> Failure {
    Failure::new(Exit::System, error.to_string())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_the_addresses_in_use_count_as_the_proxys_own() {
        let sockets = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
        let [inherited, flag] = sockets
            .each_ref()
            .map(|socket| socket.local_addr().expect("bound"));
        for (to, are_stored, expected) in [
            (flag, false, None),
            (inherited, false, Some(Exit::Usage)),
            (flag, true, Some(Exit::Usage)),
        ] {
            let result = open_listeners(
                &[ListenAddress::Tcp(flag)],
                &[to.to_string().parse().expect("a target")],
                vec![sockets[0].try_clone().expect("a descriptor").into()],
                are_stored,
                &SystemdNotifier::from_env(),
            );
            assert_eq!(result.err().map(|failure| failure.exit), expected);
        }
    }
}
