//! The command `trellis queues causes`.

use std::iter::once;

use trellis_api::{
    Operation as _,
    causes::{CauseQuery, Causes},
    messages::MessageState,
    routes::ListCauses,
};

use crate::{
    args::CommonArgs,
    client::queue_name,
    exit::Failure,
    output::{message_count, one_line, table::align_columns},
};

pub(super) fn list(queue: &str, state: MessageState, common: &CommonArgs) -> Result<(), Failure> {
    let query = CauseQuery { state: Some(state) };
    let request = ListCauses::request(queue_name(queue)?, ()).with_query(query);
    common.print(&common.connect()?.call(&request)?, |found: Causes| {
        if found.causes.is_empty() && !found.at_least {
            return format!("{queue} has no messages in this state; for a dead-letter queue, pass --state ready\n");
        }
        let header = ["count", "example", "cause"].map(str::to_owned);
        let rows = found.causes.into_iter().map(|cause| [cause.count.to_string(), cause.example_id, one_line(&cause.cause)]);
        let mut text = align_columns(&once(header).chain(rows).collect::<Vec<_>>());
        if found.other > 0 {
            text += &format!("{} with other causes\n", message_count(found.other));
        }
        if found.at_least {
            text += "the counts are lower bounds, because counting took too long\n";
        }
        text
    })
}
