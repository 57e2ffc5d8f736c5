//! Samples every tube for the [`TubeSeries`](crate::TubeSeries).

use std::{sync::Arc, time::Duration};

use trellis_queue::{Machine, TubeCursor, TubeId};
use trellis_types::{Timestamp, TubeName, limits};

use crate::{
    context::{NodeContext, RunningParts},
    session::Phase,
    stats::tube_series::TubeSample,
};

/// The pause between rounds, with few tubes.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after each page, so that the share of CPU time does not grow with the tubes.
const PAGE_PAUSE: Duration = Duration::from_millis(250);

/// Never returns.
pub(crate) async fn sample_tubes(context: Arc<NodeContext>, running: RunningParts) {
    let mut phase = context.phase.subscribe();
    loop {
        // A starting node replays old entries, which are not today's throughput.
        drop(
            phase
                .wait_for(|phase| matches!(phase, Phase::Open(_)))
                .await,
        );
        let (mut next, mut last) = (Some(TubeCursor::default()), TubeId(0));
        while let Some(start) = next {
            let sample_page = |machine: &Machine| {
                let now = context.clock.estimate_at(trellis_consensus::time::now());
                let now = now.unwrap_or_default().max(machine.now());
                let (names, next) = machine.tube_page(start, limits::TUBES_PER_READ);
                let mut series = context.tube_series.lock();
                for name in names {
                    if let Some(sample) = sample(machine, name, now) {
                        last = last.max(sample.id);
                        series.record(name, sample, now);
                    }
                }
                if next.is_none() {
                    series.end_round(last, now);
                }
                next
            };
            next = running
                .consensus
                .with_complete_machine(sample_page)
                .flatten();
            tokio::time::sleep(next.map_or(INTERVAL, |_| PAGE_PAUSE)).await;
        }
    }
}

fn sample(machine: &Machine, name: &TubeName, now: Timestamp) -> Option<TubeSample> {
    let view = machine.tube(name, now)?;
    Some(TubeSample {
        id: machine.tube_id(name)?,
        is_plain: !machine.is_queue(name),
        counters: [view.total_jobs, view.deletes],
        ready: view
            .ready
            .saturating_sub(machine.dead_letter_counts(name).ready),
        oldest_age_s: (machine.oldest_ready(name)).map_or(0, |since| now.seconds_since(since)),
    })
}
