//! Fuzzes the Adf codec with arbitrary frames. It must not panic, and an independent client must be able to parse its
//! responses.

#![no_main]

#[path = "../../tests/property/adf.rs"]
mod adf;
#[path = "../../tests/property/any_frame.rs"]
mod any_frame;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|frame: &[u8]| any_frame::check(frame));
