//! Writes binlog files in format version 7.

use bytes::{BufMut, BytesMut};
use trellis_types::TubeName;

use super::{Header, State};

/// Appends the format version, with which a file must start.
pub fn encode_version(out: &mut BytesMut) {
    out.put_i32_le(7);
}

/// Appends a full record. The body length is taken from `body`, and `header.body_bytes` is ignored.
pub fn encode_job(header: &Header, tube: &TubeName, body: &[u8], out: &mut BytesMut) {
    let name = tube.as_str().as_bytes();
    out.reserve(4 + name.len() + 80 + body.len() + 2);
    // The casts are safe: a name has at most 200 bytes, and the job size limit is far below 4 GiB.
    out.put_u32_le(name.len() as u32);
    out.put_slice(name);
    encode_header(header, body.len() as u32, out);
    out.put_slice(body);
    out.put_slice(b"\r\n");
}

/// Appends a short record, which gives a job of an earlier record the state in `header`.
pub fn encode_update(header: &Header, out: &mut BytesMut) {
    // An empty tube name marks a record as short.
    out.put_u32_le(0);
    encode_header(header, header.body_bytes, out);
}

fn encode_header(header: &Header, body_bytes: u32, out: &mut BytesMut) {
    out.put_u64_le(header.job.0);
    out.put_u32_le(header.priority.0);
    out.put_u32_le(0);
    out.put_u64_le(header.delay_ns);
    out.put_u64_le(header.ttr_ns);
    out.put_u32_le(body_bytes + 2);
    out.put_u32_le(0);
    out.put_u64_le(header.created_ns);
    out.put_u64_le(header.deadline_ns);
    out.put_u32_le(header.reserves);
    out.put_u32_le(header.timeouts);
    out.put_u32_le(header.releases);
    out.put_u32_le(header.buries);
    out.put_u32_le(header.kicks);
    out.put_u32_le(match header.state {
        State::Deleted => 0,
        State::Ready => 1,
        State::Buried => 3,
        State::Delayed => 4,
    });
}
