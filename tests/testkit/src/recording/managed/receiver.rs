//! The webhook receiver of a scenario. It responds to each delivery as the scenario plans, and
//! simulates outages and limited capacity.

use std::{
    io,
    net::Ipv4Addr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::{TcpSocket, TcpStream},
    sync::Semaphore,
    task::JoinSet,
    time::sleep,
};
use trellis_checker::{
    history::{
        MILLI,
        managed::{Delivery, Event},
    },
    workload::scenario::{Action, Consumer},
};

use super::{Environment, context::ScenarioContext, http::HttpMessage};
use crate::recording::webhook::{Endpoint, Responder, Webhook};

/// Returns the value of the `x-queue` header and the ID prefix, if the scenario configures its
/// webhooks with them.
pub(super) fn options<P>(context: &ScenarioContext<P>) -> Option<(&str, &'static str)> {
    context
        .number
        .is_multiple_of(2)
        .then_some((context.scenario.queue.as_str(), "test-"))
}

/// Records a webhook whose custom header or ID prefix is not the one that it should have.
fn check_options<P: Environment>(context: &ScenarioContext<P>, webhook: &Webhook) {
    let first_prefix = context
        .id_prefix
        .get_or_init(|| webhook.id_prefix().to_owned());
    let (custom, prefix) = options(context).unwrap_or(("", first_prefix));
    let response = if webhook.custom_header != custom || webhook.id_prefix() != prefix {
        format!("expected the header {custom:?} and the ID prefix {prefix:?}: {webhook:?}")
    } else if prefix.is_empty() {
        format!("expected a random ID prefix: {webhook:?}")
    } else {
        return;
    };
    context.record(Event::Unexpected { response });
}

/// Spawns a receiver in `tasks` and returns its URL.
pub(super) fn start<P: Environment>(
    context: &Arc<ScenarioContext<P>>,
    consumer: Consumer,
    tasks: &mut JoinSet<()>,
) -> io::Result<String> {
    let initial = consumer == Consumer::Webhook;
    let outage = context.scenario.outage.filter(|_| initial);
    let (from, responder_context) = (context.shared.now(), context.clone());
    let capacity = context
        .scenario
        .capacity
        .map_or(Semaphore::MAX_PERMITS, |value| value as usize);
    let workers = Arc::new(Semaphore::new(capacity));
    let handler: Responder = Arc::new(move |webhook| {
        let (context, workers) = (responder_context.clone(), workers.clone());
        Box::pin(async move {
            check_options(&context, &webhook);
            let plan = context.on_delivered(Delivery {
                consumer,
                from,
                node: None,
                id: webhook.message_id().to_owned(),
                body: String::from_utf8_lossy(&webhook.body).into_owned(),
                attempt: webhook.attempt,
                failures: None,
                timeout_s: None,
            });
            let Ok(_worker) = workers.try_acquire() else {
                context.on_handled(&plan, Action::Throttle);
                return (429, None);
            };
            sleep(plan.work_time).await;
            let age = (context.shared.now() - from) / MILLI;
            let current_outage = outage
                .filter(|value| (value.start_ms..value.start_ms + value.length_ms).contains(&age));
            let (action, response) =
                match (current_outage.and_then(|outage| outage.status), plan.action) {
                    // A late 410 from the old URL must not stop the new one.
                    _ if initial && context.consumers_replaced.load(Ordering::Relaxed) => {
                        (Action::Release, (410, None))
                    }
                    (Some(429), _) => (Action::Unavailable, (429, Some(("retry-after", "2")))),
                    (Some(status), _) => (Action::Unavailable, (status, None)),
                    (None, Action::Fail) => (Action::Fail, (500, None)),
                    (None, Action::Crash) => (Action::Fail, (400, None)),
                    (None, Action::Reject) => (Action::Reject, (422, Some(("queue-retry", "no")))),
                    (None, _) => (Action::Ack, (200, None)),
                };
            context.on_handled(&plan, action);
            response
        })
    });
    let Endpoint { url, serve } = context.shared.environment.endpoint(handler)?;
    tasks.spawn(async move {
        if let Some(outage) = outage.filter(|outage| outage.status.is_none()) {
            sleep(Duration::from_millis(outage.length_ms)).await;
        }
        serve.await;
    });
    Ok(url)
}

/// Creates an endpoint on a real socket. The socket is bound at once, but refuses connections until
/// `serve` starts listening.
pub(in crate::recording) fn listen(address: Ipv4Addr, handler: Responder) -> io::Result<Endpoint> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((address, 0).into())?;
    let url = format!("http://{}/", socket.local_addr()?);
    let serve = Box::pin(async move {
        let listener = socket.listen(128).expect("a bound socket can listen");
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(respond(stream, handler.clone()));
        }
    });
    Ok(Endpoint { url, serve })
}

async fn respond(stream: TcpStream, handler: Responder) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let request = HttpMessage::read(&mut stream).await?;
        let webhook = Webhook {
            id: request.header("webhook-id").to_owned(),
            attempt: request.header("queue-attempt").parse().ok(),
            custom_header: request.header("x-queue").to_owned(),
            body: request.body,
        };
        let (status, header) = handler(webhook).await;
        let header = header.map_or(String::new(), |(name, value)| {
            format!("{name}: {value}\r\n")
        });
        let response = format!("HTTP/1.1 {status} Status\r\ncontent-length: 0\r\n{header}\r\n");
        stream.write_all(response.as_bytes()).await?;
    }
}
