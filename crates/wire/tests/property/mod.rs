//! What must hold for any bytes in any pieces; shared with the fuzz targets.

use trellis_wire::beanstalk::{
    DecodeStep, Decoder,
    client::{ReplyDecoder, ReplyError},
};

/// Every step that `bytes` lead to when they arrive in `pieces` (sizes, repeated for ever).
///
/// Checks on the way that each step takes something, that no byte is lost or made up, and that
/// nothing is kept beyond one line or one body.
#[allow(dead_code, reason = "each user needs only one of the two")]
pub(crate) fn decode_requests(
    bytes: &[u8],
    chunk_sizes: &[usize],
    body_bytes_max: u32,
) -> Vec<DecodeStep> {
    let mut decoder = Decoder::new(body_bytes_max);
    let mut steps = Vec::new();
    let mut rest = bytes;
    let mut sizes = chunk_sizes.iter().copied().filter(|size| *size > 0).cycle();
    while !rest.is_empty() {
        let size = sizes.next().unwrap_or(rest.len()).min(rest.len());
        let (chunk, tail) = rest.split_at(size);
        rest = tail;
        decoder.feed(chunk);
        loop {
            let before = decoder.buffered();
            let step = decoder.step();
            let consumed = before
                .checked_sub(decoder.buffered())
                .expect("a step must not grow the buffer");
            if step == DecodeStep::NeedMore {
                break;
            }
            // A line that began in an earlier piece may end with its LF alone.
            assert!(consumed > 0, "{step:?} consumed no input");
            steps.push(step);
        }
        let buffered_max = 224.max(body_bytes_max as usize + 2);
        assert!(
            decoder.buffered() < buffered_max,
            "{} bytes kept",
            decoder.buffered()
        );
        if let Some(pending) = decoder.pending_body_bytes() {
            let announced = decoder
                .announced_body_bytes()
                .expect("a pending body has a length");
            assert!(
                announced <= body_bytes_max,
                "an oversized body is being buffered"
            );
            assert_eq!(pending + decoder.buffered(), announced as usize + 2);
        }
    }
    steps
}

/// Every reply that `bytes` hold when they arrive in `pieces`, up to the first that is none.
#[allow(dead_code, reason = "each user needs only one of the two")]
pub(crate) fn decode_replies(
    bytes: &[u8],
    chunk_sizes: &[usize],
) -> Vec<Result<trellis_wire::beanstalk::Reply, ReplyError>> {
    let mut decoder = ReplyDecoder::new();
    let mut replies = Vec::new();
    let mut rest = bytes;
    let mut sizes = chunk_sizes.iter().copied().filter(|size| *size > 0).cycle();
    while !rest.is_empty() {
        let size = sizes.next().unwrap_or(rest.len()).min(rest.len());
        let (chunk, tail) = rest.split_at(size);
        rest = tail;
        decoder.feed(chunk);
        while let Some(reply) = decoder.step() {
            let is_error = reply.is_err();
            replies.push(reply);
            if is_error {
                return replies;
            }
        }
    }
    replies
}
