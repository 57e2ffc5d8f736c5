//! Talks: conversations of clients with a server, written down as text and played on any server.
//!
//! ```text
//! talk: the job with the smallest priority value comes first
//! # edge 54
//! ann> use $t
//! ann< USING $t
//! ann> put 10 0 60 1 | b
//! ann< INSERTED $b
//! bob> watch $t
//! bob< WATCHING 2
//! bob> reserve
//! bob< RESERVED $b 1 | b
//! ann stats-job $b: state=reserved pri=10 time-left=58..60
//! ```
//!
//! `tests/talks/README.md` explains every line that may stand in one.

mod check;
mod parse;
mod run;
mod suite;
mod template;

pub use check::{Check, ExpectedValue, ListCheck};
pub use parse::{ParseError, parse};
pub use run::Failure;
use run::run;
pub use suite::{Report, run_suite};
pub use template::{SyntaxError, Template};

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

/// One conversation.
#[derive(Clone, Debug)]
pub struct Script {
    /// The file it stands in.
    pub file: PathBuf,
    /// What it shows.
    pub title: String,
    /// A tube that is its own: what `$t` stands for.
    pub tube: String,
    /// The edges that its comments name.
    pub edges: BTreeSet<u32>,
    /// Nobody else may talk meanwhile: it compares server-wide figures.
    pub alone: bool,
    /// A server of its own, started with these flags.
    pub fresh_flags: Option<Vec<String>>,
    /// What happens.
    pub lines: Vec<Line>,
    /// The differences that it marks.
    pub differences: Vec<Difference>,
}

/// A place where Trellis and the beanstalkd at hand part ways.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Difference {
    /// Whether it is only the age of the beanstalkd at hand.
    pub kind: DifferenceKind,
    /// A short name by which `docs/COMPAT.md` lists it.
    pub name: String,
    /// Why; empty if another talk gives the reason.
    pub reason: String,
}

/// Why two servers differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DifferenceKind {
    /// On purpose: Trellis does not do what the reference does.
    Deliberate,
    /// The reference is newer than the beanstalkd that is installed.
    Version,
}

/// Who the servers are that a line is meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppliesTo {
    /// Both.
    Both,
    /// Trellis.
    Trellis,
    /// The original.
    Beanstalkd,
}

/// One line of a talk.
#[derive(Clone, Debug)]
pub struct Line {
    /// Its number in the file, from 1.
    pub number: usize,
    /// How it is written.
    pub source: String,
    /// For whom it is meant.
    pub applies_to: AppliesTo,
    /// What happens.
    pub event: Event,
}

/// Something that happens in a talk.
#[derive(Clone, Debug)]
pub enum Event {
    /// Somebody says exactly these bytes.
    Send {
        /// Who.
        client: String,
        /// What, line ends and body included.
        bytes: Template,
    },
    /// Somebody hears a reply.
    Expect {
        /// Who.
        client: String,
        /// The reply's line without CRLF.
        line: Template,
        /// Its body without CRLF; `None` takes whatever was announced.
        body: Option<Template>,
        /// How many times in a row.
        times: usize,
        /// How long after the listener's last word (or [`Event::FromHere`], if that is set, for
        /// the lower bound); `None` for soon.
        after: Option<Duration>,
    },
    /// The next `(after …)` is no sooner than that long after this moment. What it counts from
    /// happens on the server some time between here and the listener's last word.
    MarkTime,
    /// These people hear nothing for that long.
    ExpectSilence {
        /// Who.
        clients: Vec<String>,
        /// How long.
        duration: Duration,
    },
    /// The server closes the connection, saying no more.
    ExpectClose(String),
    /// Somebody opens a (new) connection; a first word does it too.
    Connect(String),
    /// Somebody shuts the sending side.
    HalfClose(String),
    /// Somebody closes the connection.
    Disconnect(String),
    /// Time goes by.
    Sleep(Duration),
    /// Somebody asks for a YAML dictionary and looks at some of its keys.
    CheckStats {
        /// Who.
        client: String,
        /// The command.
        command: Template,
        /// Whether to ask again until it is so, for a bounded time.
        eventually: bool,
        /// What must be so.
        checks: Vec<Check>,
    },
    /// Somebody asks for a list.
    CheckList {
        /// Who.
        client: String,
        /// The command.
        command: Template,
        /// Whether to ask again until it is so, for a bounded time.
        eventually: bool,
        /// What must be so.
        check: ListCheck,
    },
    /// The server gets SIGUSR1.
    Drain,
    /// The server is killed and started again on the same data, with other flags if given; all
    /// connections are gone.
    Restart(Option<Vec<String>>),
    /// The server is stopped for that long and then let go on.
    Stall(Duration),
}
