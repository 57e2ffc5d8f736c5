//! Randomized tests of the binlog codec: records round-trip however the file is split, structural
//! corruption is reported, and no input causes a panic.

use bytes::{Bytes, BytesMut};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_types::{JobId, Priority, TubeName};
use trellis_wire::binlog::{
    BinlogError, Decoder, FileEnd, Header, Record, State, encode_job, encode_version,
};

const SECOND: u64 = 1_000_000_000;

type Job = (Header, TubeName, Bytes);

fn random_jobs(random: &mut StdRng) -> Vec<Job> {
    let jobs = 1..=random.random_range(1..12);
    jobs.map(|job| {
        let body: Vec<u8> = (0..random.random_range(0..300))
            .map(|_| random.random())
            .collect();
        let tube = ["default", "a", "mails/new;(1)"][random.random_range(0..3)];
        let header = Header {
            job: JobId(job),
            priority: Priority(random.random()),
            delay_ns: u64::from(random.random::<u16>()) * SECOND,
            ttr_ns: random.random_range(1..100) * SECOND,
            body_bytes: body.len() as u32,
            created_ns: random.random_range(1..u64::MAX / 2),
            deadline_ns: random.random(),
            reserves: random.random(),
            timeouts: random.random(),
            releases: random.random(),
            buries: random.random(),
            kicks: random.random(),
            state: [State::Ready, State::Buried, State::Delayed][random.random_range(0..3)],
        };
        let tube = TubeName::parse(tube.as_bytes()).expect("a name");
        (header, tube, Bytes::from(body))
    })
    .collect()
}

/// Encodes a file that ends in `zeros` bytes of padding, like the preallocated files of a running
/// beanstalkd 1.12.
fn encode_file(jobs: &[Job], zeros: usize) -> Vec<u8> {
    let mut file = BytesMut::new();
    encode_version(&mut file);
    for (header, tube, body) in jobs {
        encode_job(header, tube, body, &mut file);
    }
    file.resize(file.len() + zeros, 0);
    file.to_vec()
}

fn decode_file(file: &[u8], chunk: usize) -> (Vec<Record>, FileEnd) {
    let mut decoder = Decoder::new();
    let mut records = Vec::new();
    for chunk in file.chunks(chunk) {
        decoder.feed(chunk);
        while let Some(record) = decoder.step() {
            records.push(record);
        }
    }
    (records, decoder.finish())
}

fn matches_job(record: &Record, (header, tube, body): &Job) -> bool {
    record.header == *header && record.content == Some((tube.clone(), body.clone()))
}

/// Runs `test` with 400 seeds, or only with `TRELLIS_SEED` if that is set, and reports the seed
/// that fails.
fn for_each_seed(test: impl Fn(&mut StdRng) + std::panic::RefUnwindSafe) {
    let requested_seed = std::env::var("TRELLIS_SEED").ok();
    let requested_seed = requested_seed.and_then(|text| text.parse().ok());
    let (first, rounds) = requested_seed.map_or((1, 400), |seed: u64| (seed, 1));
    for seed in first..first + rounds {
        let result = std::panic::catch_unwind(|| test(&mut StdRng::seed_from_u64(seed)));
        assert!(result.is_ok(), "replay: TRELLIS_SEED={seed}");
    }
}

#[test]
fn records_round_trip_at_any_chunk_size() {
    for_each_seed(|random| {
        let jobs = random_jobs(random);
        let file = encode_file(&jobs, random.random_range(0..500));
        let whole = decode_file(&file, file.len());
        assert_eq!(decode_file(&file, random.random_range(1..200)), whole);
        let (records, end) = whole;
        assert_eq!(end, FileEnd::Complete);
        assert_eq!(records.len(), jobs.len());
        for (record, job) in records.iter().zip(&jobs) {
            assert!(matches_job(record, job));
            let body_offset = record.body_offset as usize;
            assert_eq!(&file[body_offset..body_offset + job.2.len()], &job.2);
        }
    });
}

/// After a kill or power failure in the middle of a record, the rest of the preallocated file is
/// still zeros.
#[test]
fn a_torn_last_record_is_not_corruption() {
    for_each_seed(|random| {
        let jobs = random_jobs(random);
        let whole = encode_file(&jobs, 0);
        let last_record_start = encode_file(&jobs[..jobs.len() - 1], 0).len();
        // A record ends in an LF, so any shorter prefix lacks a nonzero byte.
        let written = random.random_range(last_record_start..whole.len());
        let mut file = whole[..written].to_vec();
        file.resize(whole.len() + 200, 0);
        let (records, end) = decode_file(&file, 1_000);
        assert_eq!(
            records.len(),
            jobs.len() - 1,
            "the torn record is not returned"
        );
        let has_partial_record = whole[last_record_start..written]
            .iter()
            .any(|byte| *byte != 0);
        match end {
            FileEnd::Complete => assert!(!has_partial_record),
            FileEnd::TornRecord { offset, job } => {
                assert_eq!(offset, last_record_start as u64);
                assert!(job.is_none_or(|job| job.0 == jobs.len() as u64));
            }
            FileEnd::Corrupt { .. } => panic!("{end:?}"),
        }
    });
}

#[test]
fn a_truncated_file_is_reported_as_corrupt_at_its_last_record() {
    for_each_seed(|random| {
        let jobs = random_jobs(random);
        let whole = encode_file(&jobs, 0);
        let last_record_start = encode_file(&jobs[..jobs.len() - 1], 0).len();
        let cut = random.random_range(last_record_start + 1..whole.len());
        let (records, end) = decode_file(&whole[..cut], 1_000);
        assert_eq!(records.len(), jobs.len() - 1);
        let FileEnd::Corrupt { offset, job, error } = end else {
            panic!("{end:?}");
        };
        assert_eq!(
            (offset, error),
            (last_record_start as u64, BinlogError::Truncated)
        );
        assert!(job.is_none_or(|job| job.0 == jobs.len() as u64));
    });
}

/// The format has no checksums, so a changed body or counter cannot be detected. It must not affect
/// other jobs, though.
#[test]
fn a_flipped_bit_changes_at_most_one_job_or_is_reported() {
    for_each_seed(|random| {
        let jobs = random_jobs(random);
        let mut file = encode_file(&jobs, 100);
        let offset = random.random_range(4..file.len() - 100);
        file[offset] ^= 1 << random.random_range(0..8);
        let (records, end) = decode_file(&file, 1_000);
        let changed = records
            .iter()
            .zip(&jobs)
            .filter(|(record, job)| !matches_job(record, job));
        assert!(changed.count() <= 1);
        if records.len() < jobs.len() {
            assert_ne!(end, FileEnd::Complete);
        }
    });
}

#[test]
fn a_corrupt_file_decodes_the_same_at_any_chunk_size() {
    for_each_seed(|random| {
        let jobs = random_jobs(random);
        let mut file = encode_file(&jobs, 50);
        for _ in 0..random.random_range(1..20) {
            let offset = random.random_range(4..file.len());
            file[offset] = [0, 1, 4, 255, random.random()][random.random_range(0..5)];
        }
        file[0] = [5, 7][random.random_range(0..2)];
        let chunk_size = random.random_range(1..100);
        assert_eq!(
            decode_file(&file, chunk_size),
            decode_file(&file, file.len())
        );
    });
}

/// Builds a record with a custom header layout and the body `hello`. `name` includes its length
/// prefix, and each of `fields` is (offset, width, value).
fn raw_record(name: &[u8], header: usize, fields: &[(usize, usize, u64)]) -> Vec<u8> {
    let mut record = name.to_vec();
    let start = record.len();
    record.resize(start + header, 0);
    for (offset, length, value) in fields {
        let offset = start + offset;
        record[offset..offset + length].copy_from_slice(&value.to_le_bytes()[..*length]);
    }
    record.extend_from_slice(b"hello\r\n");
    record
}

#[test]
fn version_5_has_other_units_and_a_longer_name_length() {
    let name = b"\x04\0\0\0\0\0\0\0mail";
    let fields = [
        (0, 8, 17),
        (8, 4, 3),
        (16, 8, 9_000_000),
        (24, 8, 60_000_000),
        (32, 4, 7),
        (40, 8, 1_000),
        (48, 8, 2_000),
        (56, 4, 1),
        (60, 4, 2),
        (64, 4, 3),
        (68, 4, 4),
        (72, 4, 5),
        (76, 1, 4),
    ];
    let mut file = 5i32.to_le_bytes().to_vec();
    file.extend(raw_record(name, 77, &fields));
    file.resize(1_000, 0);
    let (records, end) = decode_file(&file, 10);
    assert_eq!(end, FileEnd::Complete);
    let header = Header {
        job: JobId(17),
        priority: Priority(3),
        delay_ns: 9 * SECOND,
        ttr_ns: 60 * SECOND,
        body_bytes: 5,
        created_ns: 1_000_000,
        deadline_ns: 2_000_000,
        reserves: 1,
        timeouts: 2,
        releases: 3,
        buries: 4,
        kicks: 5,
        state: State::Delayed,
    };
    let tube = TubeName::parse(b"mail").expect("a name");
    assert!(matches_job(&records[0], &(header, tube, "hello".into())));
    assert_eq!(records.len(), 1);
}

#[test]
fn unsupported_platforms_and_versions_are_identified() {
    let packed = |ttr| {
        [
            (0, 8, 1),
            (20, 8, ttr),
            (28, 4, 7),
            (32, 8, 1_700_000_000_123_456),
            (68, 1, 1),
        ]
    };
    for (version, header, ttr) in [(7i32, 72, SECOND), (5, 69, 1_000_000)] {
        let mut file = version.to_le_bytes().to_vec();
        file.extend(raw_record(b"\x04\0\0\0mail", header, &packed(ttr)));
        file.resize(1_000, 0);
        let FileEnd::Corrupt { error, .. } = decode_file(&file, 1_000).1 else {
            panic!("version {version} was not reported as corrupt");
        };
        assert_eq!(error, BinlogError::ThirtyTwoBits, "version {version}");
    }
    let error_for = |file: &[u8]| match decode_file(file, 1_000) {
        (_, FileEnd::Corrupt { error, .. }) => error,
        other => panic!("{other:?}"),
    };
    assert_eq!(error_for(b"\0\0\0\x07\0\0\0\x01a"), BinlogError::BigEndian);
    assert_eq!(error_for(b"\x08\0\0\0"), BinlogError::UnsupportedVersion(8));
}
