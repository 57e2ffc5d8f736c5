//! Fuzzes the beanstalkd reply decoder. It must not panic, and its output must not depend on how
//! the input is split.

#![no_main]

#[path = "../../tests/codecs/support/chunked.rs"]
mod chunked;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (Vec<u8>, Vec<u8>)| {
    let (bytes, chunk_sizes) = input;
    let chunk_sizes: Vec<usize> = chunk_sizes.into_iter().map(usize::from).collect();
    assert_eq!(
        chunked::decode_replies(&bytes, &chunk_sizes),
        chunked::decode_replies(&bytes, &[])
    );
});
