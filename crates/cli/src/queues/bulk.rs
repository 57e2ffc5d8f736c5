//! `trellis queues retry`, `redrive`, `move`, `purge` and `release`, and `trellis tubes clear`.
//! Messages are selected first, so later arrivals are never affected.

use std::{
    collections::{BTreeSet, HashSet},
    io::{self, IsTerminal as _},
};

use jiff::Timestamp;
use serde_json::json;
use trellis_api::{
    Code, Operation as _,
    bulk::{Action, NewSelection, Progress, Selection, SkipReason, Verb},
    fields::parse_id,
    messages::{Message, MessageState},
    routes::{ActOnMessages, ListDeadLetters, ListMessages, SelectMessages},
    search::{DeadLetterQuery, Filter, MessageQuery},
};
use trellis_types::{QueuePattern, TubeName, limits::BULK_MESSAGES_MAX};

use super::{
    args::{FilterArgs, State, SubsetArgs},
    hints::{mention_failed_jobs, mention_held_dead_letters, suggest_names},
    job_ids::{find_ids, locate},
    patterns::{Holders, Scope, all_queues, change_each, read_each},
    skipped::{Outcome, require_all_named},
    tables::message_table,
};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError, queue_name},
    confirm::{ConfirmArgs, confirmed},
    exit::{Exit, Failure},
    output::{message_count, notice, print, print_stderr},
};

/// An action and its wording in the output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BulkAction<'a> {
    verb: Verb,
    /// The queue that receives moved messages.
    target: Option<&'a str>,
    /// Whether messages in flight are included. Only a deletion or a release includes them.
    in_flight: bool,
    /// The verb before the count, as in `delete 3 messages of emails`. `suffix` follows the queue's
    /// name.
    prefix: &'static str,
    suffix: &'a str,
    /// The verb in the report, as in `deleted: 3 messages`.
    past_tense: &'static str,
}

/// The action of `trellis queues retry`.
pub(crate) const RETRY: BulkAction = BulkAction {
    verb: Verb::Retry,
    target: None,
    in_flight: false,
    prefix: "retry",
    suffix: "",
    past_tense: "retried",
};

/// The action of `trellis queues redrive`.
pub(crate) const REDRIVE: BulkAction = BulkAction {
    verb: Verb::Redrive,
    target: None,
    in_flight: false,
    prefix: "return",
    suffix: " to their source queues",
    past_tense: "returned",
};

/// The action of `trellis queues purge`.
pub(crate) const PURGE: BulkAction = BulkAction {
    verb: Verb::Delete,
    target: None,
    in_flight: false,
    prefix: "delete",
    suffix: "",
    past_tense: "deleted",
};

/// Runs `trellis queues purge` or `trellis tubes clear`.
pub fn purge(
    queue: &str,
    ids: &[String],
    in_flight: bool,
    filter: &FilterArgs,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let excludes_in_flight = filter.state.is_some_and(|state| state != State::InFlight);
    if in_flight && excludes_in_flight {
        let reason = "--in-flight deletes running jobs, which this --state excludes: omit one of the two flags";
        return Err(Failure::new(Exit::Usage, reason));
    }
    let action = BulkAction { in_flight, ..PURGE };
    action.apply(queue, ids, selection_for(filter)?, confirm, common)
}

/// Runs `trellis queues release`.
pub(super) fn release(
    queue: &str,
    ids: &[String],
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let action = BulkAction {
        verb: Verb::Release,
        target: None,
        in_flight: true,
        prefix: "release",
        suffix: ", whose workers may still be running",
        past_tense: "released",
    };
    let selection = NewSelection {
        state: Some(MessageState::InFlight),
        filter: Filter {
            orphaned: true,
            ..Filter::default()
        },
        all: false,
    };
    action.apply(queue, ids, selection, confirm, common)
}

/// Runs `trellis queues move`.
pub(super) fn move_to(
    queue: &str,
    target: &str,
    ids: &[String],
    filter: &FilterArgs,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    if queue == target {
        return Err(Failure::new(Exit::Usage, "--to must name another queue"));
    }
    // Check that the target exists, because the cluster would create a plain tube for a mistyped
    // name.
    let client = common.connect()?;
    match client.queue(target) {
        Ok(None) => return Err(client.no_queue(target).into()),
        // A token may send to a queue that it cannot read.
        Err(error) if !error.has_code(Code::NotAllowed) => return Err(error.into()),
        _ => {}
    }
    let action = BulkAction {
        verb: Verb::Move,
        target: Some(target),
        in_flight: false,
        prefix: "move",
        suffix: &format!(" to {target}"),
        past_tense: "moved",
    };
    action.apply(queue, ids, selection_for(filter)?, confirm, common)
}

/// Runs `trellis queues retry --state delayed`. A selection cannot tell a pending retry from a
/// message that was sent with a delay, so the messages are listed and then named by ID.
pub(super) fn retry_delayed(
    queue: &str,
    include_scheduled: bool,
    subset: &SubsetArgs,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let (client, filter) = (common.connect()?, subset.content.conditions()?);
    let limit = subset.limit.map_or(usize::MAX, |limit| limit as usize);
    // A message that fails again during the listing appears twice.
    let (mut seen, mut scheduled) = (HashSet::new(), 0);
    let targets = read_each(&client, queue, Scope::Delayed, |name| {
        let mut query = MessageQuery {
            state: Some(MessageState::Delayed),
            filter: filter.clone(),
            ..MessageQuery::default()
        };
        let mut ids = Vec::new();
        while seen.len() < limit {
            let request = ListMessages::request(name.clone(), ()).with_query(query.clone());
            let page = client.call(&request)?.parse()?;
            for message in page.messages {
                if message.attempt == 0 && !include_scheduled {
                    scheduled += 1;
                } else if seen.len() < limit && seen.insert(message.id.clone()) {
                    ids.push(message.id);
                }
            }
            query.cursor = page.next;
            if query.cursor.is_none() {
                break;
            }
        }
        Ok(ids)
    })?;
    if scheduled > 0 {
        notice(&format!(
            "left delayed: {} without any attempt yet; --include-scheduled delivers those now too",
            message_count(scheduled)
        ));
    }
    if !(seen.is_empty() || confirm.dry_run || subset.limit.is_some()) {
        let count = message_count(seen.len() as u64);
        confirmed(&format!("retry {count} of {queue} now"), confirm)?;
    }
    RETRY.apply_in_batches(&client, queue, &targets, confirm, common)
}

fn selection_for(filter: &FilterArgs) -> Result<NewSelection, Failure> {
    if filter.state == Some(State::Failed) {
        let reason = "failed jobs exist only in history: use `trellis queues dismiss` or `trellis queues retry --state failed`";
        return Err(Failure::new(Exit::Usage, reason));
    }
    let (state, filter) = (
        filter.state().and_then(State::live),
        filter.content.conditions()?,
    );
    Ok(NewSelection {
        state,
        all: filter.is_empty(),
        filter,
    })
}

/// Counts the running jobs that match the filters of a selection, except in the queue `target`.
fn count_in_flight(
    client: &Client,
    pattern: &str,
    target: Option<&str>,
    selection: &NewSelection,
) -> Result<u64, Failure> {
    if !matches!(selection.state, None | Some(MessageState::InFlight)) {
        return Ok(0);
    }
    let running = NewSelection {
        state: Some(MessageState::InFlight),
        ..selection.clone()
    };
    let counts = read_each(client, pattern, Scope::InFlight, |name| {
        if target == Some(name.as_str()) {
            return Ok(0);
        }
        let request = SelectMessages::request(name.clone(), running.clone());
        Ok(client.call(&request)?.parse()?.count)
    })?;
    Ok(counts.iter().map(|(_, count)| count).sum())
}

/// Adds the progress so far to the error of an action that takes several requests.
pub(super) fn partial_failure(error: ClientError, done: u64, total: u64) -> Failure {
    if done > 0 || error.is_uncertain() {
        error.failure.context(format!(
            "stopped after at least {done} of {}",
            message_count(total)
        ))
    } else {
        error.failure
    }
}

/// Counts the messages that valid IDs name. `7` and `msg_7` are the same one.
pub(super) fn count_distinct(ids: &[String]) -> u64 {
    let jobs: BTreeSet<_> = ids
        .iter()
        .filter_map(|id| parse_id("id", id).ok())
        .collect();
    jobs.len() as u64
}

pub(super) fn select_all(state: Option<MessageState>) -> NewSelection {
    NewSelection {
        state,
        filter: Filter::default(),
        all: true,
    }
}

impl BulkAction<'_> {
    /// Runs `trellis queues retry` or `redrive`.
    pub(super) fn apply_to_dead(
        self,
        queue: &str,
        subset: &SubsetArgs,
        confirm: &ConfirmArgs,
        common: &CommonArgs,
    ) -> Result<(), Failure> {
        let (client, filter) = (common.connect()?, subset.content.conditions()?);
        if self.verb == Verb::Retry && subset.ids.is_empty() {
            let flags = if filter.is_empty() {
                " --state failed"
            } else {
                " --state failed SAME_FILTERS"
            };
            mention_failed_jobs(&client, queue, "retry", flags);
        }
        let Some(limit) = subset.limit else {
            let state = (self.verb == Verb::Retry).then_some(MessageState::Dead);
            let selection = NewSelection {
                filter,
                ..select_all(state)
            };
            return self.apply(queue, &subset.ids, selection, confirm, common);
        };
        if self.verb == Verb::Retry {
            mention_held_dead_letters(&client, queue);
        }
        let mut left = limit as usize;
        // A redrive lists the dead letters where they are, so it must not leave any to the sources.
        let holders = match self.verb {
            Verb::Retry => Holders::read(&client, queue)?,
            _ => Holders::default(),
        };
        let mut seen = HashSet::new();
        let targets = read_each(&client, queue, Scope::DeadLetters, |name| {
            let filter = Filter {
                except_sources: holders.except_sources(name.as_str()),
                ..filter.clone()
            };
            let ids = self.first_dead_letters(&client, name, &filter, left, &seen)?;
            seen.extend(ids.iter().cloned());
            left -= ids.len();
            Ok(ids)
        })?;
        self.apply_in_batches(&client, queue, &targets, confirm, common)
    }

    /// Applies the action to any number of IDs, without asking for confirmation.
    fn apply_in_batches(
        self,
        client: &Client,
        pattern: &str,
        targets: &[(TubeName, Vec<String>)],
        confirm: &ConfirmArgs,
        common: &CommonArgs,
    ) -> Result<(), Failure> {
        let total = targets.iter().map(|(_, ids)| ids.len() as u64).sum();
        if confirm.dry_run {
            print(&if common.json {
                format!("{}\n", client.with_silent_groups(json!({ "count": total })))
            } else {
                format!(
                    "would {} {} of {pattern}{}\n",
                    self.prefix,
                    message_count(total),
                    self.suffix
                )
            });
            return Ok(());
        }
        let mut outcome = Outcome::default();
        change_each(
            targets,
            |(name, _)| name.as_str(),
            |(name, ids)| {
                for ids in ids.chunks(BULK_MESSAGES_MAX) {
                    let progress = self.change(client, name, ids);
                    outcome.add(
                        progress.map_err(|error| partial_failure(error, outcome.done, total))?,
                    );
                }
                Ok(())
            },
        )?;
        outcome.complete(total);
        self.report(client, pattern, &outcome, common);
        outcome.require_all_sources()?;
        client.require_all_shards()
    }

    /// The IDs of up to `limit` messages that the action applies to, apart from those in `seen`.
    fn first_dead_letters(
        self,
        client: &Client,
        name: &TubeName,
        filter: &Filter,
        limit: usize,
        seen: &HashSet<String>,
    ) -> Result<Vec<String>, ClientError> {
        let states: &[_] = match self.verb {
            Verb::Retry => &[None],
            _ => &[
                MessageState::Ready,
                MessageState::Delayed,
                MessageState::Dead,
            ]
            .map(Some),
        };
        // The lists are in order of priority, so the oldest message of a key may come last. If a
        // redrive finds messages with keys, it therefore reads all pages and sorts them by when
        // they became dead letters.
        let (mut found, mut has_keys) = (Vec::new(), false);
        for &state in states {
            let mut query = MessageQuery {
                state,
                filter: filter.clone(),
                ..MessageQuery::default()
            };
            while found.len() < limit || has_keys {
                let page = match state {
                    None => {
                        let request = ListDeadLetters::request(name.clone(), ());
                        client.call(&request.with_query(DeadLetterQuery(query.clone())))?
                    }
                    Some(_) => client
                        .call(&ListMessages::request(name.clone(), ()).with_query(query.clone()))?,
                }
                .parse()?;
                for message in page
                    .messages
                    .into_iter()
                    .filter(|item| self.applies_to(item) && !seen.contains(&item.id))
                {
                    has_keys |= self.verb == Verb::Redrive && message.key.is_some();
                    let died_at = message
                        .died
                        .and_then(|item| item.at.parse::<Timestamp>().ok());
                    found.push((died_at, parse_id("id", &message.id).ok(), message.id));
                }
                query.cursor = page.next;
                if query.cursor.is_none() {
                    break;
                }
            }
        }
        if has_keys {
            found.sort();
        }
        Ok(found.into_iter().take(limit).map(|(.., id)| id).collect())
    }

    fn applies_to(self, message: &Message) -> bool {
        let is_in_flight = message.lease_ends_in_ms.is_some();
        match self.verb {
            Verb::Release => message.orphaned,
            Verb::Redrive => !is_in_flight && message.died.is_some(),
            Verb::Delete | Verb::Retry | Verb::Move => self.in_flight || !is_in_flight,
        }
    }

    /// Applies the action to `ids`, or to `selection` if there are none.
    fn apply(
        self,
        queue: &str,
        ids: &[String],
        selection: NewSelection,
        confirm: &ConfirmArgs,
        common: &CommonArgs,
    ) -> Result<(), Failure> {
        if ids.is_empty() {
            self.apply_to_selection(queue, selection, confirm, common)
        } else {
            let (queue, ids) = locate(&common.connect()?, queue, ids)?;
            self.apply_to_ids(queue.as_str(), &ids, confirm, common)
        }
    }

    fn body(self, ids: Option<Vec<String>>, selection: Option<String>) -> Action {
        Action {
            action: self.verb,
            selection,
            ids,
            state: None,
            all: false,
            to: self.target.map(str::to_owned),
            in_flight: self.in_flight && self.verb == Verb::Delete,
        }
    }

    pub(super) fn apply_to_ids(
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
        let mut outcome = Outcome::default();
        outcome.add(self.change(&client, &queue_name(queue)?, ids)?);
        let named = count_distinct(ids);
        outcome.complete(named);
        self.report(&client, queue, &outcome, common);
        if self.verb == Verb::Delete && outcome.has_skipped(SkipReason::NotFound) {
            mention_failed_jobs(&client, queue, "dismiss", " ID");
        }
        require_all_named(outcome.done, named)
    }

    /// Applies the action to `ids`.
    pub(super) fn change(
        self,
        client: &Client,
        queue: &TubeName,
        ids: &[String],
    ) -> Result<Progress, ClientError> {
        let request = ActOnMessages::request(queue.clone(), self.body(Some(ids.to_vec()), None));
        Ok(client.call(&request)?.parse()?)
    }

    /// Returns the messages in `ids` that the action would change.
    pub(super) fn affected(
        self,
        client: &Client,
        queue: &str,
        ids: &[String],
    ) -> Result<Vec<Message>, Failure> {
        if ids.len() > BULK_MESSAGES_MAX {
            let reason = format!(
                "{} ids were given; the limit is {BULK_MESSAGES_MAX}",
                ids.len()
            );
            return Err(Failure::new(Exit::Failed, reason));
        }
        let mut found = find_ids(client, queue, ids)?;
        let mut affected = Vec::new();
        for id in ids {
            let job = parse_id("id", id).map_err(ClientError::from)?;
            let latest = found.remove(&job).and_then(|mut messages| messages.pop());
            affected.extend(
                latest.filter(|message| message.finished.is_none() && self.applies_to(message)),
            );
        }
        Ok(affected)
    }

    fn preview(self, queue: &str, ids: &[String], common: &CommonArgs) -> Result<(), Failure> {
        let affected = self.affected(&common.connect()?, queue, ids)?;
        let count = affected.len() as u64;
        let description = format!(
            "{} {} of {queue}{}",
            self.prefix,
            message_count(count),
            self.suffix
        );
        print(&if common.json {
            format!("{}\n", json!({ "count": count }))
        } else {
            format!("would {description}\n{}", message_table(&affected))
        });
        Ok(())
    }

    /// Selects messages in the queue `pattern`, or in each that matches it. Omits the queues in
    /// which it is certain that none is selected.
    fn select(
        self,
        client: &Client,
        pattern: &str,
        selection: &NewSelection,
    ) -> Result<Vec<(TubeName, Selection)>, Failure> {
        let mut holders = Holders::default();
        let names = match QueuePattern::new(pattern) {
            QueuePattern::Exact(_) => vec![pattern.to_owned()],
            QueuePattern::Prefix(prefix) => {
                let mut queues = all_queues(client, prefix)?;
                holders = Holders::among(prefix, &queues);
                queues.retain(|queue| {
                    let at_rest = queue.ready + queue.delayed + queue.dead + queue.buried;
                    let has_messages = at_rest > 0 || (self.in_flight && queue.in_flight > 0);
                    // The target's dead letters in other queues can move back to it.
                    let has_dead_letters_elsewhere =
                        selection.state == Some(MessageState::Dead) && queue.dead > queue.buried;
                    has_messages && (self.target != Some(&queue.name) || has_dead_letters_elsewhere)
                });
                queues.into_iter().map(|queue| queue.name).collect()
            }
        };
        // Only a selection of that state counts the messages in flight.
        let mut parts = vec![selection.clone()];
        if self.in_flight && selection.state != Some(MessageState::InFlight) {
            parts.push(NewSelection {
                state: Some(MessageState::InFlight),
                ..selection.clone()
            });
        }
        let mut selections = Vec::new();
        for name in names {
            let queue = queue_name(&name)?;
            for part in &parts {
                let mut part = part.clone();
                // Only this state includes the dead letters in other queues.
                if part.state == Some(MessageState::Dead) {
                    part.filter.except_sources = holders.except_sources(&name);
                }
                let request = SelectMessages::request(queue.clone(), part);
                let found = match client.call(&request) {
                    // A plain tube disappears when it becomes empty.
                    Err(error) if error.has_code(Code::QueueNotFound) && name != pattern => {
                        continue;
                    }
                    response => response?.parse()?,
                };
                if found.count > 0 || found.at_least.is_some() {
                    selections.push((queue.clone(), found));
                }
            }
        }
        Ok(selections)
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
        let mut selections = self.select(&client, queue, &selection)?;
        if selections.is_empty() {
            suggest_names(&client, queue, selection.filter.name.as_deref(), str::eq);
        }
        if selection.state == Some(MessageState::Dead) {
            mention_held_dead_letters(&client, queue);
        }
        let skips_in_flight = self.verb != Verb::Retry && !self.in_flight;
        let running = if skips_in_flight {
            count_in_flight(&client, queue, self.target, &selection)?
        } else {
            0
        };
        // All of these are counted in `running`.
        if skips_in_flight && selection.state == Some(MessageState::InFlight) {
            selections.clear();
        }
        let buried = if self.verb == Verb::Move && selection.state.is_none() {
            selections.iter().map(|(_, found)| found.buried).sum()
        } else {
            0
        };
        let selected: u64 = selections.iter().map(|(_, found)| found.count).sum();
        let in_target: u64 = (selections.iter())
            .filter(|(name, _)| self.target == Some(name.as_str()))
            .map(|(_, found)| found.buried)
            .sum();
        let count = selected - buried - in_target;
        let is_partial = selections.iter().any(|(_, found)| found.at_least.is_some());
        let more = if is_partial { "more than " } else { "" };
        let mut names: Vec<_> = selections.iter().map(|(name, _)| name.as_str()).collect();
        names.dedup();
        let queues = if names.is_empty() {
            queue.to_owned()
        } else {
            names.join(", ")
        };
        let messages = message_count(count);
        let description = format!(
            "{} {more}{messages} of {queues}{}",
            self.prefix, self.suffix
        );
        let mut outcome = Outcome::default();
        outcome.skip(SkipReason::InFlight, running);
        if confirm.dry_run {
            outcome.skip(SkipReason::Buried, buried);
            outcome.explain(self.verb, queue);
        }
        if confirm.dry_run && common.json {
            // Scripts expect `done` for an empty selection.
            let report = match count {
                0 => json!({ "count": 0, "done": 0 }),
                _ => json!({ "count": count }),
            };
            print(&format!("{}\n", client.with_silent_groups(report)));
            return Ok(());
        }
        if (count > 0 || is_partial || confirm.dry_run) && !confirmed(&description, confirm)? {
            // The buried jobs stay where they are, but could make up the whole sample.
            if buried > 0 {
                selections.clear();
                for state in [MessageState::Ready, MessageState::Delayed] {
                    let in_state = NewSelection {
                        state: Some(state),
                        ..selection.clone()
                    };
                    selections.extend(self.select(&client, queue, &in_state)?);
                }
            }
            let sample = selections.into_iter().flat_map(|(_, found)| found.sample);
            print(&message_table(&sample.collect::<Vec<_>>()));
            return Ok(());
        }
        change_each(
            &selections,
            |(name, _)| name.as_str(),
            |(name, found)| self.finish_selection(&client, name, found, count, &mut outcome),
        )?;
        outcome.complete(selected + running);
        self.report(&client, queue, &outcome, common);
        if self.in_flight && self.verb == Verb::Delete && outcome.done < count {
            notice("to delete a job that keeps changing its state, pass its ID");
        }
        outcome.require_all_sources()?;
        client.require_all_shards()
    }

    /// Repeats the request until the selection of one queue is done. `total` is the number of
    /// messages in all queues.
    fn finish_selection(
        self,
        client: &Client,
        queue: &TubeName,
        found: &Selection,
        total: u64,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        let mut selection = found.selection.clone();
        loop {
            let body = self.body(None, Some(selection.clone()));
            let response = client.call(&ActOnMessages::request(queue.clone(), body));
            let response = response.map_err(|error| partial_failure(error, outcome.done, total))?;
            let mut progress = response.parse()?;
            let next = progress.selection.take();
            let has_more = progress.left > 0;
            outcome.add(progress);
            match next {
                Some(next) if has_more && next != selection => selection = next,
                _ => return Ok(()),
            }
            if io::stderr().is_terminal() {
                print_stderr(&format!("{} of {total}\n", outcome.done));
            }
        }
    }

    fn report(self, client: &Client, queue: &str, outcome: &Outcome, common: &CommonArgs) {
        let skipped = match outcome.skipped() {
            0 => String::new(),
            skipped => format!("; {skipped} skipped"),
        };
        print(&if common.json {
            format!("{}\n", client.with_silent_groups(outcome.to_json()))
        } else {
            format!(
                "{}: {}{skipped}\n",
                self.past_tense,
                message_count(outcome.done)
            )
        });
        outcome.explain(self.verb, queue);
    }
}
