//! Selections, which fix the set of messages for a later bulk action.
//!
//! A selection consists of a filter and a *cutoff*: the next job ID and sequence number at its
//! creation. Messages that arrive after the cutoff are not selected, so a client can check the
//! count before it acts. The API does not store a selection, but returns it as a token that also
//! holds the search position, so an action can span several requests to any nodes.
//!
//! A *pass* is one search through the queue. It finds messages with a key first, and then the
//! others state by state.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use trellis_api::{
    Code, Problem, Request, bulk,
    messages::{Encoding, MessageState},
    routes,
    search::Filter,
};
use trellis_queue::{
    KeyFilter, TubeView,
    managed::{Cutoff, MessageView, Phase},
};
use trellis_types::{Timestamp, TubeName};

use super::{
    browse::render_listed,
    render::summarize,
    scan::{BODIES_PER_READ, READ_BYTES_MAX, examine_bodies, within_read_limit},
    search::{EXAMINED_MAX, SearchPage, SearchPosition, is_left_to_source, search, search_keyed},
};
use crate::{
    context::Context,
    local::{LocalQueues, StateView},
};

/// The prefixes that a node of 0.9.0 gives some tokens. They have no meaning.
const IGNORED_PREFIXES: [&str; 2] = ["3.", "5."];
const LIFETIME_MS: u64 = 3_600_000;
/// The number of messages returned as a sample.
const SAMPLE_SIZE: usize = 5;
/// After this time, the count is reported as a lower bound.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn select(
    cx: &Context<'_>,
    request: Request<routes::SelectMessages>,
) -> Result<bulk::Selection, Problem> {
    let Request {
        path: queue, body, ..
    } = request;
    let filter = body.filter.check()?;
    if filter.is_empty() && !body.all {
        let detail = "specify a `filter`, or \"all\": true";
        return Err(Problem::new(Code::SelectionNeeded, detail).with_field("filter"));
    }
    let (mut selection, tube) = Selection::new(cx.local, &queue, body.state, filter, false).await?;
    let known = selection.count_without_search(&tube);
    let start = Instant::now();
    let mut sample = Vec::new();
    let mut counting = selection.clone();
    let mut counted = MatchCounts::default();
    let mut is_complete = known.is_some();
    while start.elapsed() < COUNT_TIMEOUT {
        let missing = SAMPLE_SIZE.saturating_sub(sample.len());
        let limit = match known {
            Some(_) if missing == 0 => break,
            Some(_) => missing,
            None => EXAMINED_MAX,
        };
        let Some((found, counts)) = counting.scan(cx.local, limit, missing, false).await? else {
            is_complete = true;
            break;
        };
        counted.all += counts.all;
        counted.buried += counts.buried;
        sample.extend(found);
    }
    let counts = known.unwrap_or(counted);
    selection.count = counts.all as u64;
    selection.is_counted = is_complete && selection.filter.needs_error();
    let result = cx.local.read_linearizable(move |replica| {
        // The sample comes from earlier reads, so some of its messages may be gone. Reading the
        // body of such a message would be mistaken for a damaged store and quarantine this node.
        sample.retain(|view| replica.machine.message(view.job).is_some());
        (replica.with_bodies(sample), replica.now)
    });
    let (sampled, now) = result.await?;
    let sample = render_listed(cx.local, &queue, sampled, body.state, now)?;
    Ok(bulk::Selection {
        selection: selection.to_token(),
        count: selection.count,
        buried: counts.buried as u64,
        at_least: (!is_complete).then_some(true),
        sample: summarize(cx.local, sample, &Filter::default(), Encoding::Auto).await?,
        expires_at: cx.local.calendar(now)?.format(selection.expires_at()),
    })
}

/// A selection and the progress of the action on it.
///
/// It is serialized into the client's token and into SQS move tasks, and another release may read
/// it, so the field names are a stored format. The token needs no signature, because a caller that
/// may use it may also select any messages of the queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    queue: TubeName,
    state: Option<MessageState>,
    filter: Filter,
    /// Whether only messages that have been dead-lettered are selected.
    died: bool,
    /// The cutoff (next job ID and next sequence number) and the cluster time at the selection's
    /// creation.
    made: (u64, u64, u64),
    /// The number of messages that matched at its creation, or 0 if they were not counted.
    count: u64,
    /// The number of messages that the action has changed so far.
    done: u64,
    /// The index of the state being searched, and the position in it.
    search: (usize, SearchPosition),
    /// The number of messages found in the current pass.
    round: u64,
    /// The queue's count of arrivals when [`Self::widen_to_queue`] found that all its messages are
    /// selected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    covered: Option<u64>,
    /// The search for messages with a key. It runs first and covers all states at once, so that
    /// each key keeps its order across requests.
    #[serde(default)]
    keyed: SearchProgress,
    /// The search for delayed messages if the selection has no `state`. It precedes the search for
    /// ready ones, so that a message that becomes due between two reads is still found. [`STATES`]
    /// cannot be reordered instead, because other nodes interpret the index in `search`.
    #[serde(default)]
    delayed: SearchProgress,
    /// If a deletion of the queue has started with this selection, the version of that queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deleting: Option<u64>,
    /// Whether the action changes at most `count` messages. This is set for a filter on errors,
    /// which would otherwise also match messages that fail later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_counted: bool,
}

/// The progress of a search that precedes the search by state.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum SearchProgress {
    At(SearchPosition),
    Finished,
}

impl Default for SearchProgress {
    fn default() -> Self {
        Self::At(SearchPosition::default())
    }
}

impl From<Option<SearchPosition>> for SearchProgress {
    fn from(next: Option<SearchPosition>) -> Self {
        next.map_or(Self::Finished, Self::At)
    }
}

/// The number of matches of a search, or on one of its pages.
#[derive(Clone, Copy, Default)]
struct MatchCounts {
    all: usize,
    /// The part of `all` that is buried in the selection's own queue.
    buried: usize,
}

impl MatchCounts {
    fn with(self, view: &MessageView, queue: &TubeName) -> Self {
        let is_buried = view.phase == Phase::Dead && view.queue == *queue;
        Self {
            all: self.all + 1,
            buried: self.buried + usize::from(is_buried),
        }
    }
}

/// Which of a selection's searches the next read continues.
#[derive(Clone, Copy)]
enum SearchStage {
    Keyed,
    Delayed,
    State,
}

/// The states that are searched if the selection names none. Messages in flight are searched only
/// if the action includes them.
const STATES: [MessageState; 4] = [
    MessageState::Ready,
    MessageState::Delayed,
    MessageState::Dead,
    MessageState::InFlight,
];

impl Selection {
    /// Also returns the counters of the queue at the cutoff.
    async fn new(
        local: &LocalQueues,
        queue: &TubeName,
        state: Option<MessageState>,
        filter: Filter,
        died: bool,
    ) -> Result<(Self, TubeView), Problem> {
        let name = queue.clone();
        let read = move |replica: &StateView<'_>| {
            let tube = replica.machine.tube(&name, replica.now)?;
            Some((tube, replica.machine.cutoff(), replica.now))
        };
        let (tube, cutoff, now) = local.read_queue(queue, read).await?;
        let selection = Self {
            queue: queue.clone(),
            state,
            filter,
            died,
            made: (cutoff.next_job, cutoff.next_sequence, now.0),
            count: 0,
            done: 0,
            search: (0, SearchPosition::default()),
            // Without a `state`, start at 1 to force a second pass. A message that changes its
            // state can escape the first pass, even if that finds nothing else.
            round: u64::from(state.is_none()),
            covered: None,
            keyed: SearchProgress::default(),
            delayed: SearchProgress::default(),
            deleting: None,
            is_counted: false,
        };
        Ok((selection, tube))
    }

    /// Selects all messages of a queue. The action determines whether those in flight are included.
    pub async fn of_all(local: &LocalQueues, queue: &TubeName) -> Result<Self, Problem> {
        let (selection, _) = Self::new(local, queue, None, Filter::default(), false).await?;
        Ok(selection)
    }

    /// Selects the dead messages of a queue. With `include_foreign`, it selects dead letters in any
    /// state instead, including those that the queue holds for other queues. A message that was
    /// only buried is then not selected.
    pub(crate) async fn of_dead(
        local: &LocalQueues,
        queue: &TubeName,
        include_foreign: bool,
    ) -> Result<Self, Problem> {
        let state = (!include_foreign).then_some(MessageState::Dead);
        let filter = Filter::default();
        let (selection, _) = Self::new(local, queue, state, filter, include_foreign).await?;
        Ok(selection)
    }

    fn decode(token: &str) -> Option<Self> {
        let stripped = IGNORED_PREFIXES
            .iter()
            .find_map(|prefix| token.strip_prefix(prefix));
        let json = URL_SAFE_NO_PAD.decode(stripped.unwrap_or(token));
        serde_json::from_slice(&json.ok()?).ok()
    }

    /// Returns the state and the filter of the selection in `token`.
    pub(crate) fn conditions(token: &str) -> Option<(Option<MessageState>, Filter)> {
        Self::decode(token).map(|selection| (selection.state, selection.filter))
    }

    pub(crate) fn parse(
        local: &LocalQueues,
        text: &str,
        queue: &TubeName,
    ) -> Result<Self, Problem> {
        let invalid =
            |detail: &str| Problem::new(Code::SelectionNeeded, detail).with_field("selection");
        let selection = Self::decode(text)
            .ok_or_else(|| invalid("invalid selection: create one with POST …/selections"))?;
        if selection.queue != *queue {
            return Err(invalid("this selection belongs to another queue"));
        }
        if local.read_local(|replica| replica.now)? > selection.expires_at() {
            return Err(invalid(
                "this selection has expired: select the messages again",
            ));
        }
        Ok(selection)
    }

    pub(crate) fn to_token(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    /// Returns the counts of a new selection if the counters of its `tube` show them. Those do not
    /// include the dead letters in other queues.
    fn count_without_search(&self, tube: &TubeView) -> Option<MatchCounts> {
        if self.filter != Filter::default() {
            return None;
        }
        let (all, buried) = match self.state {
            None => (tube.ready + tube.delayed + tube.buried, tube.buried),
            Some(MessageState::Ready) => (tube.ready, 0),
            Some(MessageState::Delayed) => (tube.delayed, 0),
            Some(MessageState::InFlight) => (tube.reserved, 0),
            Some(MessageState::Dead) => return None,
        };
        Some(MatchCounts {
            all: all as usize,
            buried: buried as usize,
        })
    }

    /// Whether the action has changed a message, or more than `count` are known to be selected.
    pub(crate) fn has_started_or_exceeds(&self, count: u64) -> bool {
        self.done > 0 || self.count > count
    }

    /// How many more messages the action may change.
    pub(crate) fn changes_allowed(&self) -> u64 {
        if self.is_counted {
            self.count.saturating_sub(self.done)
        } else {
            u64::MAX
        }
    }

    pub(crate) fn queue(&self) -> &TubeName {
        &self.queue
    }

    pub(crate) fn cutoff(&self) -> Cutoff {
        Cutoff {
            next_job: self.made.0,
            next_sequence: self.made.1,
        }
    }

    fn expires_at(&self) -> Timestamp {
        Timestamp(self.made.2).after_ms(LIFETIME_MS)
    }

    /// Adds to the number of messages that the action has changed.
    pub(crate) fn record_changed(&mut self, changed: u64) {
        self.done += changed;
    }

    /// Removes messages that the action has skipped from the number that it may change.
    pub(crate) fn record_skipped(&mut self, skipped: u64) {
        self.count = self.count.saturating_sub(skipped);
    }

    /// Adds to the number of messages found in the current pass.
    pub(crate) fn record_found(&mut self, new: usize) {
        self.round += new as u64;
    }

    /// Estimates the number of messages that remain. It is 0 only when the pass has ended or the
    /// action has reached its limit.
    pub fn remaining(&self) -> u64 {
        match self.current_state(true) {
            None => 0,
            Some(_) => self
                .count
                .saturating_sub(self.done)
                .max(1)
                .min(self.changes_allowed()),
        }
    }

    /// Starts another pass if the last one found any message, and returns whether it did.
    pub fn search_again(&mut self) -> bool {
        let found_any = std::mem::take(&mut self.round) > 0;
        if found_any {
            self.keyed = SearchProgress::default();
            self.delayed = SearchProgress::default();
            self.search = (0, SearchPosition::default());
        }
        found_any
    }

    /// The state that is being searched; `None` at the end.
    fn current_state(&self, in_flight: bool) -> Option<MessageState> {
        let searched = match (&self.state, in_flight) {
            (Some(state), _) => std::slice::from_ref(state),
            (None, true) => &STATES,
            (None, false) => &STATES[..3],
        };
        searched.get(self.search.0).copied()
    }

    /// The phase that a message must still be in when the action is applied, if the selection names
    /// one.
    pub(crate) fn phase(&self) -> Option<Phase> {
        self.state.map(Into::into)
    }

    /// Whether the search has not advanced yet and no message has been changed.
    pub(crate) fn is_at_start(&self) -> bool {
        self.done == 0
            && matches!(self.keyed, SearchProgress::At(position) if position == SearchPosition::default())
    }

    fn matches(&self, view: &MessageView) -> bool {
        let (next_job, _, created) = self.made;
        let is_selected = if view.queue == self.queue {
            self.phase().is_none_or(|phase| phase == view.phase)
        } else {
            // The message is a dead letter of this queue that is stored in its dead-letter queue.
            // Such messages are included only if dead ones were selected.
            self.state.is_some() || self.died
        };
        is_selected
            && view.job.0 < next_job
            && self.filter.matches(view, Timestamp(created))
            && (!self.died || view.dead_letter.is_some())
    }

    /// Returns whether every message that is now in the queue is selected. If so, the filter is
    /// removed, so that the messages stay selected in any state.
    ///
    /// `arrivals` is the queue's current count of arrivals. A later call only checks that it has
    /// not changed.
    pub(crate) async fn widen_to_queue(
        &mut self,
        local: &LocalQueues,
        arrivals: u64,
    ) -> Result<bool, Problem> {
        if let Some(covered) = self.covered {
            return Ok(covered == arrivals);
        }
        // The search below cannot read bodies.
        if self.filter.needs_body() {
            return Ok(false);
        }
        let mut search = (0, SearchPosition::default());
        while search.0 < STATES.len() {
            let selection = self.clone();
            let read = local.read_page(move |replica| selection.find_unselected(replica, search));
            match read.await? {
                Some(next) => search = next,
                None => return Ok(false),
            }
        }
        (self.covered, self.is_counted) = (Some(arrivals), false);
        (self.state, self.filter, self.made.1) = (None, Filter::default(), u64::MAX);
        Ok(true)
    }

    /// Continues the search for a message that is not selected. Returns the position at which to
    /// continue, or `None` if it found one. A state index of `STATES.len()` means that the search
    /// is complete.
    ///
    /// One read covers as many states as it can, because a message may change its state between two
    /// reads.
    fn find_unselected(
        &self,
        replica: &StateView<'_>,
        (mut state, mut position): (usize, SearchPosition),
    ) -> Option<(usize, SearchPosition)> {
        let is_excluded = |view: &MessageView| {
            view.queue == self.queue
                && !(self.matches(view) && replica.machine.arrived_before(view.job, self.cutoff()))
        };
        // Search delayed messages before ready ones, so that one that becomes due between two reads
        // is still found.
        let mut states = STATES;
        states.swap(0, 1);
        let mut budget = EXAMINED_MAX;
        while state < states.len() && budget > 0 {
            let bounds = (1, budget);
            match search(
                replica,
                &self.queue,
                states[state],
                KeyFilter::Any,
                position,
                bounds,
                is_excluded,
            ) {
                Some(found) if !found.messages.is_empty() => return None,
                Some(SearchPage {
                    next: Some(next), ..
                }) => return Some((state, next)),
                found => budget = budget.saturating_sub(found.map_or(0, |page| page.examined)),
            }
            (state, position) = (state + 1, SearchPosition::default());
        }
        Some((state, position))
    }

    /// Returns the next page of selected messages, which may be empty, or `None` at the end of the
    /// pass.
    pub(crate) async fn next_page(
        &mut self,
        local: &LocalQueues,
        limit: usize,
        in_flight: bool,
    ) -> Result<Option<Vec<MessageView>>, Problem> {
        let page = self.scan(local, limit, limit, in_flight).await?;
        Ok(page.map(|(messages, _)| messages))
    }

    /// Advances by one page. Returns its first `keep` matches and the number of all its matches.
    /// Only the returned ones count toward `limit`.
    async fn scan(
        &mut self,
        local: &LocalQueues,
        limit: usize,
        keep: usize,
        in_flight: bool,
    ) -> Result<Option<(Vec<MessageView>, MatchCounts)>, Problem> {
        let Some(state) = self.current_state(in_flight) else {
            self.search = (STATES.len(), SearchPosition::default());
            return Ok(None);
        };
        let (stage, state, position) = match (self.keyed, self.delayed, self.state) {
            (SearchProgress::At(position), ..) => (SearchStage::Keyed, state, position),
            (_, SearchProgress::At(position), None) => {
                (SearchStage::Delayed, MessageState::Delayed, position)
            }
            _ => (SearchStage::State, state, self.search.1),
        };
        let (selection, needs_body) = (self.clone(), self.filter.needs_body());
        let (limit, candidates_max) = if needs_body {
            (limit.min(BODIES_PER_READ), usize::MAX)
        } else {
            (limit, keep)
        };
        let reading = local.read_page(move |replica| {
            let (queue, bounds) = (&selection.queue, (limit, EXAMINED_MAX));
            let count = Cell::new(MatchCounts::default());
            let wanted = |view: &MessageView| {
                // Exclude the messages that the bulk command would skip, or every pass would find
                // them again.
                selection.matches(view)
                    && replica
                        .machine
                        .precedes_cutoff(view.job, selection.cutoff())
                    && !is_left_to_source(replica, queue, &selection.filter, view)
                    && count.replace(count.get().with(view, queue)).all < candidates_max
            };
            let includes_in_flight = in_flight || state == MessageState::InFlight;
            let key = selection.filter.key.as_deref();
            let search_rest = |position, bounds| {
                let keys = KeyFilter::Unkeyed;
                search(replica, queue, state, keys, position, bounds, |view| {
                    (view.key.is_none() || view.queue != *queue) && wanted(view)
                })
            };
            let find = |bounds: (usize, usize)| match stage {
                SearchStage::Keyed => search_keyed(
                    replica,
                    queue,
                    key.into(),
                    selection.phase(),
                    position,
                    bounds,
                    |view| (includes_in_flight || view.phase != Phase::InFlight) && wanted(view),
                ),
                _ if key.is_none() => search_rest(position, bounds),
                // The first stage has found all messages with the key, except in other queues.
                _ if state == MessageState::Dead => {
                    search_rest(position.in_dead_letter_queue(), bounds)
                }
                _ => None,
            };
            let found = if needs_body {
                within_read_limit(bounds, READ_BYTES_MAX, find)
            } else {
                find(bounds)
            };
            let messages = found.iter().flat_map(|found| &found.messages);
            let bodies = messages
                .filter(|_| needs_body)
                .map(|view| replica.body(view));
            let bodies: Vec<_> = bodies.collect();
            (found, count.get(), bodies)
        });
        // Without a page, as when the tube no longer exists, the stage ends.
        let (found, count, bodies) = reading.await?;
        match (stage, found.as_ref().and_then(|found| found.next)) {
            (SearchStage::Keyed, next) => self.keyed = next.into(),
            (SearchStage::Delayed, next) => self.delayed = next.into(),
            (SearchStage::State, Some(next)) => self.search.1 = next,
            (SearchStage::State, None) => {
                self.search = (self.search.0 + 1, SearchPosition::default());
                if self.current_state(true) == Some(MessageState::Delayed) {
                    self.search.0 += 1;
                }
            }
        }
        let messages = found.map_or_else(Vec::new, |found| found.messages);
        if !needs_body {
            return Ok(Some((messages, count)));
        }
        let (candidates, filter) = (
            messages.into_iter().zip(bodies).collect(),
            self.filter.clone(),
        );
        let mut matching = examine_bodies(local, candidates, usize::MAX, move |view, content| {
            filter
                .matches_body_exactly(content.unwrap_or_default().body)
                .then_some(view)
        })
        .await?;
        let count = (matching.iter()).fold(MatchCounts::default(), |counts, view| {
            counts.with(view, &self.queue)
        });
        matching.truncate(keep);
        Ok(Some((matching, count)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_format_is_unchanged() {
        let level_2 = r#"{"queue":"q","state":"dead","filter":{"key":"k","labels":{"a":"b"},"reason":"attempts","older_s":1},"died":false,"made":[1,2,3],"count":4,"done":5,"search":[0,"1-1-2-3-4-5"],"round":6"#;
        let selection: Selection =
            serde_json::from_str(&format!("{level_2}}}")).expect("a selection");
        assert_eq!(
            serde_json::to_string(&selection).expect("JSON"),
            format!(
                r#"{level_2},"keyed":{{"At":"0-0-0-0-0-0"}},"delayed":{{"At":"0-0-0-0-0-0"}}}}"#
            )
        );
    }
}
