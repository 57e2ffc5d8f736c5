//! A property test that compares the log with an in-memory model, across kills and power failures.

use proptest::prelude::*;

use super::*;

/// A random operation. Its indexes are chosen when it is applied, so that they are valid for the
/// current log.
#[derive(Clone, Debug)]
enum ModelOp {
    Put {
        bytes: usize,
        count: u8,
    },
    Truncate {
        keep: prop::sample::Index,
    },
    Purge {
        up_to: prop::sample::Index,
    },
    /// Purges all frames and skips `by` indexes, as installing a snapshot does.
    PurgeBeyondEnd {
        by: u8,
    },
    SetValue {
        name_index: usize,
        bytes: usize,
    },
}

/// What happens during or directly after a write.
#[derive(Clone, Debug)]
enum WriteOutcome {
    Completed,
    /// The process is killed after the write, and restarts.
    Killed,
    /// The power fails during the write. The sectors whose flag is true are lost.
    PowerFailure(Vec<bool>),
}

fn write_strategy() -> impl Strategy<Value = (Vec<ModelOp>, WriteOutcome)> {
    let op = prop_oneof![
        6 => (0..900_usize, 1..4_u8).prop_map(|(bytes, count)| ModelOp::Put { bytes, count }),
        1 => (3_000..6_000_usize).prop_map(|bytes| ModelOp::Put { bytes, count: 1 }),
        2 => any::<prop::sample::Index>().prop_map(|keep| ModelOp::Truncate { keep }),
        3 => any::<prop::sample::Index>().prop_map(|up_to| ModelOp::Purge { up_to }),
        1 => (0..5_u8).prop_map(|by| ModelOp::PurgeBeyondEnd { by }),
        2 => (0..NAMES.len(), 0..60_usize).prop_map(|(name_index, bytes)| ModelOp::SetValue { name_index, bytes }),
    ];
    let outcome = prop_oneof![
        6 => Just(WriteOutcome::Completed),
        1 => Just(WriteOutcome::Killed),
        2 => prop::collection::vec(any::<bool>(), 16).prop_map(WriteOutcome::PowerFailure),
        1 => Just(WriteOutcome::PowerFailure(vec![true; 16])),
    ];
    (prop::collection::vec(op, 1..4), outcome)
}

/// The reference model of a log.
#[derive(Clone, Default)]
struct Model {
    contents: LogContents,
    end: u64,
    op_count: u64,
}

/// A [`LogOp`] that owns its data.
enum OwnedLogOp {
    Put(u64, Vec<u8>),
    Remove(u64, u64),
    SetValue(&'static str, Vec<u8>),
}

impl Model {
    fn first(&self) -> u64 {
        self.contents
            .frames
            .keys()
            .next()
            .copied()
            .unwrap_or(self.end)
    }

    /// Applies `op` to the model, and returns the operations that do the same to the real log.
    fn apply(&mut self, op: &ModelOp) -> Vec<OwnedLogOp> {
        self.op_count += 1;
        let (first, end) = (self.first(), self.end);
        let len = usize::try_from(end - first).unwrap();
        match op {
            ModelOp::Put { bytes, count } => {
                let log_ops = 0..u64::from(*count);
                let log_ops = log_ops.map(|number| {
                    let frame: Vec<u8> = self
                        .op_count
                        .to_le_bytes()
                        .into_iter()
                        .cycle()
                        .take(*bytes)
                        .collect();
                    self.contents.frames.insert(end + number, frame.clone());
                    OwnedLogOp::Put(end + number, frame)
                });
                let log_ops = log_ops.collect();
                self.end += u64::from(*count);
                log_ops
            }
            ModelOp::Truncate { keep } => {
                let start = first + keep.index(len + 1) as u64;
                self.contents.frames.split_off(&start);
                self.end = start;
                vec![OwnedLogOp::Remove(start, end)]
            }
            ModelOp::Purge { up_to } => {
                let up_to = first + up_to.index(len + 1) as u64;
                self.contents.frames = self.contents.frames.split_off(&up_to);
                vec![OwnedLogOp::Remove(0, up_to)]
            }
            ModelOp::PurgeBeyondEnd { by } => {
                self.contents.frames.clear();
                self.end += u64::from(*by);
                vec![OwnedLogOp::Remove(first, self.end)]
            }
            ModelOp::SetValue { name_index, bytes } => {
                let value = vec![self.op_count as u8; *bytes];
                self.contents
                    .named_values
                    .insert(NAMES[*name_index].to_owned(), value.clone());
                vec![OwnedLogOp::SetValue(NAMES[*name_index], value)]
            }
        }
    }
}

fn borrow_ops(owned: &[OwnedLogOp]) -> Vec<LogOp<'_>> {
    let convert = |op: &'_ OwnedLogOp| match op {
        OwnedLogOp::SetValue(name, value) => LogOp::SetValue {
            name,
            value: value.clone(),
        },
        OwnedLogOp::Remove(start, end) => LogOp::Remove {
            range: *start..*end,
        },
        OwnedLogOp::Put(..) => unreachable!("borrowed below"),
    };
    owned
        .iter()
        .map(|op| match op {
            OwnedLogOp::Put(index, frame) => LogOp::Put {
                index: *index,
                frame,
            },
            other => convert(other),
        })
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After any sequence of writes and crashes, the log contains all acknowledged writes, and all
    /// or nothing of an interrupted one.
    #[test]
    fn the_log_matches_a_reference_model(writes in prop::collection::vec(write_strategy(), 1..60)) {
        let mut dir = LogDir::new().without_syncs();
        let mut log = dir.open();
        let mut model = Model::default();
        for (model_ops, outcome) in writes {
            let before = model.clone();
            let files = matches!(outcome, WriteOutcome::PowerFailure(_)).then(|| dir.segment_files());
            let owned: Vec<OwnedLogOp> = model_ops.iter().flat_map(|op| model.apply(op)).collect();
            log.write(&borrow_ops(&owned)).unwrap();
            match outcome {
                WriteOutcome::Completed => {}
                WriteOutcome::Killed => {
                    drop(log);
                    log = dir.open();
                }
                WriteOutcome::PowerFailure(lost) => {
                    drop(log);
                    let (image, is_complete) = simulate_power_failure(&files.unwrap_or_default(), dir.segment_files(), &lost);
                    dir = LogDir::from_image(&image).without_syncs();
                    log = dir.open();
                    if !is_complete {
                        model = before;
                    }
                }
            }
            prop_assert_eq!(read_contents(&log), model.contents.clone());
        }
        drop(log);
        prop_assert_eq!(dir.contents(), model.contents);
    }
}

/// Returns the files as a power failure during the last write leaves them, and whether that write
/// survived completely.
fn simulate_power_failure(
    before: &DiskImage,
    mut after: DiskImage,
    lost: &[bool],
) -> (DiskImage, bool) {
    // A file is deleted only after the write that freed it is synced, so restore the deleted files.
    for (path, bytes) in before {
        after.entry(path.clone()).or_insert_with(|| bytes.clone());
    }
    // An oversized file gets its final name only when it is complete, so it is present or absent as
    // a whole.
    let oversized: Vec<_> = after
        .iter()
        .filter(|(path, bytes)| {
            bytes.len() > SEGMENT_SECTORS * SECTOR_BYTES && !before.contains_key(*path)
        })
        .map(|(path, _)| path.clone())
        .collect();
    if let [path] = &oversized[..] {
        let is_complete = !lost.first().is_some_and(|item| *item);
        if !is_complete {
            after.remove(path);
        }
        return (after, is_complete);
    }
    let sectors = changed_sectors(before, &after)
        .into_iter()
        .zip(lost.iter().cycle());
    let lost: Vec<_> = sectors
        .filter(|(_, lost)| **lost)
        .map(|(item, _)| item)
        .collect();
    (revert_sectors(before, &after, &lost), lost.is_empty())
}
