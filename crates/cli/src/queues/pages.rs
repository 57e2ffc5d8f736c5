//! Reads more results than one page of the API has.

use std::time::{Duration, Instant};

use trellis_api::{messages::Messages, search::PAGE_SIZE_MAX};

use super::args::PageArgs;
use crate::exit::Failure;

/// After this time, a listing without `--all` prints the results so far and a cursor.
const TIMEOUT: Duration = Duration::from_secs(20);

/// How far a listing goes.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    pub(super) limit: usize,
    deadline: Option<Instant>,
}

impl Extent {
    pub(super) fn new(limit: usize) -> Self {
        let deadline = (limit <= PAGE_SIZE_MAX).then(|| Instant::now() + TIMEOUT);
        Self { limit, deadline }
    }

    pub(super) fn of(page: &PageArgs) -> Self {
        Self::new(if page.all {
            usize::MAX
        } else {
            page.limit as usize
        })
    }

    /// Returns the rest of the extent after `found` results, or `None` at its end.
    pub(super) fn after(self, found: usize) -> Option<Self> {
        let has_time = self
            .deadline
            .is_none_or(|deadline| Instant::now() < deadline);
        let limit = self.limit.saturating_sub(found);
        (has_time && limit > 0).then_some(Self { limit, ..self })
    }

    pub(super) fn page_size(self) -> Option<usize> {
        Some(self.limit.min(PAGE_SIZE_MAX))
    }

    /// Whether the listing is long enough to be meant for saving its messages.
    pub(super) fn is_for_saving(self) -> bool {
        self.limit > PAGE_SIZE_MAX
    }
}

/// Joins the pages that `read` returns for a cursor and a size.
pub(super) fn read_pages(
    page: &PageArgs,
    mut read: impl FnMut(Option<String>, Option<usize>) -> Result<Messages, Failure>,
) -> Result<Messages, Failure> {
    let extent = Extent::of(page);
    let mut all = read(page.cursor.clone(), extent.page_size())?;
    while all.next.is_some()
        && let Some(rest) = extent.after(all.messages.len())
    {
        let mut page = read(all.next, rest.page_size())?;
        all.messages.append(&mut page.messages);
        (all.examined, all.next) = (all.examined + page.examined, page.next);
    }
    Ok(all)
}
