//! `trellis queues messages` and `dead-letters`, and `trellis tubes jobs`.

use trellis_api::{
    Operation as _,
    job::is_name_for,
    messages::{Message, Messages},
    routes::{ListDeadLetters, ListMessages, ShowQueue},
    search::{DeadLetterQuery, MessageQuery},
};
use trellis_types::QueuePattern;

use super::{
    args::{ContentArgs, FilterArgs, PageArgs, State},
    dead_letter_stage::Stage,
    hints::{mention_failed_jobs, suggest_names},
    pages::{Extent, read_pages},
    saving::{complete_bodies, encoding_for, require_complete},
    search::print_results,
    tables::{dead_letter_table, message_table},
};
use crate::{
    args::CommonArgs,
    client::{Client, queue_name},
    exit::Failure,
    output::print,
};

/// Runs `trellis queues messages` or `trellis tubes jobs`.
pub fn list(
    queue: &str,
    filter: &FilterArgs,
    page: &PageArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let state = filter.state().unwrap_or(State::Ready);
    if state == State::Failed || QueuePattern::new(queue).is_prefix() {
        return print_results(queue, state.restrict(filter.content.query()?), page, common);
    }
    let (client, name) = (common.connect()?, queue_name(queue)?);
    let conditions = filter.content.conditions()?;
    let found = read_pages(page, |cursor, limit| {
        let query = MessageQuery {
            state: state.live(),
            filter: conditions.clone(),
            cursor,
            limit,
            encoding: encoding_for(common),
        };
        client
            .call(&ListMessages::request(name.clone(), ()).with_query(query))?
            .parse()
    })?;
    if common.json {
        return print_json(&client, found, page);
    }
    if let Some(text) = format_page(&found, message_table) {
        print(&text);
        return Ok(());
    }
    let counts = client.call(&ShowQueue::request(name, ()))?.parse()?;
    print(&format!(
        "no matching messages; {queue} has ready {}, delayed {}, in flight {}, dead {} (see --state)\n",
        counts.ready,
        counts.delayed,
        counts.in_flight,
        counts.dead.max(counts.buried)
    ));
    suggest_names(&client, queue, conditions.name.as_deref(), is_name_for);
    mention_failed_jobs(&client, queue, "failed", "");
    Ok(())
}

fn print_json(client: &Client, mut found: Messages, page: &PageArgs) -> Result<(), Failure> {
    complete_bodies(&mut found.messages)?;
    print(&(serde_json::to_string(&found).unwrap_or_default() + "\n"));
    require_complete(client, Extent::of(page), &found.messages)
}

/// Runs `trellis queues dead-letters`.
pub(super) fn dead_letters(
    queue: &str,
    content: &ContentArgs,
    page: &PageArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    if QueuePattern::new(queue).is_prefix() {
        print_results(queue, State::Dead.restrict(content.query()?), page, common)?;
    } else {
        print_dead_letters(queue, content, page, common)?;
    }
    mention_failed_jobs(&common.connect()?, queue, "failed", "");
    Ok(())
}

/// Lists a queue's own dead letters, and then the dead letters that other queues have moved to it.
fn print_dead_letters(
    queue: &str,
    content: &ContentArgs,
    page: &PageArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let (client, name, filter) = (common.connect()?, queue_name(queue)?, content.conditions()?);
    let found = read_pages(page, |cursor, limit| {
        let (stage, cursor) = Stage::split(cursor.as_deref().unwrap_or_default());
        let mut query = MessageQuery {
            filter: filter.clone(),
            cursor,
            limit,
            encoding: encoding_for(common),
            ..MessageQuery::default()
        };
        let response = if stage == Stage::Own {
            client.call(
                &ListDeadLetters::request(name.clone(), ()).with_query(DeadLetterQuery(query)),
            )
        } else {
            query.state = Some(stage.state());
            client.call(&ListMessages::request(name.clone(), ()).with_query(query))
        };
        let mut found = response?.parse()?;
        found.messages.retain(|message| stage.includes(message));
        found.next = match found.next {
            Some(next) => Some(format!("{}{next}", stage.prefix())),
            None => next_stage(&client, queue, stage)?.map(|next| next.prefix().to_owned()),
        };
        Ok(found)
    })?;
    if common.json {
        return print_json(&client, found, page);
    }
    if found.messages.is_empty() {
        suggest_names(&client, queue, filter.name.as_deref(), is_name_for);
    }
    let matching = if filter.is_empty() { "" } else { "matching " };
    let text = format_page(&found, dead_letter_table);
    print(&text.unwrap_or_else(|| format!("{queue} has no {matching}dead letters\n")));
    Ok(())
}

/// Returns the next stage in which the queue may have dead letters.
fn next_stage(client: &Client, queue: &str, current: Stage) -> Result<Option<Stage>, Failure> {
    let Some(queue) = client.queue(queue)? else {
        return Ok(None);
    };
    let is_holder = queue.held_dead_letters > 0;
    Ok(Stage::ALL.into_iter().find(|stage| {
        let messages = match stage {
            Stage::Own => 0,
            Stage::HeldReady => queue.ready,
            Stage::HeldDelayed => queue.delayed,
        };
        *stage > current && is_holder && messages > 0
    }))
}

/// Formats a page and the cursor of the next one. Returns `None` for an empty last page.
fn format_page(page: &Messages, table: fn(&[Message]) -> String) -> Option<String> {
    let text = table(&page.messages);
    match &page.next {
        Some(next) => Some(format!("{text}next page: --cursor {next}\n")),
        None => (!page.messages.is_empty()).then_some(text),
    }
}
