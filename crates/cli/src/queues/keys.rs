//! The command `trellis queues keys`.

use std::{collections::BTreeSet, iter::once};

use clap::{Args, ValueEnum};
use serde_json::json;
use trellis_api::{
    Operation as _,
    routes::ListKeys,
    stats::{KeyQuery, KeySort, Keys},
};
use trellis_types::{TubeName, shell_word};

use super::patterns::{Scope, print_each};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError},
    exit::Failure,
    output::{align_columns, message_count, one_line, optional_cell, value_text},
};

/// Arguments of `trellis queues keys`.
#[derive(Debug, Args)]
pub struct KeysArgs {
    /// Queue name, or a pattern such as 'mail.*'.
    #[arg(default_value = "*")]
    queue: String,
    /// Sort order.
    #[arg(long, value_enum, default_value_t = Order::Backlog)]
    sort: Order,
    /// Maximum number of keys of each queue.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    limit: u8,
    /// Cursor of the next page, printed on the last line of the previous page.
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    cursor: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Order {
    /// Most ready messages first.
    Backlog,
    /// By name.
    Name,
}

/// Returns the keys of `queue` that are at `per_key.max_messages`.
pub(super) fn read_full_keys(
    client: &Client,
    queue: &TubeName,
) -> Result<BTreeSet<String>, ClientError> {
    let mut full = BTreeSet::new();
    let settings = client.settings(queue.as_str())?;
    if settings.is_none_or(|settings| settings.per_key.max_messages.is_none()) {
        return Ok(full);
    }
    let mut query = KeyQuery::default();
    loop {
        let request = ListKeys::request(queue.clone(), ()).with_query(query.clone());
        let page = client.call(&request)?.parse()?;
        full.extend(
            page.keys
                .into_iter()
                .filter(|key| key.full)
                .map(|key| key.key),
        );
        let Some(next) = page.next else {
            return Ok(full);
        };
        query.cursor = next;
    }
}

pub(super) fn list(args: &KeysArgs) -> Result<(), Failure> {
    let client = args.common.connect()?;
    let query = KeyQuery {
        sort: (args.sort == Order::Backlog).then_some(KeySort::Backlog),
        cursor: args.cursor.clone().unwrap_or_default(),
        limit: Some(args.limit.into()),
    };
    let read = |queue: &TubeName| {
        client.call(&ListKeys::request(queue.clone(), ()).with_query(query.clone()))
    };
    let format =
        |_: &TubeName, found: Keys| (!found.keys.is_empty()).then(|| format_keys(&found, args));
    let nothing = "no message has a key; see --key-from of `trellis queues set`, but first run `trellis tubes convert` for a plain tube";
    print_each(
        &client,
        &args.queue,
        Scope::Keys,
        &args.common,
        read,
        format,
        nothing,
    )
}

fn format_keys(found: &Keys, args: &KeysArgs) -> String {
    let header = ["key", "ready", "in flight", "blocked by"].map(str::to_owned);
    let rows = found.keys.iter().map(|key| {
        [
            one_line(&key.key),
            key.waiting.to_string(),
            key.in_flight.to_string(),
            optional_cell(key.blocked_by.map(|limit| value_text(&json!(limit)))),
        ]
    });
    let mut text = align_columns(&once(header).chain(rows).collect::<Vec<_>>());
    for key in found.keys.iter().filter(|key| key.full) {
        let (name, count) = (one_line(&key.key), message_count(key.messages));
        text += &format!("{name} is full with {count}, and refuses new ones\n");
    }
    if args.sort == Order::Backlog && found.keys.len() == usize::from(args.limit) {
        text += "these are the largest keys; --sort name pages through all\n";
    }
    text.extend(
        found
            .next
            .iter()
            .map(|next| format!("next page: --cursor {}\n", shell_word(next))),
    );
    text
}
