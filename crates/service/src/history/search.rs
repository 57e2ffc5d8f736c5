//! Searches a queue: first its live messages, and then its message history.
//!
//! The work of one request is bounded, so a page may be short or empty and still have a cursor from
//! which the client continues.

use std::{fmt, io, ops::Range, sync::Arc};

use trellis_api::{
    Problem, Request,
    history::{RESENT_FROM, SearchQuery, SearchResults},
    messages::{Message, MessageState},
    routes,
    search::{Filter, PAGE_SIZE_MAX},
};
use trellis_node::{IndexTerm, MessageHistory, PinnedBody, RecordId, StoredRecord};
use trellis_queue::managed::{HistoryRecord, HistorySegment, MessageView};
use trellis_types::{JobId, Timestamp, TubeName};

use super::{identity, render, report::Amender};
use crate::{
    budget::Permit,
    calendar::Calendar,
    context::{Context, Reply},
    local::{LocalQueues, StateView},
    messages::{
        self,
        scan::{
            READ_BYTES_MAX, SEEK_COST_BYTES, examine_bodies, listed_bytes, page_bytes_max,
            read_cost, reserve_page, stored_bytes, within_read_limit,
        },
        search::{
            EXAMINED_MAX, SearchPosition, is_left_to_source, search as search_state, search_by_id,
        },
    },
};

const STATES: [MessageState; 4] = [
    MessageState::InFlight,
    MessageState::Ready,
    MessageState::Delayed,
    MessageState::Dead,
];

/// A request returns its page once it has examined this many messages and records, or read
/// [`READ_BYTES_MAX`] of bodies.
const REQUEST_EXAMINED_MAX: usize = 100_000;

/// Where a search continues. A cursor is valid on any node, and remains valid after history
/// segments are deleted.
#[derive(Clone, Copy, Debug)]
enum SearchCursor {
    /// Among the live messages, with an index into [`STATES`] and the position in that state. If
    /// the query has IDs, the index refers to those instead. A search of all states stays at 0.
    Live(usize, SearchPosition),
    /// At a record of the history segment with this number, or at the start of the next older
    /// segment if that one is gone.
    History(u64, RecordId),
}

const HISTORY_START: SearchCursor = SearchCursor::History(u64::MAX, RecordId::FIRST);

struct Search {
    local: LocalQueues,
    queue: TubeName,
    query: SearchQuery,
    /// The cluster time at which the request caught up with the leader.
    started: Timestamp,
    /// The query's period, in milliseconds since 1970.
    period: Range<u64>,
    calendar: Calendar,
    /// Whether a failure report may follow a record of the queue's history.
    has_reports: bool,
}

/// The results and the cost of a request so far.
struct Page {
    messages: Vec<Message>,
    limit: usize,
    examined: usize,
    skipped_without_body: usize,
    bytes: usize,
    /// The total [`listed_bytes`] of `messages`.
    listed_bytes: usize,
    listed_bytes_max: usize,
    /// Covers the memory of long bodies in `messages`.
    permit: Permit,
    next: Option<SearchCursor>,
}

impl Page {
    fn is_full(&self) -> bool {
        self.messages.len() >= self.limit
            || self.examined >= REQUEST_EXAMINED_MAX
            || self.bytes >= READ_BYTES_MAX
            || self.listed_bytes >= self.listed_bytes_max
    }

    /// Adds a message. One that changes its state during the search may be found twice, and then
    /// replaces its earlier entry.
    fn add(&mut self, message: Message) {
        self.messages.retain(|existing| existing.id != message.id);
        self.listed_bytes += listed_bytes(&message);
        self.messages.push(message);
    }
}

/// Live messages that match the filter. Their bodies have not been compared with the search text
/// yet.
struct Candidates {
    messages: Vec<(Message, PinnedBody)>,
    examined: usize,
    next: SearchCursor,
}

pub(crate) async fn search(
    cx: &Context<'_>,
    request: Request<routes::SearchMessages>,
) -> Result<Reply<SearchResults>, Problem> {
    let Request {
        path: queue, query, ..
    } = request;
    let cursor = SearchCursor::of(&query)?;
    let mut page = Page {
        messages: Vec::new(),
        limit: query.list.limit.unwrap_or(PAGE_SIZE_MAX),
        examined: 0,
        skipped_without_body: 0,
        bytes: 0,
        listed_bytes: 0,
        listed_bytes_max: page_bytes_max(query.list.encoding),
        permit: Permit::default(),
        next: cursor.or(Some(SearchCursor::Live(0, SearchPosition::default()))),
    };
    let local = cx.local.clone();
    let period = parse_period(query.since.as_deref(), query.until.as_deref())?;
    let started = local.catch_up().await?;
    let has_reports = local.read_local(|replica| {
        let managed = replica
            .machine
            .queue(&queue, started)
            .and_then(|view| view.managed);
        managed.is_some_and(|managed| managed.reported > 0)
    })?;
    let search = Arc::new(Search {
        has_reports,
        started,
        period,
        calendar: local.calendar(started)?,
        local,
        queue,
        query,
    });
    while let Some(SearchCursor::Live(state, position)) = page.next.filter(|_| !page.is_full()) {
        search.add_live(&mut page, state, position).await?;
    }
    if let Some(SearchCursor::History(segment, from)) = page.next {
        if search.query.list.state.is_some() {
            page.next = None;
        } else if !page.is_full() {
            let (for_state, for_history) = (search.clone(), search.clone());
            let read_state = move |replica: &StateView<'_>| {
                (
                    replica.machine.history_segments(&for_state.queue),
                    replica.now,
                )
            };
            let read = move |(segments, now): (Vec<_>, Timestamp), reader: &MessageHistory| {
                for_history.add_finished(&mut page, reader, &segments, (segment, from), now)?;
                Ok(page)
            };

            page = cx.local.read_history(read_state, read).await?;
            // The size of a record is not known before it is read, but history keeps no large body.
            let encoding = search.query.list.encoding;
            page.permit =
                reserve_page(cx.local, &search.queue, encoding, page.listed_bytes).await?;
        }
    }
    // The coverage is read last, so that it reflects segments that were deleted during the search.
    let queue = &search.queue;
    let history = cx.local.read_local(|replica| {
        replica.machine.tube_id(queue)?;
        Some(render::coverage(
            queue,
            replica.machine.history(queue),
            search.calendar,
        ))
    })?;
    let results = SearchResults {
        messages: page.messages,
        next: page.next.map(|next| next.to_string()),
        examined: page.examined,
        without_body: page.skipped_without_body,
        history: history.ok_or_else(|| Problem::no_queue(queue.as_str()))?,
    };
    Ok(Reply::from(results).with_permit(page.permit))
}

/// Returns the term under which history indexes all exits that match `filter`, if there is one.
pub(crate) fn index_term(filter: &Filter) -> Option<IndexTerm> {
    // A label is usually more selective than a key.
    let label = filter.labels.first_key_value();
    let term = label.map(|(name, value)| IndexTerm::label(name, value));
    term.or(filter.key.as_deref().map(IndexTerm::key))
}

/// Returns the period between two RFC 3339 times, in milliseconds since 1970.
pub(crate) fn parse_period(
    since: Option<&str>,
    until: Option<&str>,
) -> Result<Range<u64>, Problem> {
    let parse = |field: &str, text: &str| match text.parse::<jiff::Timestamp>() {
        Ok(time) => Ok(u64::try_from(time.as_millisecond()).unwrap_or_default()),
        Err(_) => {
            let detail =
                format!("invalid {field} {text:?}; expected a time such as 2027-01-04T10:00:00Z");
            Err(Problem::malformed(field, detail))
        }
    };
    let since = since.map_or(Ok(0), |text| parse("since", text))?;
    let until = until.map_or(Ok(u64::MAX), |text| parse("until", text))?;
    if since <= until {
        Ok(since..until)
    } else {
        Err(Problem::contradiction("until", "until is before since"))
    }
}

impl Search {
    /// Checks the conditions that need no body. `at` is when the message finished or, if it is
    /// live, was sent.
    fn matches(&self, view: &MessageView, at: Timestamp, now: Timestamp) -> bool {
        let is_resent = || view.labels.iter().any(|(name, _)| name == RESENT_FROM);
        self.period.contains(&self.calendar.unix_ms(at))
            && (!self.query.only_resent || is_resent())
            && self.query.list.filter.matches(view, now)
    }

    fn matches_record(&self, record: &HistoryRecord, now: Timestamp) -> bool {
        record.exit.as_ref().is_some_and(|exit| {
            let view = render::message_view(&self.queue, record, exit);
            self.matches(&view, record.at, now)
        })
    }

    fn overlaps(&self, segment: &HistorySegment) -> bool {
        self.calendar.unix_ms(segment.last_at) >= self.period.start
            // A restore postpones the times of a segment with failed jobs, but not of its records.
            && (self.calendar.unix_ms(segment.first_at) < self.period.end || segment.unresolved() > 0)
    }

    async fn add_live(
        self: &Arc<Self>,
        page: &mut Page,
        state: usize,
        position: SearchPosition,
    ) -> Result<(), Problem> {
        let (search, list) = (self.clone(), &self.query.list);
        let limit = page.limit - page.messages.len();
        let read =
            move |replica: &StateView<'_>| search.candidates(replica, state, position, limit);
        let found = if self.query.ids.is_empty() {
            self.local.read_page_after(self.started, read).await?
        } else {
            self.local.read_local(read)?
        };
        let found = found.ok_or_else(|| Problem::no_queue(self.queue.as_str()))?;
        page.examined += found.examined;
        page.next = Some(found.next);
        page.bytes += read_cost(&found.messages);
        let bytes = stored_bytes(&found.messages);
        let permit = reserve_page(&self.local, &self.queue, list.encoding, bytes).await?;
        let search = self.clone();
        let matches = examine_bodies(
            &self.local,
            found.messages,
            usize::MAX,
            move |mut message, content| {
                let list = &search.query.list;
                let content = content.filter(|content| list.filter.matches_body(content.body))?;
                message.uuids = search.query.match_uuids(content.body)?;
                message.set_summary(content.body, content.trailer, list.encoding);
                Some(message)
            },
        );
        for message in matches.await? {
            page.add(message);
        }
        // A page with room has no long body, and must not wait for a permit while it holds one.
        if page.is_full() {
            page.permit = permit;
        }
        Ok(())
    }

    /// Collects matching live messages.
    fn candidates(
        &self,
        replica: &StateView<'_>,
        first_state: usize,
        mut position: SearchPosition,
        limit: usize,
    ) -> Option<Candidates> {
        let (machine, queue, now) = (replica.machine, &self.queue, replica.now);
        machine.tube_id(queue)?;
        let max_retries = machine
            .settings(queue)
            .and_then(|(config, _)| config.policy.max_retries);
        let matches = |view: &MessageView| {
            self.matches(view, view.created, now)
                && !is_left_to_source(replica, queue, &self.query.list.filter, view)
        };
        let state_of = |view: &MessageView| {
            if view.queue == *queue {
                view.phase.into()
            } else {
                MessageState::Dead
            }
        };
        let (mut views, mut examined, mut next) = (Vec::new(), 0, HISTORY_START);
        let bytes_max = page_bytes_max(self.query.list.encoding);
        let keys = self.query.list.filter.key.as_deref().into();
        // Each ID takes a read of its own, so that the page can end after any large body.
        if let Some(&job) = self.query.ids.iter().nth(first_state) {
            if first_state + 1 < self.query.ids.len() {
                next = SearchCursor::Live(first_state + 1, position);
            }
            let view = replica.message(job).filter(|view| view.belongs_to(queue));
            examined = usize::from(view.is_some());
            views.extend(view.filter(|view| matches(view) && self.query.includes(state_of(view))));
        } else if STATES.iter().all(|state| self.query.includes(*state))
            && first_state == 0
            && position.is_by_id()
        {
            let found = within_read_limit((limit, EXAMINED_MAX), bytes_max, |bounds| {
                Some(search_by_id(
                    replica, queue, keys, position, bounds, matches,
                ))
            })?;
            views = found.messages;
            examined = found.examined;
            next = found
                .next
                .map_or(HISTORY_START, |position| SearchCursor::Live(0, position));
        } else {
            let states = STATES.into_iter().enumerate().skip(first_state);
            for (index, state) in states.filter(|(_, state)| self.query.includes(*state)) {
                let bounds = (limit - views.len(), EXAMINED_MAX - examined);
                let start = std::mem::take(&mut position);
                let found = within_read_limit(bounds, bytes_max, |bounds| {
                    search_state(replica, queue, state, keys, start, bounds, matches)
                })?;
                views.extend(found.messages);
                examined += found.examined;
                if let Some(position) = found.next {
                    next = SearchCursor::Live(index, position);
                    break;
                }
            }
        }
        let calendar = replica.calendar();
        let messages = views.iter().map(|view| {
            let message = Message {
                state: Some(state_of(view)),
                ..messages::render::message(view, max_retries, calendar)
            };
            (message, replica.body(view))
        });
        Some(Candidates {
            messages: messages.collect(),
            examined,
            next,
        })
    }

    /// Searches the history segments from `start` on, newest first. This reads from disk and may
    /// block.
    fn add_finished(
        &self,
        page: &mut Page,
        reader: &MessageHistory,
        segments: &[(u64, HistorySegment)],
        start: (u64, RecordId),
        now: Timestamp,
    ) -> io::Result<()> {
        let term = index_term(&self.query.list.filter);
        let mut amender = Amender::new(reader, segments);
        page.next = None;
        if !self.query.ids.is_empty() {
            for &job in self.query.ids.range(..=start.1.job).rev() {
                if page.is_full() {
                    page.next = Some(SearchCursor::History(u64::MAX, RecordId::first_of(job)));
                    break;
                }
                if let Some(stored_exit) = amender.last_exit(job)? {
                    self.examine(page, &mut amender, stored_exit, now)?;
                }
            }
            return Ok(());
        }
        for &(number, segment) in segments
            .iter()
            .rev()
            .filter(|(number, segment)| *number <= start.0 && self.overlaps(segment))
        {
            let term = match segment.failed_jobs.filter(|_| self.query.only_failed) {
                Some(0) if self.query.only_unresolved => continue,
                Some(_) => Some(IndexTerm::FAILED),
                None => term,
            };
            let from = if number == start.0 {
                start.1
            } else {
                RecordId::FIRST
            };
            let mut result = Ok(());
            reader.scan(number, term, from, &mut |stored| {
                if page.is_full() {
                    let (job, position) = (stored.record.job, stored.position);
                    page.next = Some(SearchCursor::History(number, RecordId { job, position }));
                    return false;
                }
                // A record that is found through the index costs a seek.
                page.bytes += term.map_or(0, |_| SEEK_COST_BYTES);
                result = self.examine(page, &mut amender, stored, now);
                result.is_ok()
            })?;
            result?;
            if page.next.is_some() {
                break;
            }
        }
        Ok(())
    }

    fn examine(
        &self,
        page: &mut Page,
        amender: &mut Amender<'_>,
        mut stored: StoredRecord,
        now: Timestamp,
    ) -> io::Result<()> {
        page.examined += 1;
        page.bytes += stored.kept_bytes();
        let list = &self.query.list;
        let is_match = identity::matches(&stored, &list.filter);
        let Some(exit) = &stored.record.exit else {
            return Ok(());
        };
        let uuids = identity::match_uuids(&stored, &self.query);
        if is_match == Some(false) || (uuids.is_none() && exit.keeps_body) {
            return Ok(());
        }
        let is_body_missing = is_match.is_none() || uuids.is_none();
        // A report changes only the error, so the other conditions can save its lookup.
        let outcome = render::outcome(&exit.reason);
        if self.query.outcome.is_some_and(|wanted| wanted != outcome)
            || (!list.filter.needs_error() && !self.matches_record(&stored.record, now))
        {
            return Ok(());
        }
        let mut resolution = None;
        if self.has_reports {
            page.bytes += SEEK_COST_BYTES;
            resolution = amender.amend(&mut stored)?;
        }
        let record = &stored.record;
        if (self.query.only_failed && !record.is_failed_job())
            || (self.query.only_unresolved && resolution.is_some())
            || (self.query.outcome.is_some() && record.deleted_with_error().is_some())
            || (list.filter.needs_error() && !self.matches_record(record, now))
        {
            return Ok(());
        }
        // The message may have other entries after a move. If it is still a live message or dead
        // letter of this queue, it is listed as such. If it came back and left again, only its last
        // exit is listed.
        if !stored.is_final() {
            let is_live = self.local.read_local(|replica| {
                let view = replica.machine.message(record.job);
                view.is_some_and(|view| view.belongs_to(&self.queue))
            });
            if is_live.unwrap_or(false) {
                return Ok(());
            }
            page.bytes += SEEK_COST_BYTES;
            if amender
                .last_exit(record.job)?
                .is_some_and(|latest| latest.sort_key() > stored.sort_key())
            {
                return Ok(());
            }
        }
        if is_body_missing {
            page.skipped_without_body += 1;
            return Ok(());
        }
        let set_body = |message: &mut Message, body: &[u8], trailer: &[u8]| {
            message.set_summary(body, trailer, list.encoding)
        };
        if let Some(message) =
            render::message(&self.queue, &stored, resolution, set_body, self.calendar)
        {
            page.add(Message {
                uuids: uuids.unwrap_or_default(),
                ..message
            });
        }
        Ok(())
    }
}

impl fmt::Display for SearchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Live(state, position) => write!(f, "{state}-{position}"),
            Self::History(segment, id) => write!(f, "h-{segment}-{}-{}", id.job.0, id.position),
        }
    }
}

impl SearchCursor {
    fn of(query: &SearchQuery) -> Result<Option<Self>, Problem> {
        let Some(text) = &query.list.cursor else {
            return Ok(None);
        };
        let live_steps = match query.ids.len() {
            0 => STATES.len(),
            count => count,
        };
        let parse = || match text.split_once('-')? {
            ("h", rest) => {
                let numbers = rest.split('-').map(|number| number.parse().ok());
                let [segment, job, position] = numbers.collect::<Option<Vec<u64>>>()?[..] else {
                    return None;
                };
                let job = JobId(job);
                Some(Self::History(segment, RecordId { job, position }))
            }
            (state, rest) => {
                let state = state.parse().ok().filter(|state| *state < live_steps)?;
                Some(Self::Live(state, rest.parse().ok()?))
            }
        };
        parse().map(Some).ok_or_else(|| {
            let detail =
                format!("invalid cursor {text:?}; expected the `next` value of the previous page");
            Problem::malformed("cursor", detail)
        })
    }
}
