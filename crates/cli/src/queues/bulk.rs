//! `trellis queues retry`, `redrive` and `purge`, and `trellis tubes clear`. Messages are selected first, so later
//! arrivals are never affected.

use std::io::{self, IsTerminal as _};

use serde_json::json;
use trellis_api::{
    Code, Operation as _,
    bulk::{Action, NewSelection, Selection, Verb},
    messages::{Message, MessageState},
    routes::{ActOnMessages, SelectMessages, ShowMessage},
    search::Filter,
};
use trellis_types::limits::ACTED_ON_MAX;

use super::{args::FilterArgs, messages::table};
use crate::{
    args::CommonArgs,
    client::queue_name,
    confirm::{ConfirmArgs, confirmed},
    exit::{Exit, Failure},
    output::{message_count, print},
};

/// An action and its wording in the output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BulkAction {
    verb: Verb,
    /// `delete 3 messages of emails`
    prefix: &'static str,
    suffix: &'static str,
    /// `deleted: 3 messages`
    done: &'static str,
}

/// `trellis queues retry`
pub(crate) const RETRY: BulkAction = BulkAction {
    verb: Verb::Retry,
    prefix: "retry",
    suffix: "",
    done: "retried",
};

/// `trellis queues redrive`
pub(crate) const REDRIVE: BulkAction = BulkAction {
    verb: Verb::Redrive,
    prefix: "return",
    suffix: " to their source queues",
    done: "returned",
};

/// `trellis queues purge`
pub(crate) const PURGE: BulkAction = BulkAction {
    verb: Verb::Delete,
    prefix: "delete",
    suffix: "",
    done: "deleted",
};

/// `trellis queues purge` and `trellis tubes clear`
pub fn purge(
    queue: &str,
    ids: &[String],
    filter: &FilterArgs,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let (state, filter) = (filter.state(), filter.conditions()?);
    let selection = NewSelection {
        state,
        all: filter.is_empty(),
        filter,
    };
    PURGE.apply(queue, ids, selection, confirm, common)
}

pub(super) fn select_all(state: Option<MessageState>) -> NewSelection {
    NewSelection {
        state,
        filter: Filter::default(),
        all: true,
    }
}

impl BulkAction {
    /// Applies the action to `ids`, or to `selection` if there are none.
    pub(super) fn apply(
        self,
        queue: &str,
        ids: &[String],
        selection: NewSelection,
        confirm: &ConfirmArgs,
        common: &CommonArgs,
    ) -> Result<(), Failure> {
        match ids.is_empty() {
            true => self.apply_to_selection(queue, selection, confirm, common),
            false => self.apply_to_ids(queue, ids, confirm, common),
        }
    }

    fn body(self, ids: Option<Vec<String>>, selection: Option<String>) -> Action {
        Action {
            action: self.verb,
            selection,
            ids,
            all: false,
            to: None,
            in_flight: false,
        }
    }

    fn apply_to_ids(
        self,
        queue: &str,
        ids: &[String],
        confirm: &ConfirmArgs,
        common: &CommonArgs,
    ) -> Result<(), Failure> {
        if confirm.dry_run {
            return self.preview(queue, ids, common);
        }
        let client = common.connect()?;
        let request =
            ActOnMessages::request(queue_name(queue)?, self.body(Some(ids.to_vec()), None));
        let done = client.call(&request)?.parse()?.done;
        self.report(done, ids.len() as u64, common);
        Ok(())
    }

    /// Shows which of the named messages the action would change. Only reads.
    fn preview(self, queue: &str, ids: &[String], common: &CommonArgs) -> Result<(), Failure> {
        if ids.len() > ACTED_ON_MAX {
            let reason = format!("{} ids were given; the limit is {ACTED_ON_MAX}", ids.len());
            return Err(Failure::new(Exit::Failed, reason));
        }
        let client = common.connect()?;
        let mut affected: Vec<Message> = Vec::new();
        for id in ids {
            let request = ShowMessage::request((queue_name(queue)?, id.clone()), ());
            let message = match client.call(&request) {
                Err(error) if error.is(Code::MessageNotFound) => continue,
                result => result?.parse()?,
            };
            let is_in_flight = message.lease_ends_in_ms.is_some();
            let applies = !is_in_flight && (self.verb != Verb::Redrive || message.died.is_some());
            if applies && affected.iter().all(|other| other.id != message.id) {
                affected.push(message);
            }
        }
        let count = affected.len() as u64;
        let description = format!(
            "{} {} of {queue}{}",
            self.prefix,
            message_count(count),
            self.suffix
        );
        print(&match common.json {
            true => format!("{}\n", json!({ "count": count })),
            false => format!("would {description}\n{}", table(&affected)),
        });
        Ok(())
    }

    /// Selects messages, asks for confirmation and applies the action.
    fn apply_to_selection(
        self,
        queue: &str,
        selection: NewSelection,
        confirm: &ConfirmArgs,
        common: &CommonArgs,
    ) -> Result<(), Failure> {
        let client = common.connect()?;
        let name = queue_name(queue)?;
        let Selection {
            mut selection,
            count,
            at_least,
            sample,
            ..
        } = client
            .call(&SelectMessages::request(name.clone(), selection))?
            .parse()?;
        if count == 0 && !confirm.dry_run {
            self.report(0, 0, common);
            return Ok(());
        }
        let more = if at_least == Some(true) {
            "more than "
        } else {
            ""
        };
        let messages = message_count(count);
        let description = format!("{} {more}{messages} of {queue}{}", self.prefix, self.suffix);
        if confirm.dry_run && common.json {
            // Scripts expect `done` for an empty selection.
            let report = match count {
                0 => json!({ "count": 0, "done": 0 }),
                _ => json!({ "count": count }),
            };
            print(&format!("{report}\n"));
            return Ok(());
        }
        if !confirmed(&description, confirm)? {
            print(&table(&sample));
            return Ok(());
        }
        let mut done = 0;
        loop {
            let body = self.body(None, Some(selection.clone()));
            let progress = client.call(&ActOnMessages::request(name.clone(), body));
            let progress = progress.map_err(|error| match done > 0 || error.is_uncertain() {
                true => error
                    .failure
                    .context(format!("stopped after at least {done} of {messages}")),
                false => error.failure,
            })?;
            let progress = progress.parse()?;
            done += progress.done;
            match progress.selection {
                Some(next) if progress.left > 0 && next != selection => selection = next,
                _ => break,
            }
            if io::stderr().is_terminal() {
                eprintln!("{done} of {count}");
            }
        }
        self.report(done, count, common);
        Ok(())
    }

    fn report(self, done: u64, total: u64, common: &CommonArgs) {
        let left = match total.saturating_sub(done) {
            0 => String::new(),
            left => format!("; {left} skipped (changed in the meantime or not eligible)"),
        };
        print(&match common.json {
            true => format!("{}\n", json!({ "done": done })),
            false => format!("{}: {}{left}\n", self.done, message_count(done)),
        });
    }
}
