//! Fuzzes the beanstalkd request decoder. It must not panic, its buffer must stay bounded, and its
//! output must not depend on how the input is split.

#![no_main]

#[path = "../../tests/codecs/support/chunked.rs"]
mod chunked;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (Vec<u8>, Vec<u8>, u16)| {
    let (bytes, chunk_sizes, body_bytes_max) = input;
    let chunk_sizes: Vec<usize> = chunk_sizes.into_iter().map(usize::from).collect();
    let split = chunked::decode_requests(&bytes, &chunk_sizes, body_bytes_max.into());
    let whole = chunked::decode_requests(&bytes, &[], body_bytes_max.into());
    assert_eq!(split, whole);
});
