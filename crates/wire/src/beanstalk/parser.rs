use trellis_types::{JobId, Priority, Seconds, TubeName, limits};

use super::{ProtocolError, Request, StatsCounter, lexer::Lexer};

/// What one command line says by itself.
pub(crate) enum ParsedLine {
    /// A whole request.
    Request(Request),
    /// A put whose body follows.
    Put(PutHeader),
    /// A put whose four numbers are sound and are followed by something else. Which refusal it gets
    /// depends on the announced length: the size check comes first (edge 41).
    PutWithTrailingBytes(PutHeader),
}

/// The four numbers of a put line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PutHeader {
    pub(crate) priority: Priority,
    pub(crate) delay: Seconds,
    pub(crate) ttr: Seconds,
    pub(crate) body_bytes: u32,
}

/// A line that is no request, and the counter that it raises all the same.
pub(crate) struct LineError {
    pub(crate) error: ProtocolError,
    pub(crate) counter: Option<StatsCounter>,
}

const BAD_FORMAT: LineError = LineError {
    error: ProtocolError::BadFormat,
    counter: None,
};

/// Reads one line, without its CRLF and at most 222 bytes long.
///
/// The order of checks is that of protocol 3.2. Words match by prefix, the longest first, and those
/// with arguments include one space (protocol 2.1); hence `reserve-job` alone is a `reserve` with
/// trailing bytes, but `put` alone is unknown.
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

fn parse_other_command(line: &[u8]) -> Result<ParsedLine, LineError> {
    // The first byte decides among few words; within one letter longer words stand first.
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
        // Whatever follows: `quitx` quits as well (edge 16).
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

/// What follows the digits is ignored, as beanstalkd does (edge 27).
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

/// Counted before the name is checked for a leading hyphen and its length (protocol 2.5, 3.2).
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
