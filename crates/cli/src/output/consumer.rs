//! The state of a queue's consumer as text.

use trellis_api::consumer::{Consumer, ConsumerKind};

use super::text::{format_duration, one_line};

/// Describes why a webhook is not being delivered, or returns `None` if there is no problem.
pub(crate) fn delivery_problem(consumer: &Consumer) -> Option<String> {
    let state = match (&consumer.stopped, consumer.rests_s, &consumer.last_error) {
        (Some(reason), ..) => format!("stopped: {reason} (restart it with `trellis webhooks set`)"),
        (_, Some(seconds), error) => format!(
            "failing, next attempt in {}: {}",
            format_duration(seconds),
            error.as_deref().unwrap_or("the circuit breaker is open")
        ),
        (_, _, Some(error)) => format!("failing: {error}"),
        _ => return None,
    };
    Some(one_line(&state))
}

/// The lines about the consumer in `trellis queues stats`.
pub(crate) fn describe_consumer(consumer: &Consumer) -> String {
    match consumer.kind {
        ConsumerKind::Pull => return String::new(),
        ConsumerKind::Function => return "consumer: WebSocket workers\n".to_owned(),
        ConsumerKind::Url => {}
    }
    let mut text = format!("webhook: {}\n", one_line(&consumer.url));
    if !consumer.headers.is_empty() {
        text += &format!("webhook headers: {}\n", consumer.headers.join(", "));
    }
    let state = delivery_problem(consumer).unwrap_or_else(|| "ok".to_owned());
    text + &format!("webhook state: {state}\n")
}
