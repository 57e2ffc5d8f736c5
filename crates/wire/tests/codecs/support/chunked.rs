//! Drivers that feed chunked input to the beanstalkd decoders. The tests and the fuzz targets share
//! them.

use trellis_wire::beanstalk::{
    DecodeStep, Decoder,
    client::{ReplyDecoder, ReplyError},
};

/// Decodes `bytes` as requests and returns all steps. The input is fed in chunks that cycle through
/// `chunk_sizes`, or whole if that list has no nonzero size.
///
/// Asserts that each step consumes input, and that the decoder buffers at most one line or body
/// between chunks.
#[allow(
    dead_code,
    reason = "each fuzz target uses only one of the two functions"
)]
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
            // The results must be the same with and without `start_body`.
            let starts_body = !chunk_sizes.is_empty();
            let expected_body = starts_body.then(|| decoder.start_body()).flatten();
            let step = decoder.step();
            match &step {
                _ if !starts_body => {}
                DecodeStep::Request(trellis_wire::beanstalk::Request::Put { body, .. }) => {
                    assert_eq!(u32::try_from(body.len()).ok(), expected_body);
                }
                // An error can occur even if a body was expected: the body may lack its CRLF.
                DecodeStep::Error { .. } | DecodeStep::Foreign(_) => {}
                _ => assert_eq!(decoder.announced_body_bytes(), expected_body),
            }
            let consumed = before
                .checked_sub(decoder.buffered())
                .expect("a step must not grow the buffer");
            if step == DecodeStep::NeedMore {
                break;
            }
            // One byte is enough: an overlong line that began in an earlier chunk may end with only
            // its LF.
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

/// Decodes `bytes` as replies, up to and including the first error. The input is chunked as in
/// [`decode_requests`].
#[allow(
    dead_code,
    reason = "each fuzz target uses only one of the two functions"
)]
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
