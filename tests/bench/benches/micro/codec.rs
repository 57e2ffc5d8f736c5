//! Measures decoding beanstalkd requests, encoding replies, and encoding and decoding batches, per
//! command.

use bytes::{Bytes, BytesMut};
use criterion::Criterion;
use trellis_queue::Command;
use trellis_rpc::codec::{BatchBuilder, decode_batch, encode_batch};
use trellis_types::{JobId, limits};
use trellis_wire::beanstalk::{DecodeStep, Decoder, Reply};

use crate::costs::{
    BATCH_COMMANDS, BODY_BYTES, Cost, INCARNATION, batch, per_command, put, reserve,
};

/// The size of one simulated socket read, and of the write buffer.
const READ_BYTES: usize = 64 << 10;

/// Measures decoding `count` copies of `request`, which arrive in chunks of [`READ_BYTES`].
fn decode(request: &[u8], count: u64) -> Cost {
    let bytes = request.repeat(usize::try_from(count).unwrap_or(0));
    let mut decoder = Decoder::new(limits::BODY_BYTES_DEFAULT);
    let (cost, requests) = Cost::measure(|| {
        let mut requests = 0;
        for chunk in bytes.chunks(READ_BYTES) {
            decoder.feed(chunk);
            loop {
                match decoder.step() {
                    DecodeStep::Request(_) => requests += 1,
                    DecodeStep::NeedMore => break,
                    other => panic!("the decoder rejected the request: {other:?}"),
                }
            }
        }
        requests
    });
    assert_eq!(requests, count);
    cost
}

pub(crate) fn beanstalk_protocol(c: &mut Criterion) {
    let body = "x".repeat(BODY_BYTES);
    let put = format!("put 1024 0 60 {BODY_BYTES}\r\n{body}\r\n");
    per_command(c, "decode put, 256 bytes", |count| {
        decode(put.as_bytes(), count)
    });
    per_command(c, "decode reserve", |count| decode(b"reserve\r\n", count));
    per_command(c, "decode delete", |count| {
        decode(b"delete 1234567\r\n", count)
    });
    for (name, reply) in [
        ("encode INSERTED", Reply::Inserted(JobId(1_234_567))),
        (
            "encode RESERVED, 256 bytes",
            Reply::Reserved {
                job: JobId(1_234_567),
                body: Bytes::from(body.clone().into_bytes()),
            },
        ),
        ("encode DELETED", Reply::Deleted),
    ] {
        per_command(c, name, |count| {
            let mut out = BytesMut::with_capacity(READ_BYTES);
            Cost::measure(|| {
                for _ in 0..count {
                    // Empty the buffer from time to time, as a write to the socket would.
                    if out.len() > READ_BYTES / 2 {
                        out.clear();
                    }
                    reply.encode(&mut out);
                }
            })
            .0
        });
    }
}

pub(crate) fn batch_encoding(c: &mut Criterion) {
    let delete = || Command::Delete {
        job: JobId(1_234_567),
    };
    let kinds: [(&str, &dyn Fn() -> Command); 3] = [
        ("put, 256 bytes", &|| put(0)),
        ("reserve", &reserve),
        ("delete", &delete),
    ];
    for (name, command) in kinds {
        let full_batch = batch(1, &vec![(1, command()); BATCH_COMMANDS]);
        per_command(c, &format!("batch: encode {name}"), |count| {
            Cost::measure(|| {
                let mut builder = BatchBuilder::new();
                for number in 0..count {
                    builder.push(&full_batch.items[number as usize % BATCH_COMMANDS]);
                    if builder.commands() == BATCH_COMMANDS {
                        std::mem::take(&mut builder).finish(INCARNATION, 1);
                    }
                }
            })
            .0
        });
        let frame = encode_batch(&full_batch);
        per_command(c, &format!("batch: decode {name}"), |count| {
            let mut cost = Cost::default();
            for _ in 0..count.div_ceil(BATCH_COMMANDS as u64) {
                let (batch_cost, decoded) = Cost::measure(|| decode_batch(frame.clone()));
                assert!(decoded.is_ok());
                cost.add(batch_cost);
            }
            // Only whole batches can be decoded, so scale the time down to `count` commands.
            let decoded_commands = count.div_ceil(BATCH_COMMANDS as u64) * BATCH_COMMANDS as u64;
            cost.time = cost.time.mul_f64(count as f64 / decoded_commands as f64);
            cost
        });
    }
}
