//! Encodes beanstalkd requests.

use bytes::BytesMut;
use trellis_types::TubeName;

use crate::beanstalk::{Request, decimal::put_decimal};

/// Appends the command line of `request` and, for a put, its body and the final CRLF.
pub fn encode_request(request: &Request, out: &mut BytesMut) {
    match request {
        Request::Put {
            priority,
            delay,
            ttr,
            body,
        } => {
            let length = body.len() as u64;
            out.reserve(body.len() + 64);
            let numbers = [priority.0.into(), delay.0.into(), ttr.0.into(), length];
            put_numeric_command(out, b"put", &numbers);
            out.extend_from_slice(body);
            out.extend_from_slice(b"\r\n");
        }
        Request::Use(tube) => put_tube_command(out, b"use ", tube),
        Request::Watch(tube) => put_tube_command(out, b"watch ", tube),
        Request::Ignore(tube) => put_tube_command(out, b"ignore ", tube),
        Request::Reserve => out.extend_from_slice(b"reserve\r\n"),
        Request::ReserveWithTimeout(seconds) => {
            put_numeric_command(out, b"reserve-with-timeout", &[seconds.0.into()]);
        }
        Request::ReserveJob(job) => put_numeric_command(out, b"reserve-job", &[job.0]),
        Request::Delete(job) => put_numeric_command(out, b"delete", &[job.0]),
        Request::Release {
            job,
            priority,
            delay,
        } => {
            put_numeric_command(out, b"release", &[job.0, priority.0.into(), delay.0.into()]);
        }
        Request::Bury { job, priority } => {
            put_numeric_command(out, b"bury", &[job.0, priority.0.into()])
        }
        Request::Touch(job) => put_numeric_command(out, b"touch", &[job.0]),
        Request::Kick { bound } => put_numeric_command(out, b"kick", &[(*bound).into()]),
        Request::KickJob(job) => put_numeric_command(out, b"kick-job", &[job.0]),
        Request::Peek(job) => put_numeric_command(out, b"peek", &[job.0]),
        Request::PeekReady => out.extend_from_slice(b"peek-ready\r\n"),
        Request::PeekDelayed => out.extend_from_slice(b"peek-delayed\r\n"),
        Request::PeekBuried => out.extend_from_slice(b"peek-buried\r\n"),
        Request::StatsJob(job) => put_numeric_command(out, b"stats-job", &[job.0]),
        Request::StatsTube(tube) => put_tube_command(out, b"stats-tube ", tube),
        Request::Stats => out.extend_from_slice(b"stats\r\n"),
        Request::ListTubes => out.extend_from_slice(b"list-tubes\r\n"),
        Request::ListTubesWatched => out.extend_from_slice(b"list-tubes-watched\r\n"),
        Request::ListTubeUsed => out.extend_from_slice(b"list-tube-used\r\n"),
        Request::PauseTube { tube, delay } => {
            out.extend_from_slice(b"pause-tube ");
            out.extend_from_slice(tube.as_str().as_bytes());
            put_numeric_command(out, b"", &[delay.0.into()]);
        }
        Request::Quit => out.extend_from_slice(b"quit\r\n"),
    }
}

fn put_tube_command(out: &mut BytesMut, command: &[u8], tube: &TubeName) {
    out.extend_from_slice(command);
    out.extend_from_slice(tube.as_str().as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn put_numeric_command(out: &mut BytesMut, command: &[u8], numbers: &[u64]) {
    out.extend_from_slice(command);
    for number in numbers {
        out.extend_from_slice(b" ");
        put_decimal(out, *number);
    }
    out.extend_from_slice(b"\r\n");
}
