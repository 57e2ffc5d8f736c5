//! Edge cases 101 and 128: which `stats` counter a command line increments.

use trellis_wire::beanstalk::{DecodeStep, ProtocolError, StatsCounter};

use super::*;

#[test]
fn edge_101_an_invalid_name_with_a_valid_delay_counts_as_pause_tube() {
    assert_eq!(
        decode_line("pause-tube -a 0"),
        error_step(ProtocolError::BadFormat, Some(StatsCounter::PauseTube))
    );
    assert_all_decode_to(
        &["pause-tube -a x", "pause-tube , 0", "pause-tube  0"],
        bad_format,
    );
}

/// Also covers edges 98 and 93: `kick-job`, `reserve-job` and `quit` have no counter.
#[test]
fn edge_128_each_request_maps_to_its_counter() {
    for (text, counter) in [
        ("peek 1", Some(StatsCounter::Peek)),
        ("peek-ready", Some(StatsCounter::PeekReady)),
        ("peek-delayed", Some(StatsCounter::PeekDelayed)),
        ("peek-buried", Some(StatsCounter::PeekBuried)),
        ("reserve", Some(StatsCounter::Reserve)),
        (
            "reserve-with-timeout 0",
            Some(StatsCounter::ReserveWithTimeout),
        ),
        ("delete 1", Some(StatsCounter::Delete)),
        ("release 1 0 0", Some(StatsCounter::Release)),
        ("use a", Some(StatsCounter::Use)),
        ("watch a", Some(StatsCounter::Watch)),
        ("ignore a", Some(StatsCounter::Ignore)),
        ("bury 1 0", Some(StatsCounter::Bury)),
        ("kick 1", Some(StatsCounter::Kick)),
        ("touch 1", Some(StatsCounter::Touch)),
        ("stats", Some(StatsCounter::Stats)),
        ("stats-job 1", Some(StatsCounter::StatsJob)),
        ("stats-tube a", Some(StatsCounter::StatsTube)),
        ("list-tubes", Some(StatsCounter::ListTubes)),
        ("list-tube-used", Some(StatsCounter::ListTubeUsed)),
        ("list-tubes-watched", Some(StatsCounter::ListTubesWatched)),
        ("pause-tube a 0", Some(StatsCounter::PauseTube)),
        ("kick-job 1", None),
        ("reserve-job 1", None),
        ("quit", None),
    ] {
        let DecodeStep::Request(request) = decode_line(text) else {
            panic!("{text} was refused")
        };
        assert_eq!(request.stats_counter(), counter, "{text}");
        if let Some(counter) = counter {
            assert_eq!(StatsCounter::ALL[counter.index()], counter);
            let command = text.split(' ').next().unwrap_or_default();
            assert_eq!(counter.key(), format!("cmd-{command}"));
        }
    }
}
