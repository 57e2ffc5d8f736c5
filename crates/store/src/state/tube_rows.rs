//! Selects the rows of some tubes, for a backup that holds only those (ADR 0044).

use std::{collections::BTreeSet, io};

use bytes::Bytes;
use trellis_queue::{JobRow, Key, Row, TubeId, managed::MessageGroupId};
use trellis_rpc::codec::decode_row;
use trellis_types::QueuePattern;

use super::{
    read_view::{ReadView, StoredRow},
    schema::{JOBS_CF, TUBES_CF},
};
use crate::codec;

/// Returns the rows that an import needs for the tubes of `pattern`, which is a name or a prefix
/// followed by `*`. The tubes come first.
///
/// The stored jobs have no index by tube, so this reads the row of every job. It reads only the
/// bodies of the selected ones.
pub(super) fn rows_of_tubes<'v>(
    view: &'v ReadView<'_>,
    pattern: &str,
) -> io::Result<impl Iterator<Item = io::Result<StoredRow>> + use<'v>> {
    let mut tubes = BTreeSet::new();
    let mut first_rows = Vec::new();
    for row in view.family_rows(TUBES_CF)? {
        let row = row?;
        if let Row::Tube(tube) = decode(&row)?
            && QueuePattern::new(pattern).matches(tube.name.as_str())
        {
            tubes.insert(tube.id);
            first_rows.push(row);
            first_rows.extend(view.row(Key::Queue(tube.id))?);
        }
    }
    first_rows.extend(view.row(Key::Routing)?);
    let rows_to_read = if tubes.is_empty() { 0 } else { usize::MAX };
    let mut jobs = JobSelection {
        view,
        tubes,
        message_groups: BTreeSet::new(),
    };
    let job_rows = view
        .family_rows(JOBS_CF)?
        .take(rows_to_read)
        .flat_map(move |row| match row.and_then(|row| jobs.rows_of(row)) {
            Ok(rows) => rows.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        });
    let first_rows = first_rows.into_iter().map(|row| Ok((row, None)));
    Ok(first_rows.chain(job_rows))
}

fn decode(row: &[u8]) -> io::Result<Row> {
    decode_row(row).map_err(codec::invalid_data)
}

struct JobSelection<'v> {
    view: &'v ReadView<'v>,
    tubes: BTreeSet<TubeId>,
    /// The message groups whose rows have been returned.
    message_groups: BTreeSet<MessageGroupId>,
}

impl JobSelection<'_> {
    /// Returns a job's row with those of its attributes and its key, or nothing if the job belongs
    /// to another tube.
    fn rows_of(&mut self, job_row: Bytes) -> io::Result<Vec<StoredRow>> {
        let JobRow { id, tube, .. } = codec::decode_job(&job_row)?;
        if !self.tubes.contains(&tube) {
            return Ok(Vec::new());
        }
        let mut rows = Vec::new();
        if let Some(attributes_row) = self.view.row(Key::Attributes(id))? {
            if let Row::Attributes(row) = decode(&attributes_row)?
                && let Some(message_group) = row.attributes.message_group
                && self.message_groups.insert(message_group)
                && let Some(group_row) = self.view.row(Key::MessageGroup(message_group))?
            {
                rows.push((group_row, None));
            }
            rows.push((attributes_row, None));
        }
        rows.push((job_row, Some(self.view.body(id)?)));
        Ok(rows)
    }
}
