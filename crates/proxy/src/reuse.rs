//! Opens a new client's session, on a spare connection if there is one (ADR 0022).

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::BytesMut;
use tokio::time::{Instant, sleep, timeout};
use trellis_beanstalk::Socket;
use trellis_wire::beanstalk::{DecodeStep, Decoder, Request};

use crate::{
    client_io,
    context::ProxyContext,
    dial::{Dialed, Dialer, NEXT_ATTEMPT_DELAY},
    nodes::NodeUse,
};

/// How long the hello waits for the client's first command, so that both share a round trip.
const FIRST_COMMAND_TIMEOUT: Duration = Duration::from_millis(20);

/// Enough for a command with the longest tube name.
const FIRST_COMMAND_BYTES: usize = 256;

/// Returns a connection to a node. `input` receives what has been read from the client meanwhile.
pub(crate) async fn reuse_or_dial(
    context: &ProxyContext,
    dialer: &Dialer<'_>,
    client: &Socket,
    input: &mut BytesMut,
) -> Dialed {
    let Some(spare) = context.spares.take(&context.nodes) else {
        return dialer.dial(None, true).await;
    };
    let node = Arc::clone(&spare.node);
    // This counts the session now, so that a burst of clients is spread over the nodes.
    let used = NodeUse::new(&node);
    let command = read_tube_command(client, input).await;
    let mut dialing = pin!(dialer.dial(None, true));
    let dialing_later = async {
        sleep(NEXT_ATTEMPT_DELAY).await;
        context.nodes.avoid(&node, Instant::now());
        dialing.as_mut().await
    };
    let result = tokio::select! {
        biased;
        reused = dialer.reuse(spare, used, command.as_ref()) => reused,
        dialed = dialing_later => {
            // Each of them would probably delay another client.
            context.spares.close_all_to(&node);
            Some(dialed)
        }
    };
    match result {
        Some(dialed) => dialed,
        None => dialing.await,
    }
}

/// Returns the client's first command if it is `use` or `watch`. These can be repeated elsewhere,
/// so they may be sent before a node has accepted the session.
async fn read_tube_command(client: &Socket, input: &mut BytesMut) -> Option<Request> {
    input.reserve(FIRST_COMMAND_BYTES);
    // If the client has left, the session notices that at its own first read.
    timeout(FIRST_COMMAND_TIMEOUT, client_io::read(client, input))
        .await
        .ok()?
        .ok()?;
    let mut decoder = Decoder::new(0);
    decoder.feed(input);
    match decoder.step() {
        DecodeStep::Request(request @ (Request::Use(_) | Request::Watch(_))) => Some(request),
        _ => None,
    }
}
