//! Counts the requests that this process has answered.

use std::sync::LazyLock;

use prometheus_client::metrics::{counter::Counter, family::Family};

/// The labels are `action` and `code`. Both come from fixed sets, so a client cannot create new
/// series.
type RequestCounts = Family<[(&'static str, String); 2], Counter>;

static REQUESTS: LazyLock<RequestCounts> = LazyLock::new(Family::default);

/// The requests by action and error code.
pub fn request_counts() -> RequestCounts {
    REQUESTS.clone()
}

pub(crate) fn count(action: &str, code: &str) {
    REQUESTS
        .get_or_create(&[("action", action.to_owned()), ("code", code.to_owned())])
        .inc();
}
