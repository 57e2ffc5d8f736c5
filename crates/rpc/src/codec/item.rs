//! Encodes and decodes the items of a batch. An item is one command and the ID of the connection
//! that sent it.
//!
//! This is the hot path, so the encoder is written by hand: the generated one would need a copy of
//! every tube name first. Decoding uses the generated code, so the round-trip test checks the
//! encoder against `queue.proto`.

use bytes::{BufMut, Bytes, BytesMut};
use prost::{
    Message,
    encoding::{WireType, decode_varint, encode_key, encode_varint, encoded_len_varint, key_len},
};
use trellis_queue::{BatchItem, Command, UndeliveredJobs};
use trellis_types::{ConnectionId, JobId, Priority, Seconds};

use super::{managed, resumable, tube_name, worker};
use crate::pb;

/// Encodes one item, without the tag and length that precede it in a batch.
pub fn encode_item(item: &BatchItem) -> Bytes {
    let mut buffer = BytesMut::with_capacity(encoded_len(item));
    encode_into(item, &mut buffer);
    buffer.freeze()
}

pub(super) fn encoded_len(item: &BatchItem) -> usize {
    let mut length = LengthCounter(0);
    length.uint(1, item.connection.0);
    if let Some(field) = field_number(&item.command) {
        let command_bytes = command_len(&item.command);
        length.0 += key_len(field) + encoded_len_varint(command_bytes as u64) + command_bytes;
    }
    write_wrappers(&item.command, &mut length);
    length.0
}

pub(super) fn encode_into(item: &BatchItem, buffer: &mut BytesMut) {
    buffer.uint(1, item.connection.0);
    if let Some(field) = field_number(&item.command) {
        encode_key(field, WireType::LengthDelimited, buffer);
        encode_varint(command_len(&item.command) as u64, buffer);
        write_fields(&item.command, buffer);
    }
    write_wrappers(&item.command, buffer);
}

/// Writes the fields of an item that stand for [`Command::Claim`] and [`Command::Numbered`].
fn write_wrappers(command: &Command, out: &mut impl FieldWriter) {
    match command {
        Command::Claim(_) => out.uint(25, 1),
        Command::Numbered(numbered) => {
            write_wrappers(&numbered.command, out);
            out.bytes(
                27,
                &resumable::encode_write_number(numbered).encode_to_vec(),
            );
        }
        _ => {}
    }
}

fn command_len(command: &Command) -> usize {
    let mut length = LengthCounter(0);
    write_fields(command, &mut length);
    length.0
}

/// Returns the number of the protobuf field that carries `command`, or `None` for
/// [`Command::Undecodable`], which has none.
fn field_number(command: &Command) -> Option<u32> {
    Some(match command {
        Command::Put { .. } => 2,
        Command::Reserve { .. } => 3,
        Command::ReserveJob { .. } => 4,
        Command::Delete { .. } => 5,
        Command::Release { .. } => 6,
        Command::Bury { .. } => 7,
        Command::Touch { .. } => 8,
        Command::Kick { .. } => 9,
        Command::KickJob { .. } => 10,
        Command::PauseTube { .. } => 11,
        Command::CancelReserve => 12,
        Command::CloseSession { .. } => 13,
        Command::TubeRef { .. } => 14,
        Command::KickChunk { .. } => 15,
        Command::SetQueue(_) => 16,
        Command::DropQueue(_) => 17,
        Command::Send(_) => 18,
        Command::Pull(_) => 19,
        Command::Settle(_) => 20,
        Command::Bulk(_) => 21,
        Command::ReplaceDocument(_) => 22,
        Command::Identify(_) => 23,
        Command::KeepPause(_) => 24,
        Command::Resume(_) => 26,
        Command::Claim(command) => return field_number(command),
        Command::Numbered(numbered) => return field_number(&numbered.command),
        Command::Undecodable => return None,
    })
}

/// Writes the protobuf fields of a command to `out`. It serves both to measure their length and to
/// write their bytes.
fn write_fields(command: &Command, out: &mut impl FieldWriter) {
    match command {
        Command::Put {
            tube,
            priority,
            delay,
            ttr,
            body,
        } => {
            out.bytes(1, tube.as_str().as_bytes());
            out.uint(2, priority.0.into());
            out.uint(3, delay.0.into());
            out.uint(4, ttr.0.into());
            out.bytes(5, body);
        }
        Command::Reserve { tubes, timeout } => {
            for tube in tubes {
                out.bytes(1, tube.as_str().as_bytes());
            }
            if let Some(timeout) = timeout {
                out.uint_present(2, timeout.0.into());
            }
        }
        Command::ReserveJob { job }
        | Command::Delete { job }
        | Command::Touch { job }
        | Command::KickJob { job } => out.uint(1, job.0),
        Command::Release {
            job,
            priority,
            delay,
        } => {
            out.uint(1, job.0);
            out.uint(2, priority.0.into());
            out.uint(3, delay.0.into());
        }
        Command::Bury { job, priority } => {
            out.uint(1, job.0);
            out.uint(2, priority.0.into());
        }
        Command::Kick { tube, bound } => {
            out.bytes(1, tube.as_str().as_bytes());
            out.uint(2, (*bound).into());
        }
        Command::KickChunk {
            tube,
            bound,
            delayed,
        } => {
            out.bytes(1, tube.as_str().as_bytes());
            out.uint(2, (*bound).into());
            out.uint(3, (*delayed).into());
        }
        Command::PauseTube {
            tube,
            delay,
            lasting,
        } => {
            out.bytes(1, tube.as_str().as_bytes());
            out.uint(2, delay.0.into());
            out.uint(3, (*lasting).into());
        }
        Command::TubeRef { tube, set } => {
            out.bytes(1, tube.as_str().as_bytes());
            out.uint(2, (*set).into());
        }
        Command::CloseSession {
            undelivered:
                UndeliveredJobs {
                    from_sequence,
                    jobs,
                },
            lost,
            keep_ms,
            unconfirmed,
        } => {
            if let Some(from_sequence) = from_sequence {
                out.uint_present(1, *from_sequence);
            }
            for job in jobs {
                out.uint_present(2, job.0);
            }
            out.uint(3, (*lost).into());
            out.uint(4, *keep_ms);
            out.message(&pb::CloseSession {
                unconfirmed: unconfirmed.map(Into::into),
                ..pb::CloseSession::default()
            });
        }
        Command::Claim(command) => write_fields(command, out),
        Command::Numbered(numbered) => write_fields(&numbered.command, out),
        Command::KeepPause(tube) => out.bytes(1, tube.as_str().as_bytes()),
        // The remaining commands use the generated encoders. Their bodies are reference-counted, so
        // the conversion does not copy them.
        Command::SetQueue(set) => out.message(&pb::SetQueue::from(&**set)),
        Command::DropQueue(drop) => out.message(&pb::DropQueue::from(&**drop)),
        Command::Send(send) => out.message(&pb::SendCommand::from(&**send)),
        Command::Pull(pull) => out.message(&pb::PullCommand::from(&**pull)),
        Command::Settle(settle) => out.message(&pb::SettleCommand::from(&**settle)),
        Command::Bulk(bulk) => out.message(&pb::BulkCommand::from(&**bulk)),
        Command::ReplaceDocument(replace) => out.message(&pb::ReplaceDocument::from(&**replace)),
        Command::Identify(worker) => out.message(&worker::encode(worker)),
        Command::Resume(resume) => out.message(&resumable::encode_resume(resume)),
        Command::CancelReserve | Command::Undecodable => {}
    }
}

/// A destination for protobuf fields. As in any proto3 encoder, `uint` and `bytes` omit default
/// values.
trait FieldWriter {
    /// Writes an integer even if it is 0, as optional and repeated fields require.
    fn uint_present(&mut self, field_number: u32, value: u64);
    fn bytes(&mut self, field_number: u32, value: &[u8]);

    /// Writes all fields of `message`, without a tag or length of its own.
    fn message(&mut self, message: &impl Message);

    fn uint(&mut self, field_number: u32, value: u64) {
        if value != 0 {
            self.uint_present(field_number, value);
        }
    }
}

/// Counts the bytes that the fields would take.
struct LengthCounter(usize);

impl FieldWriter for LengthCounter {
    fn uint_present(&mut self, field_number: u32, value: u64) {
        self.0 += key_len(field_number) + encoded_len_varint(value);
    }

    fn bytes(&mut self, field_number: u32, value: &[u8]) {
        if !value.is_empty() {
            self.0 += key_len(field_number) + encoded_len_varint(value.len() as u64) + value.len();
        }
    }

    fn message(&mut self, message: &impl Message) {
        self.0 += message.encoded_len();
    }
}

impl FieldWriter for BytesMut {
    fn uint_present(&mut self, field_number: u32, value: u64) {
        encode_key(field_number, WireType::Varint, self);
        encode_varint(value, self);
    }

    fn bytes(&mut self, field_number: u32, value: &[u8]) {
        if !value.is_empty() {
            encode_key(field_number, WireType::LengthDelimited, self);
            encode_varint(value.len() as u64, self);
            self.put_slice(value);
        }
    }

    fn message(&mut self, message: &impl Message) {
        message.encode_raw(self);
    }
}

/// Decodes an item. This cannot fail: an invalid or unknown command becomes
/// [`Command::Undecodable`].
pub(super) fn decode(raw: Bytes) -> BatchItem {
    let connection = leading_connection(&raw);
    match pb::BatchItem::decode(raw) {
        Ok(item) => BatchItem {
            connection: ConnectionId(item.connection),
            command: item
                .command
                .and_then(decode_command)
                .map(|command| {
                    if item.is_claim {
                        Command::Claim(Box::new(command))
                    } else {
                        command
                    }
                })
                .and_then(|command| match item.write_number {
                    Some(write) => resumable::decode_numbered(write, command),
                    None => Some(command),
                })
                .unwrap_or(Command::Undecodable),
        },
        Err(_) => BatchItem {
            connection,
            command: Command::Undecodable,
        },
    }
}

/// Reads the connection ID, which is the first field, so that a client gets a reply even if the
/// rest of its item is invalid.
fn leading_connection(raw: &[u8]) -> ConnectionId {
    match raw {
        [0x08, rest @ ..] => ConnectionId(decode_varint(&mut &*rest).unwrap_or(0)),
        _ => ConnectionId(0),
    }
}

fn decode_command(command: pb::batch_item::Command) -> Option<Command> {
    use pb::batch_item::Command as Proto;
    Some(match command {
        Proto::Put(put) => Command::Put {
            tube: tube_name::decode(&put.tube)?,
            priority: Priority(put.priority),
            delay: Seconds(put.delay),
            ttr: Seconds(put.ttr),
            body: put.body,
        },
        Proto::Reserve(reserve) => {
            let tubes: Option<Vec<_>> = reserve
                .tubes
                .iter()
                .map(|tube| tube_name::decode(tube))
                .collect();
            Command::Reserve {
                tubes: tubes.filter(|tubes| !tubes.is_empty())?,
                timeout: reserve.timeout.map(Seconds),
            }
        }
        Proto::ReserveJob(reserve) => Command::ReserveJob {
            job: JobId(reserve.job),
        },
        Proto::Delete(delete) => Command::Delete {
            job: JobId(delete.job),
        },
        Proto::Release(release) => Command::Release {
            job: JobId(release.job),
            priority: Priority(release.priority),
            delay: Seconds(release.delay),
        },
        Proto::Bury(bury) => Command::Bury {
            job: JobId(bury.job),
            priority: Priority(bury.priority),
        },
        Proto::Touch(touch) => Command::Touch {
            job: JobId(touch.job),
        },
        Proto::Kick(kick) => Command::Kick {
            tube: tube_name::decode(&kick.tube)?,
            bound: kick.bound,
        },
        Proto::KickChunk(kick) => Command::KickChunk {
            tube: tube_name::decode(&kick.tube)?,
            bound: kick.bound,
            delayed: kick.delayed,
        },
        Proto::KickJob(kick) => Command::KickJob {
            job: JobId(kick.job),
        },
        Proto::PauseTube(pause) => Command::PauseTube {
            tube: tube_name::decode(&pause.tube)?,
            delay: Seconds(pause.delay),
            lasting: pause.lasting,
        },
        Proto::CancelReserve(_) => Command::CancelReserve,
        Proto::CloseSession(close) => Command::CloseSession {
            undelivered: UndeliveredJobs {
                from_sequence: close.undelivered_from_sequence,
                jobs: close.undelivered_jobs.into_iter().map(JobId).collect(),
            },
            lost: close.lost,
            keep_ms: close.keep_ms,
            unconfirmed: close.unconfirmed.map(Into::into),
        },
        Proto::KeepPause(keep) => Command::KeepPause(tube_name::decode(&keep.tube)?),
        Proto::Identify(worker) => Command::Identify(worker::decode(worker)?),
        Proto::Resume(resume) => Command::Resume(Box::new(resumable::decode_resume(resume)?)),
        Proto::SetQueue(set) => Command::SetQueue(Box::new(managed::decode_set_queue(set)?)),
        Proto::DropQueue(drop) => Command::DropQueue(Box::new(managed::decode_drop_queue(drop)?)),
        Proto::Send(send) => Command::Send(Box::new(managed::decode_send(send)?)),
        Proto::Pull(pull) => Command::Pull(Box::new(managed::decode_pull(pull)?)),
        Proto::Settle(settle) => Command::Settle(Box::new(managed::decode_settle(settle)?)),
        Proto::Bulk(bulk) => Command::Bulk(Box::new(managed::decode_bulk_command(bulk)?)),
        Proto::ReplaceDocument(replace) => {
            Command::ReplaceDocument(Box::new(managed::decode_replace_document(replace)?))
        }
        Proto::TubeRef(reference) => Command::TubeRef {
            tube: tube_name::decode(&reference.tube)?,
            set: reference.set,
        },
    })
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use trellis_queue::{NumberedCommand, Protocol, ResumeCommand, WorkerInfo};
    use trellis_types::{ResumeRequest, SessionKey, Timestamp, TubeName, WriteNumber};

    use super::*;

    fn any_tube() -> impl Strategy<Value = TubeName> {
        "[a-zA-Z0-9+/;.$_()][a-zA-Z0-9+/;.$_()-]{0,199}".prop_map(|text| {
            TubeName::parse(text.as_bytes()).expect("the pattern generates valid names")
        })
    }

    fn any_command() -> impl Strategy<Value = Command> {
        let job = any::<u64>().prop_map(JobId);
        let priority = any::<u32>().prop_map(Priority);
        let seconds = || any::<u32>().prop_map(Seconds);
        prop_oneof![
            (
                any_tube(),
                priority.clone(),
                seconds(),
                seconds(),
                vec(any::<u8>(), 0..64)
            )
                .prop_map(|(tube, priority, delay, ttr, body)| Command::Put {
                    tube,
                    priority,
                    delay,
                    ttr,
                    body: body.into()
                }),
            (vec(any_tube(), 1..4), proptest::option::of(seconds()))
                .prop_map(|(tubes, timeout)| Command::Reserve { tubes, timeout }),
            job.clone().prop_map(|job| Command::ReserveJob { job }),
            job.clone().prop_map(|job| Command::Delete { job }),
            (job.clone(), priority.clone(), seconds()).prop_map(|(job, priority, delay)| {
                Command::Release {
                    job,
                    priority,
                    delay,
                }
            }),
            (job.clone(), priority).prop_map(|(job, priority)| Command::Bury { job, priority }),
            job.clone().prop_map(|job| Command::Touch { job }),
            (any_tube(), any::<u32>()).prop_map(|(tube, bound)| Command::Kick { tube, bound }),
            (any_tube(), any::<u32>(), any::<bool>()).prop_map(|(tube, bound, delayed)| {
                Command::KickChunk {
                    tube,
                    bound,
                    delayed,
                }
            }),
            job.clone().prop_map(|job| Command::KickJob { job }),
            (any_tube(), seconds(), any::<bool>()).prop_map(|(tube, delay, lasting)| {
                Command::PauseTube {
                    tube,
                    delay,
                    lasting,
                }
            }),
            Just(Command::CancelReserve),
            any_tube().prop_map(Command::KeepPause),
            job.clone()
                .prop_map(|job| Command::Claim(Box::new(Command::Touch { job }))),
            (proptest::option::of(any::<u64>()), vec(job, 0..4)).prop_map(
                |(from_sequence, jobs)| {
                    Command::CloseSession {
                        lost: jobs.len() == 1,
                        keep_ms: from_sequence.unwrap_or_default(),
                        unconfirmed: jobs.first().map(|job| trellis_queue::UnconfirmedJobs {
                            from_sequence: job.0 % 2,
                            keep_ms: from_sequence.unwrap_or_default(),
                        }),
                        undelivered: UndeliveredJobs {
                            from_sequence,
                            jobs,
                        },
                    }
                }
            ),
            (any_tube(), any::<bool>()).prop_map(|(tube, set)| Command::TubeRef { tube, set }),
            Just(Command::Undecodable),
        ]
    }

    proptest! {
        #[test]
        fn every_item_round_trips(connection: u64, command in any_command()) {
            let item = BatchItem { connection: ConnectionId(connection), command };
            let raw = encode_item(&item);
            prop_assert_eq!(raw.len(), encoded_len(&item));
            prop_assert_eq!(decode(raw), item);
        }

        #[test]
        fn the_commands_of_resumable_sessions_round_trip(
            command in any_command(),
            [high, low, number, first_unanswered, time]: [u64; 5],
            has_jobs: bool,
        ) {
            prop_assume!(command != Command::Undecodable);
            let (key, time) = (SessionKey([high, low]), Timestamp(time));
            let write = WriteNumber { number, first_unanswered, time };
            let request = ResumeRequest { generation: number, first_unanswered, time, has_jobs, has_hung_up: !has_jobs };
            let worker = WorkerInfo::from_address(Protocol::Beanstalk, "::1".to_owned());
            for command in [
                Command::Numbered(Box::new(NumberedCommand { key, write, command })),
                Command::Resume(Box::new(ResumeCommand { key, request, worker })),
            ] {
                let item = BatchItem { connection: ConnectionId(1), command };
                let raw = encode_item(&item);
                prop_assert_eq!(raw.len(), encoded_len(&item));
                prop_assert_eq!(decode(raw), item);
            }
        }

        #[test]
        fn decoding_random_bytes_does_not_panic(raw in vec(any::<u8>(), 0..200)) {
            decode(raw.into());
        }
    }

    #[test]
    fn an_invalid_tube_name_is_undecodable() {
        let put = pb::Put {
            tube: Bytes::from_static(b"a b"),
            ..Default::default()
        };
        let raw = pb::BatchItem {
            connection: 9,
            command: Some(pb::batch_item::Command::Put(put)),
            ..Default::default()
        };
        let item = decode(raw.encode_to_vec().into());
        assert_eq!(
            item,
            BatchItem {
                connection: ConnectionId(9),
                command: Command::Undecodable
            }
        );
    }

    #[test]
    fn a_reserve_without_tubes_is_undecodable() {
        let reserve = pb::batch_item::Command::Reserve(pb::Reserve::default());
        let raw = pb::BatchItem {
            connection: 9,
            command: Some(reserve),
            ..Default::default()
        };
        assert_eq!(
            decode(raw.encode_to_vec().into()).command,
            Command::Undecodable
        );
    }
}
