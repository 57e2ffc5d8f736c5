//! Measures the disk's sync latency, as a reference for the latencies of the servers that write to
//! it.

use std::io::Write;
use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use serde::Serialize;

/// The number of timed writes. It is enough for a 99th percentile, and takes under a second on most
/// disks.
const SAMPLES: usize = 200;
const WRITE_BYTES: usize = 4096;

/// The time to append 4 KiB to a file and sync it with `fdatasync`, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct SyncLatency {
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
}

/// Measures the sync latency with a temporary file in `dir`.
pub(crate) fn probe(dir: &Path) -> anyhow::Result<SyncLatency> {
    let mut file = tempfile::tempfile_in(dir)
        .with_context(|| format!("can't write into {}", dir.display()))?;
    let mut micros = Vec::with_capacity(SAMPLES);
    for _ in 0..SAMPLES {
        let start = Instant::now();
        file.write_all(&[0x5a; WRITE_BYTES])?;
        file.sync_data()?;
        micros.push(start.elapsed().as_secs_f64() * 1e6);
    }
    micros.sort_by(f64::total_cmp);
    let percentile = |percent: usize| {
        micros
            .get(SAMPLES * percent / 100)
            .copied()
            .unwrap_or(f64::NAN)
    };
    Ok(SyncLatency {
        p50_us: percentile(50),
        p99_us: percentile(99),
    })
}
