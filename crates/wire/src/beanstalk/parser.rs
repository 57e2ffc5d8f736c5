//! Parses a single beanstalkd command line, including the quirks of beanstalkd's own parser.

use trellis_types::{JobId, Priority, Seconds, TubeName, limits};

use super::{ProtocolError, Request, StatsCounter, lexer::Lexer};

/// A parsed command line.
pub(crate) enum ParsedLine {
    /// A command that needs no body.
    Request(Request),
    /// A put, whose body follows the line.
    Put(PutHeader),
    /// A put with four valid numbers and extra bytes after them. It is `JOB_TOO_BIG` if the
    /// announced body is too large and `BAD_FORMAT` otherwise, because beanstalkd checks the size
    /// first (edge 41).
    PutWithTrailingBytes(PutHeader),
}

/// The arguments of a `put` line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PutHeader {
    pub(crate) priority: Priority,
    pub(crate) delay: Seconds,
    pub(crate) ttr: Seconds,
    pub(crate) body_bytes: u32,
}

/// The error for an invalid command line, and the `stats` counter that the line increments
/// nonetheless.
pub(crate) struct LineError {
    pub(crate) error: ProtocolError,
    pub(crate) counter: Option<StatsCounter>,
}

const BAD_FORMAT: LineError = LineError {
    error: ProtocolError::BadFormat,
    counter: None,
};

/// Parses a line of at most 222 bytes, without its CRLF.
///
/// The checks run in the order of protocol 3.2. Command names match by prefix, longest first, and
/// those that take arguments include a trailing space, except `pause-tube` (protocol 2.1). A bare
/// `reserve-job` is therefore a `reserve` with trailing bytes, and a bare `put` is an unknown
/// command.
pub(crate) fn parse(line: &[u8]) -> Result<ParsedLine, LineError> {
    if memchr::memchr(0, line).is_some() {
        return Err(BAD_FORMAT);
    }
    let request = match line {
        [b'p', b'u', b't', b' ', args @ ..] => return parse_put(args),
        [b'u', b's', b'e', b' ', args @ ..] => parse_tube(args).map(Request::Use),
        _ => return parse_other_command(line),
    };
    request.map(ParsedLine::Request).ok_or(BAD_FORMAT)
}

/// Parses any command other than `put` and `use`.
fn parse_other_command(line: &[u8]) -> Result<ParsedLine, LineError> {
    // Dispatch on the first byte. Where one name is a prefix of another, the longer name must be
    // tried first.
    let request = match line.first() {
        Some(b'r') => {
            if let Some(args) = line.strip_prefix(b"reserve-with-timeout ") {
                parse_reserve_timeout(args)
            } else if let Some(args) = line.strip_prefix(b"reserve-job ") {
                parse_job_id(args).map(Request::ReserveJob)
            } else if let Some(args) = line.strip_prefix(b"release ") {
                parse_release(args)
            } else if let Some(args) = line.strip_prefix(b"reserve") {
                without_args(args, Request::Reserve)
            } else {
                return unknown_command();
            }
        }
        Some(b'd') => match line.strip_prefix(b"delete ") {
            Some(args) => parse_job_id(args).map(Request::Delete),
            None => return unknown_command(),
        },
        Some(b't') => match line.strip_prefix(b"touch ") {
            Some(args) => parse_job_id(args).map(Request::Touch),
            None => return unknown_command(),
        },
        Some(b'b') => match line.strip_prefix(b"bury ") {
            Some(args) => parse_bury(args),
            None => return unknown_command(),
        },
        Some(b'w') => match line.strip_prefix(b"watch ") {
            Some(args) => parse_tube(args).map(Request::Watch),
            None => return unknown_command(),
        },
        Some(b'i') => match line.strip_prefix(b"ignore ") {
            Some(args) => parse_tube(args).map(Request::Ignore),
            None => return unknown_command(),
        },
        Some(b'k') => {
            if let Some(args) = line.strip_prefix(b"kick ") {
                Lexer::new(args)
                    .lenient_u32()
                    .map(|bound| Request::Kick { bound })
            } else if let Some(args) = line.strip_prefix(b"kick-job ") {
                parse_job_id(args).map(Request::KickJob)
            } else {
                return unknown_command();
            }
        }
        Some(b'p') => {
            if let Some(args) = line.strip_prefix(b"peek ") {
                parse_job_id(args).map(Request::Peek)
            } else if let Some(args) = line.strip_prefix(b"peek-ready") {
                without_args(args, Request::PeekReady)
            } else if let Some(args) = line.strip_prefix(b"peek-delayed") {
                without_args(args, Request::PeekDelayed)
            } else if let Some(args) = line.strip_prefix(b"peek-buried") {
                without_args(args, Request::PeekBuried)
            } else if let Some(args) = line.strip_prefix(b"pause-tube") {
                return parse_pause_tube(args);
            } else {
                return unknown_command();
            }
        }
        Some(b's') => {
            if let Some(args) = line.strip_prefix(b"stats-job ") {
                parse_job_id(args).map(Request::StatsJob)
            } else if let Some(args) = line.strip_prefix(b"stats-tube ") {
                parse_tube(args).map(Request::StatsTube)
            } else if let Some(args) = line.strip_prefix(b"stats") {
                without_args(args, Request::Stats)
            } else {
                return unknown_command();
            }
        }
        Some(b'l') => {
            if let Some(args) = line.strip_prefix(b"list-tubes-watched") {
                without_args(args, Request::ListTubesWatched)
            } else if let Some(args) = line.strip_prefix(b"list-tubes") {
                without_args(args, Request::ListTubes)
            } else if let Some(args) = line.strip_prefix(b"list-tube-used") {
                without_args(args, Request::ListTubeUsed)
            } else {
                return unknown_command();
            }
        }
        // As in beanstalkd, any suffix is ignored, so `quitx` also quits (edge 16).
        Some(b'q') if line.starts_with(b"quit") => Some(Request::Quit),
        _ => return unknown_command(),
    };
    request.map(ParsedLine::Request).ok_or(BAD_FORMAT)
}

fn unknown_command() -> Result<ParsedLine, LineError> {
    Err(LineError {
        error: ProtocolError::UnknownCommand,
        counter: None,
    })
}

fn without_args(args: &[u8], request: Request) -> Option<Request> {
    args.is_empty().then_some(request)
}

fn parse_tube(args: &[u8]) -> Option<TubeName> {
    TubeName::parse(args).ok()
}

fn parse_job_id(args: &[u8]) -> Option<JobId> {
    let mut lexer = Lexer::new(args);
    let id = lexer.u64()?;
    lexer.expect_end()?;
    Some(JobId(id))
}

fn parse_put(args: &[u8]) -> Result<ParsedLine, LineError> {
    let mut lexer = Lexer::new(args);
    let mut number = || lexer.u32().ok_or(BAD_FORMAT);
    let header = PutHeader {
        priority: Priority(number()?),
        delay: Seconds(number()?),
        ttr: Seconds(number()?),
        body_bytes: number()?,
    };
    Ok(if lexer.expect_end().is_some() {
        ParsedLine::Put(header)
    } else {
        ParsedLine::PutWithTrailingBytes(header)
    })
}

/// Ignores any bytes after the digits, as beanstalkd does (edge 27).
fn parse_reserve_timeout(args: &[u8]) -> Option<Request> {
    let seconds = Lexer::new(args).u32()?;
    (seconds <= limits::RESERVE_TIMEOUT_SECONDS_MAX)
        .then_some(Request::ReserveWithTimeout(Seconds(seconds)))
}

fn parse_release(args: &[u8]) -> Option<Request> {
    let mut lexer = Lexer::new(args);
    let job = JobId(lexer.u64()?);
    let priority = Priority(lexer.u32()?);
    let delay = Seconds(lexer.u32()?);
    lexer.expect_end()?;
    Some(Request::Release {
        job,
        priority,
        delay,
    })
}

fn parse_bury(args: &[u8]) -> Option<Request> {
    let mut lexer = Lexer::new(args);
    let job = JobId(lexer.u64()?);
    let priority = Priority(lexer.u32()?);
    lexer.expect_end()?;
    Some(Request::Bury { job, priority })
}

/// A name that is too long or starts with a hyphen is an error, but still increments the counter,
/// because beanstalkd validates it after counting (protocol 2.5, 3.2).
fn parse_pause_tube(args: &[u8]) -> Result<ParsedLine, LineError> {
    let mut lexer = Lexer::new(args);
    let name = lexer.tube_name();
    if name.is_empty() {
        return Err(BAD_FORMAT);
    }
    let delay = Seconds(lexer.u32().ok_or(BAD_FORMAT)?);
    lexer.expect_end().ok_or(BAD_FORMAT)?;
    match TubeName::parse(name) {
        Ok(tube) => Ok(ParsedLine::Request(Request::PauseTube { tube, delay })),
        Err(_) => Err(LineError {
            error: ProtocolError::BadFormat,
            counter: Some(StatsCounter::PauseTube),
        }),
    }
}
