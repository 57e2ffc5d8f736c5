//! The tables of memory sizes in `docs/operations/three-machines.md#capacity` and
//! `docs/internals/design/bounds.md`.

use std::array;

use crate::memory::Sizes;

pub(super) const HEADER: [&str; 7] = [
    "RAM of a node",
    "256 MiB",
    "1 GiB",
    "2 GiB",
    "4 GiB",
    "8 GiB",
    "16 GiB",
];
/// The first rows say how many jobs fit. The others are the sizes of buffers.
pub(super) const JOB_ROWS: usize = 3;
const MEMORY_MIB: [u64; 6] = [256, 1_024, 2_048, 4_096, 8_192, 16_384];
/// What the state machine counts for a message without a key or labels.
const MESSAGE_BYTES: u64 = 832;

pub(super) fn rows() -> Vec<[String; 7]> {
    let columns = MEMORY_MIB.map(|mib| column(&Sizes::new(mib << 20)));
    let row = |index: usize| -> [String; 7] {
        array::from_fn(|position| match position {
            0 => columns[0][index].0.clone(),
            _ => columns[position - 1][index].1.clone(),
        })
    };
    (0..columns[0].len()).map(row).collect()
}

/// Returns the label and the value of each row for one node.
fn column(sizes: &Sizes) -> Vec<(String, String)> {
    let mib = |(label, bytes): (&str, usize)| {
        let rounded = (bytes + (1 << 19)) >> 20;
        (format!("{label}, MiB"), rounded.to_string())
    };
    let millions = |label: &str, count: u64| {
        let rounded_down = (count / 10_000) as f64 / 100.0;
        (format!("{label}, millions"), format!("{rounded_down:.2}"))
    };
    let messages = sizes.job_bytes() as u64 / MESSAGE_BYTES;
    let mut cells = vec![
        mib(("**Available for jobs**", sizes.job_bytes())),
        millions("Jobs in plain or converted tubes", sizes.jobs_max),
        millions("Or messages in queues", messages),
    ];
    cells.extend(sizes.buffers().map(mib));
    cells.extend(sizes.other_limits().map(mib));
    cells.push(mib(("Clients' socket buffers", sizes.socket_bytes())));
    cells
}
