//! The per-command counters of `stats`.

/// A `cmd-…` counter of `stats`. The variants are in the order of the `stats` output, which is also
/// part of the peer protocol.
///
/// `kick-job`, `reserve-job` and `quit` have no counter. See protocol 4.5 and 7.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum StatsCounter {
    Put,
    Peek,
    PeekReady,
    PeekDelayed,
    PeekBuried,
    Reserve,
    ReserveWithTimeout,
    Delete,
    Release,
    Use,
    Watch,
    Ignore,
    Bury,
    Kick,
    Touch,
    Stats,
    StatsJob,
    StatsTube,
    ListTubes,
    ListTubeUsed,
    ListTubesWatched,
    PauseTube,
}

impl StatsCounter {
    /// All counters, in the order of the `stats` output.
    pub const ALL: [Self; 22] = [
        Self::Put,
        Self::Peek,
        Self::PeekReady,
        Self::PeekDelayed,
        Self::PeekBuried,
        Self::Reserve,
        Self::ReserveWithTimeout,
        Self::Delete,
        Self::Release,
        Self::Use,
        Self::Watch,
        Self::Ignore,
        Self::Bury,
        Self::Kick,
        Self::Touch,
        Self::Stats,
        Self::StatsJob,
        Self::StatsTube,
        Self::ListTubes,
        Self::ListTubeUsed,
        Self::ListTubesWatched,
        Self::PauseTube,
    ];

    /// The counter's index in [`Self::ALL`], for storing counts in an array.
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The counter's key in the `stats` output.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Put => "cmd-put",
            Self::Peek => "cmd-peek",
            Self::PeekReady => "cmd-peek-ready",
            Self::PeekDelayed => "cmd-peek-delayed",
            Self::PeekBuried => "cmd-peek-buried",
            Self::Reserve => "cmd-reserve",
            Self::ReserveWithTimeout => "cmd-reserve-with-timeout",
            Self::Delete => "cmd-delete",
            Self::Release => "cmd-release",
            Self::Use => "cmd-use",
            Self::Watch => "cmd-watch",
            Self::Ignore => "cmd-ignore",
            Self::Bury => "cmd-bury",
            Self::Kick => "cmd-kick",
            Self::Touch => "cmd-touch",
            Self::Stats => "cmd-stats",
            Self::StatsJob => "cmd-stats-job",
            Self::StatsTube => "cmd-stats-tube",
            Self::ListTubes => "cmd-list-tubes",
            Self::ListTubeUsed => "cmd-list-tube-used",
            Self::ListTubesWatched => "cmd-list-tubes-watched",
            Self::PauseTube => "cmd-pause-tube",
        }
    }
}
