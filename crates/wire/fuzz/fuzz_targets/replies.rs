//! Fuzzes the beanstalkd reply decoder. It must not panic, and its output must not depend on how the input is split.

#![no_main]

#[path = "../../tests/property/mod.rs"]
mod property;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (Vec<u8>, Vec<u8>)| {
    let (bytes, pieces) = input;
    let pieces: Vec<usize> = pieces.into_iter().map(usize::from).collect();
    assert_eq!(
        property::decode_replies(&bytes, &pieces),
        property::decode_replies(&bytes, &[])
    );
});
