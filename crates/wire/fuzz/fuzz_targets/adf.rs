//! Fuzzes the Adf codec with arbitrary frames. It must not panic, and an independent client must be
//! able to parse its responses.

#![no_main]

#[path = "../../tests/codecs/support/adf_client.rs"]
mod adf_client;
#[path = "../../tests/codecs/support/adf_properties.rs"]
mod adf_properties;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|frame: &[u8]| adf_properties::check(frame));
