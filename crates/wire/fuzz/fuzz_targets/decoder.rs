//! Fuzzes the beanstalkd request decoder. It must not panic, its buffer must stay bounded, and its output must not
//! depend on how the input is split.

#![no_main]

#[path = "../../tests/property/mod.rs"]
mod property;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (Vec<u8>, Vec<u8>, u16)| {
    let (bytes, pieces, body_bytes_max) = input;
    let pieces: Vec<usize> = pieces.into_iter().map(usize::from).collect();
    let cut = property::decode_requests(&bytes, &pieces, body_bytes_max.into());
    let whole = property::decode_requests(&bytes, &[], body_bytes_max.into());
    assert_eq!(cut, whole);
});
