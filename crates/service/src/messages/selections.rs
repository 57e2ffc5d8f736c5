//! Selections fix the set of messages for a later action. Messages that arrive afterwards are never included.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use trellis_api::{Code, Problem, Request, bulk, messages::MessageState, routes, search::Filter};
use trellis_queue::managed::{Cutoff, MessageView, Phase};
use trellis_types::{Timestamp, TubeName};

use super::{
    browse::Page,
    search::{EXAMINED_MAX, SearchPage, SearchPosition, search, search_keyed},
};
use crate::{
    calendar::Calendar,
    context::Context,
    local::{LocalQueues, StateView},
};

/// Starts a token whose filter earlier releases would ignore, so that they refuse it instead of acting on all messages.
const NEW_FILTER_PREFIX: &str = "3.";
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
    let mut selection = Selection::new(cx.local, &queue, body.state, filter, false).await?;
    let start = Instant::now();
    let mut sample = Vec::new();
    let mut counting = selection.clone();
    let mut is_complete = false;
    while start.elapsed() < COUNT_TIMEOUT {
        let missing = SAMPLE_SIZE.saturating_sub(sample.len());
        let page = counting.scan(cx.local, EXAMINED_MAX, missing, false);
        let Some((found, count)) = page.await? else {
            is_complete = true;
            break;
        };
        selection.count += count as u64;
        sample.extend(found);
    }
    selection.is_counted = is_complete && selection.filters_errors();
    let is_dead = body.state == Some(MessageState::Dead);
    let result = cx.local.read_linearizable(move |replica| {
        // The sample comes from earlier reads. Asking for the body of a message that is gone by now would look like
        // a damaged store and quarantine this node.
        sample.retain(|view| replica.machine.message(view.job).is_some());
        let found = SearchPage {
            messages: sample,
            next: None,
            examined: 0,
        };
        (Page::new(replica, &queue, found, is_dead), replica.now)
    });
    let (sample, now) = result.await?;
    Ok(bulk::Selection {
        selection: selection.to_token(),
        count: selection.count,
        at_least: (!is_complete).then_some(true),
        sample: sample.render().await?,
        expires_at: Calendar::at(now).format(selection.expires_at()),
    })
}

/// The contents of a selection token. Only the client stores it, and may present it to another release, so the field names
/// are a stored format. It needs no signature: the permission to use it is also the permission to select anything.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    queue: TubeName,
    state: Option<MessageState>,
    filter: Filter,
    /// Only dead letters are selected.
    died: bool,
    /// The next job ID, the next sequence number and the time when it was created.
    made: (u64, u64, u64),
    count: u64,
    done: u64,
    /// The index of the state being searched, and the position in it.
    search: (usize, SearchPosition),
    /// The number of messages found in the current pass.
    round: u64,
    /// The queue's count of arrivals when the selection was last found to include all its messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    covered: Option<u64>,
    /// Keyed messages are found first and in all states at once, so that each key keeps its order across requests.
    #[serde(default)]
    keyed: SearchProgress,
    /// Without a `state`, delayed messages are searched before ready ones, so that one that becomes due between two
    /// reads is still found. This is not an order of `STATES`, because earlier releases interpret the index in `search`.
    #[serde(default)]
    delayed: SearchProgress,
    /// The version of the queue whose deletion this selection has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deleting: Option<u64>,
    /// Whether `count` limits the action. A filter on errors would otherwise also match messages that fail later.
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

/// What the next read of a selection searches.
#[derive(Clone, Copy)]
enum SearchStage {
    Keyed,
    Delayed,
    State,
}

/// The states searched if the selection names none. The last is searched only on request.
const STATES: [MessageState; 4] = [
    MessageState::Ready,
    MessageState::Delayed,
    MessageState::Dead,
    MessageState::InFlight,
];

impl Selection {
    async fn new(
        local: &LocalQueues,
        queue: &TubeName,
        state: Option<MessageState>,
        filter: Filter,
        died: bool,
    ) -> Result<Self, Problem> {
        let name = queue.clone();
        let read = move |replica: &StateView<'_>| {
            let exists = replica.machine.queue(&name, replica.now).is_some();
            exists.then(|| (replica.machine.cutoff(), replica.now))
        };
        let created = local.read_linearizable(read).await?;
        let (cutoff, now) = created.ok_or_else(|| Problem::no_queue(queue.as_str()))?;
        Ok(Self {
            queue: queue.clone(),
            state,
            filter,
            died,
            made: (cutoff.next_job, cutoff.next_sequence, now.0),
            count: 0,
            done: 0,
            search: (0, SearchPosition::default()),
            // A message that changes its state can escape a first pass that finds nothing else.
            round: u64::from(state.is_none()),
            covered: None,
            keyed: SearchProgress::default(),
            delayed: SearchProgress::default(),
            deleting: None,
            is_counted: false,
        })
    }

    /// Selects all messages of a queue, except those in flight.
    pub async fn of_all(local: &LocalQueues, queue: &TubeName) -> Result<Self, Problem> {
        Self::new(local, queue, None, Filter::default(), false).await
    }

    /// Selects the dead messages of a queue and, with `everywhere`, the dead letters that it holds for other queues.
    pub(crate) async fn of_dead(
        local: &LocalQueues,
        queue: &TubeName,
        include_foreign: bool,
    ) -> Result<Self, Problem> {
        let state = (!include_foreign).then_some(MessageState::Dead);
        Self::new(local, queue, state, Filter::default(), include_foreign).await
    }

    pub(crate) fn parse(
        local: &LocalQueues,
        text: &str,
        queue: &TubeName,
    ) -> Result<Self, Problem> {
        let invalid =
            |detail: &str| Problem::new(Code::SelectionNeeded, detail).with_field("selection");
        let json = URL_SAFE_NO_PAD
            .decode(text.strip_prefix(NEW_FILTER_PREFIX).unwrap_or(text))
            .ok();
        let selection = json.and_then(|json| serde_json::from_slice::<Self>(&json).ok());
        let selection = selection
            .ok_or_else(|| invalid("invalid selection: create one with POST …/selections"))?;
        if selection.queue != *queue {
            return Err(invalid("this selection belongs to another queue"));
        }
        if local.read_local(|replica| replica.now)? > selection.expires_at() {
            return Err(invalid("this selection has expired: create a new one"));
        }
        Ok(selection)
    }

    pub(crate) fn to_token(&self) -> String {
        let mut text = String::from(if self.filters_errors() {
            NEW_FILTER_PREFIX
        } else {
            ""
        });
        URL_SAFE_NO_PAD.encode_string(serde_json::to_vec(self).unwrap_or_default(), &mut text);
        text
    }

    fn filters_errors(&self) -> bool {
        self.filter.error.is_some() || self.filter.cause.is_some()
    }

    /// How many more messages may be changed.
    pub(crate) fn changes_allowed(&self) -> u64 {
        match self.is_counted {
            true => self.count.saturating_sub(self.done),
            false => u64::MAX,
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

    /// Counts changed messages.
    pub(crate) fn record_changed(&mut self, changed: u64) {
        self.done += changed;
    }

    /// Counts newly found messages.
    pub(crate) fn record_found(&mut self, new: usize) {
        self.round += new as u64;
    }

    /// An estimate of the remaining messages, which is 0 only at the end.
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

    /// Starts another pass if the last one found anything.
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

    /// The phase that a message must still be in.
    pub(crate) fn phase(&self) -> Option<Phase> {
        self.state.map(Into::into)
    }

    /// Whether no request has searched it yet.
    pub(crate) fn is_at_start(&self) -> bool {
        self.done == 0
            && matches!(self.keyed, SearchProgress::At(position) if position == SearchPosition::default())
    }

    fn matches(&self, view: &MessageView) -> bool {
        let (next_job, _, created) = self.made;
        let is_selected = match view.queue == self.queue {
            true => self.phase().is_none_or(|phase| phase == view.phase),
            // Its dead letters are in another queue, and are included only on request.
            false => self.state.is_some() || self.died,
        };
        is_selected
            && view.job.0 < next_job
            && self.filter.matches(view, Timestamp(created))
            && (!self.died || view.dead_letter.is_some())
    }

    /// Whether every message that is in the queue now is selected. If so, they stay selected in any state.
    pub(crate) async fn widen_to_queue(
        &mut self,
        local: &LocalQueues,
        arrivals: u64,
    ) -> Result<bool, Problem> {
        if let Some(covered) = self.covered {
            return Ok(covered == arrivals);
        }
        let mut search = (0, SearchPosition::default());
        while search.0 < STATES.len() {
            let selection = self.clone();
            let read =
                local.read_linearizable(move |replica| selection.find_unselected(replica, search));
            match read.await? {
                Some(next) => search = next,
                None => return Ok(false),
            }
        }
        (self.covered, self.is_counted) = (Some(arrivals), false);
        (self.state, self.filter, self.made.1) = (None, Filter::default(), u64::MAX);
        Ok(true)
    }

    /// Continues the search for a message that is not selected. Returns where to go on, or `None` if it found one.
    ///
    /// One read covers as many states as it can, because a message may change its state between two reads.
    fn find_unselected(
        &self,
        replica: &StateView<'_>,
        (mut state, mut position): (usize, SearchPosition),
    ) -> Option<(usize, SearchPosition)> {
        let is_excluded = |view: &MessageView| {
            view.queue == self.queue
                && !(self.matches(view) && replica.machine.arrived_before(view.job, self.cutoff()))
        };
        // Delayed messages come first, for the same reason as in `delayed`.
        let mut states = STATES;
        states.swap(0, 1);
        let mut budget = EXAMINED_MAX;
        while state < states.len() && budget > 0 {
            let bounds = (1, budget);
            match search(
                replica,
                &self.queue,
                states[state],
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

    /// The next page, which may be empty; `None` at the end.
    pub(crate) async fn next_page(
        &mut self,
        local: &LocalQueues,
        limit: usize,
        in_flight: bool,
    ) -> Result<Option<Vec<MessageView>>, Problem> {
        let page = self.scan(local, limit, limit, in_flight).await?;
        Ok(page.map(|(messages, _)| messages))
    }

    /// Advances by one page, and returns the first `keep` of its messages and the number of all. Only those that are
    /// returned count towards `limit`.
    async fn scan(
        &mut self,
        local: &LocalQueues,
        limit: usize,
        keep: usize,
        in_flight: bool,
    ) -> Result<Option<(Vec<MessageView>, usize)>, Problem> {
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
        let selection = self.clone();
        let reading = local.read_linearizable(move |replica| {
            let (queue, bounds) = (&selection.queue, (limit, EXAMINED_MAX));
            let count = Cell::new(0);
            let wanted = |view: &MessageView| {
                // Exclude what the command would skip, or every pass would find it again.
                selection.matches(view)
                    && replica
                        .machine
                        .precedes_cutoff(view.job, selection.cutoff())
                    && count.replace(count.get() + 1) < keep
            };
            let includes_in_flight = in_flight || state == MessageState::InFlight;
            let found = match stage {
                SearchStage::Keyed => search_keyed(
                    replica,
                    queue,
                    selection.phase(),
                    position,
                    bounds,
                    |view| (includes_in_flight || view.phase != Phase::InFlight) && wanted(view),
                ),
                SearchStage::Delayed | SearchStage::State => {
                    search(replica, queue, state, position, bounds, |view| {
                        (view.key.is_none() || view.queue != *queue) && wanted(view)
                    })
                }
            };
            (found, count.get())
        });
        // If the tube no longer exists, the search ends.
        let (found, count) = reading.await?;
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
        Ok(Some((messages, count)))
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
