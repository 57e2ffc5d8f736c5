//! Feeds random input to the beanstalkd decoders. They must not panic or depend on how the input is
//! split, and the request decoder's buffer must stay bounded.
//!
//! The targets in `fuzz/` check the same properties, but this test needs no special tools.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::support::chunked::{decode_replies, decode_requests};

/// Pieces of the protocol from which the input is built, because purely random bytes would rarely
/// form a command.
const FRAGMENTS: &[&[u8]] = &[
    b"put ",
    b"put 0 0 1 ",
    b"put 1 2 3 7\r\n",
    b"put 0 0 1 99999\r\n",
    b"put 0 0 0 4294967295\r\n",
    b"use ",
    b"watch ",
    b"pause-tube",
    b"reserve",
    b"reserve-with-timeout ",
    b"kick ",
    b"kick-job ",
    b"release ",
    b"stats",
    b"-tube ",
    b"-job ",
    b"list-tubes",
    b"peek",
    b"-ready",
    b"quit",
    b"0",
    b"1",
    b"18446744073709551616",
    b"4294967295",
    b"-",
    b"+",
    b" ",
    b"  ",
    b"\r",
    b"\n",
    b"\r\n",
    b"\r\n",
    b"\r\n",
    b"\r\r\n",
    b"\0",
    b"\xff\xfe",
    b"\t",
    b"INSERTED ",
    b"RESERVED 1 ",
    b"OK ",
    b"FOUND ",
    b"USING ",
];

fn random_input(random: &mut StdRng) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..random.random_range(0..60) {
        match random.random_range(0..10) {
            0 => bytes.push(random.random()),
            1 => {
                let byte = *FRAGMENTS[random.random_range(0..FRAGMENTS.len())]
                    .first()
                    .unwrap_or(&0);
                bytes.resize(bytes.len() + random.random_range(0..500), byte);
            }
            _ => bytes.extend_from_slice(FRAGMENTS[random.random_range(0..FRAGMENTS.len())]),
        }
    }
    bytes
}

#[test]
fn random_input_decodes_the_same_whole_and_in_chunks() {
    let seed = std::env::var("TRELLIS_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let (first, rounds) = seed.map_or((1, 3_000), |seed: u64| (seed, 1));
    for seed in first..first + rounds {
        let replay = format!(
            "seed {seed}; replay: TRELLIS_SEED={seed} sh tests/scripts/cargo.sh test -p trellis-wire --test codecs random_input::"
        );
        let mut random = StdRng::seed_from_u64(seed);
        let bytes = random_input(&mut random);
        let chunk_sizes: Vec<usize> = (0..8).map(|_| random.random_range(1..64)).collect();
        let body_bytes_max = [0, 10, 1_000, 65_535][random.random_range(0..4)];
        let outcome = std::panic::catch_unwind(|| {
            assert_eq!(
                decode_requests(&bytes, &chunk_sizes, body_bytes_max),
                decode_requests(&bytes, &[], body_bytes_max),
                "the result depends on how the input is split"
            );
            assert_eq!(
                decode_replies(&bytes, &chunk_sizes),
                decode_replies(&bytes, &[])
            );
        });
        assert!(
            outcome.is_ok(),
            "{replay}; bytes \"{}\"",
            bytes.escape_ascii()
        );
    }
}
