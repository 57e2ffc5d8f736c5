//! A beanstalkd's log, seeded: what is written is read again, however it is cut into pieces; what is damaged is named and
//! never read as something else; and no bytes make the decoder panic.

use bytes::{Bytes, BytesMut};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_types::{JobId, Priority, TubeName};
use trellis_wire::binlog::{
    Decoder, End, Fault, Header, Record, State, encode_job, encode_version,
};

const SECOND: u64 = 1_000_000_000;

type Job = (Header, TubeName, Bytes);

fn some_jobs(random: &mut StdRng) -> Vec<Job> {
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

/// A file as beanstalkd 1.12 has it while it runs: longer than what is in it.
fn file_of(jobs: &[Job], zeros: usize) -> Vec<u8> {
    let mut file = BytesMut::new();
    encode_version(&mut file);
    for (header, tube, body) in jobs {
        encode_job(header, tube, body, &mut file);
    }
    file.resize(file.len() + zeros, 0);
    file.to_vec()
}

fn read(file: &[u8], piece: usize) -> (Vec<Record>, End) {
    let mut decoder = Decoder::new();
    let mut records = Vec::new();
    for piece in file.chunks(piece) {
        decoder.feed(piece);
        while let Some(record) = decoder.step() {
            records.push(record);
        }
    }
    (records, decoder.finish())
}

fn is_of(record: &Record, (header, tube, body): &Job) -> bool {
    record.header == *header && record.content == Some((tube.clone(), body.clone()))
}

/// Runs `story` with many seeds, and says which one failed.
fn seeded(story: impl Fn(&mut StdRng) + std::panic::RefUnwindSafe) {
    let asked = std::env::var("TRELLIS_SEED").ok();
    let asked = asked.and_then(|text| text.parse().ok());
    let (first, rounds) = asked.map_or((1, 400), |seed: u64| (seed, 1));
    for seed in first..first + rounds {
        let told = std::panic::catch_unwind(|| story(&mut StdRng::seed_from_u64(seed)));
        assert!(told.is_ok(), "replay: TRELLIS_SEED={seed}");
    }
}

#[test]
fn what_was_written_is_read_however_it_comes() {
    seeded(|random| {
        let jobs = some_jobs(random);
        let file = file_of(&jobs, random.random_range(0..500));
        let whole = read(&file, file.len());
        assert_eq!(read(&file, random.random_range(1..200)), whole);
        let (records, end) = whole;
        assert_eq!(end, End::Whole);
        assert_eq!(records.len(), jobs.len());
        for (record, job) in records.iter().zip(&jobs) {
            assert!(is_of(record, job));
            let body_at = record.body_at as usize;
            assert_eq!(&file[body_at..body_at + job.2.len()], &job.2);
        }
    });
}

/// Killed between two writes, or cut off from power: the rest of the file is as it was made, zeros.
#[test]
fn a_newest_record_that_was_never_finished_is_no_damage() {
    seeded(|random| {
        let jobs = some_jobs(random);
        let whole = file_of(&jobs, 0);
        let before = file_of(&jobs[..jobs.len() - 1], 0).len();
        // The last byte of a record is never a zero.
        let written = random.random_range(before..whole.len());
        let mut file = whole[..written].to_vec();
        file.resize(whole.len() + 200, 0);
        let (records, end) = read(&file, 1_000);
        assert_eq!(
            records.len(),
            jobs.len() - 1,
            "the one that wasn't is left out"
        );
        let was_begun = whole[before..written].iter().any(|byte| *byte != 0);
        match end {
            End::Whole => assert!(!was_begun),
            End::Unfinished { at, job } => {
                assert_eq!(at, before as u64);
                assert!(job.is_none_or(|job| job.0 == jobs.len() as u64));
            }
            End::Damaged { .. } => panic!("{end:?}"),
        }
    });
}

#[test]
fn a_file_that_was_cut_off_is_damaged_and_says_in_which_job() {
    seeded(|random| {
        let jobs = some_jobs(random);
        let whole = file_of(&jobs, 0);
        let before = file_of(&jobs[..jobs.len() - 1], 0).len();
        let cut = random.random_range(before + 1..whole.len());
        let (records, end) = read(&whole[..cut], 1_000);
        assert_eq!(records.len(), jobs.len() - 1);
        let End::Damaged { at, job, fault } = end else {
            panic!("{end:?}");
        };
        assert_eq!((at, fault), (before as u64, Fault::Cut));
        assert!(job.is_none_or(|job| job.0 == jobs.len() as u64));
    });
}

/// There are no checksums, so a changed body or count can't be seen; but nothing that was changed moves other jobs.
#[test]
fn a_flipped_bit_spoils_one_job_or_is_named() {
    seeded(|random| {
        let jobs = some_jobs(random);
        let mut file = file_of(&jobs, 100);
        let at = random.random_range(4..file.len() - 100);
        file[at] ^= 1 << random.random_range(0..8);
        let (records, end) = read(&file, 1_000);
        let others = records
            .iter()
            .zip(&jobs)
            .filter(|(record, job)| !is_of(record, job));
        assert!(others.count() <= 1);
        if records.len() < jobs.len() {
            assert_ne!(end, End::Whole);
        }
    });
}

#[test]
fn any_bytes_are_digested() {
    seeded(|random| {
        let jobs = some_jobs(random);
        let mut file = file_of(&jobs, 50);
        for _ in 0..random.random_range(1..20) {
            let at = random.random_range(4..file.len());
            file[at] = [0, 1, 4, 255, random.random()][random.random_range(0..5)];
        }
        file[0] = [5, 7][random.random_range(0..2)];
        let piece = random.random_range(1..100);
        assert_eq!(read(&file, piece), read(&file, file.len()));
    });
}

/// One job as a machine writes it whose numbers are laid out by `numbers`: (place, length, value).
fn foreign(name: &[u8], header: usize, numbers: &[(usize, usize, u64)]) -> Vec<u8> {
    let mut record = name.to_vec();
    let start = record.len();
    record.resize(start + header, 0);
    for (at, length, value) in numbers {
        let at = start + at;
        record[at..at + length].copy_from_slice(&value.to_le_bytes()[..*length]);
    }
    record.extend_from_slice(b"hello\r\n");
    record
}

#[test]
fn version_5_has_other_units_and_a_longer_name_length() {
    let name = b"\x04\0\0\0\0\0\0\0mail";
    let numbers = [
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
    file.extend(foreign(name, 77, &numbers));
    file.resize(1_000, 0);
    let (records, end) = read(&file, 10);
    assert_eq!(end, End::Whole);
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
    assert!(is_of(&records[0], &(header, tube, "hello".into())));
    assert_eq!(records.len(), 1);
}

#[test]
fn files_of_other_machines_are_named_as_such() {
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
        file.extend(foreign(b"\x04\0\0\0mail", header, &packed(ttr)));
        file.resize(1_000, 0);
        let End::Damaged { fault, .. } = read(&file, 1_000).1 else {
            panic!("version {version} was read");
        };
        assert_eq!(fault, Fault::ThirtyTwoBits, "version {version}");
    }
    let of = |file: &[u8]| match read(file, 1_000) {
        (_, End::Damaged { fault, .. }) => fault,
        other => panic!("{other:?}"),
    };
    assert_eq!(of(b"\0\0\0\x07\0\0\0\x01a"), Fault::BigEndian);
    assert_eq!(of(b"\x08\0\0\0"), Fault::Version(8));
}
