use bytes::{BufMut, Bytes, BytesMut};
use prost::{
    Message,
    encoding::{WireType, decode_varint, encode_key, encode_varint, encoded_len_varint, key_len},
};
use trellis_queue::{Command, Item, Unseen};
use trellis_types::{ConnectionId, JobId, Priority, Seconds, TubeName};

use super::{managed, worker};
use crate::pb;

/// The bytes of one item, as they stand in a batch.
pub fn encode_item(item: &Item) -> Bytes {
    let mut buffer = BytesMut::with_capacity(encoded_len(item));
    encode_into(item, &mut buffer);
    buffer.freeze()
}

pub(super) fn encoded_len(item: &Item) -> usize {
    let mut length = Length(0);
    length.uint(1, item.connection.0);
    if let Some(number) = number(&item.command) {
        let inner = inner_len(&item.command);
        length.0 += key_len(number) + encoded_len_varint(inner as u64) + inner;
    }
    length.uint(CLAIMS, is_claim(item).into());
    length.0
}

pub(super) fn encode_into(item: &Item, buffer: &mut BytesMut) {
    buffer.uint(1, item.connection.0);
    if let Some(number) = number(&item.command) {
        encode_key(number, WireType::LengthDelimited, buffer);
        encode_varint(inner_len(&item.command) as u64, buffer);
        fields(&item.command, buffer);
    }
    buffer.uint(CLAIMS, is_claim(item).into());
}

/// The number of the field `Item.claims`.
const CLAIMS: u32 = 25;

fn is_claim(item: &Item) -> bool {
    matches!(item.command, Command::Claim(_))
}

fn inner_len(command: &Command) -> usize {
    let mut length = Length(0);
    fields(command, &mut length);
    length.0
}

/// Which field of `Item` carries the command; none for what never was one.
fn number(command: &Command) -> Option<u32> {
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
        Command::EndWait => 12,
        Command::CloseSession { .. } => 13,
        Command::TubeRef { .. } => 14,
        Command::KickPortion { .. } => 15,
        Command::SetQueue(_) => 16,
        Command::DropQueue(_) => 17,
        Command::Send(_) => 18,
        Command::Pull(_) => 19,
        Command::Settle(_) => 20,
        Command::Act(_) => 21,
        Command::ReplaceDocument(_) => 22,
        Command::Identify(_) => 23,
        Command::KeepPause(_) => 24,
        Command::Claim(command) => return number(command),
        Command::Undecodable => return None,
    })
}

/// The fields of a command, named once and used twice: to measure and to write. Written by hand
/// because the generated messages would have every name and body copied first; the tests read the
/// result with the generated ones.
fn fields(command: &Command, out: &mut impl Fields) {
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
                out.present(2, timeout.0.into());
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
        Command::KickPortion {
            tube,
            bound,
            delayed,
        } => {
            out.bytes(1, tube.as_str().as_bytes());
            out.uint(2, (*bound).into());
            out.uint(3, (*delayed).into());
        }
        Command::PauseTube { tube, delay } => {
            out.bytes(1, tube.as_str().as_bytes());
            out.uint(2, delay.0.into());
        }
        Command::TubeRef { tube, set } => {
            out.bytes(1, tube.as_str().as_bytes());
            out.uint(2, (*set).into());
        }
        Command::CloseSession {
            unseen: Unseen { from, jobs },
            lost,
            keep_ms,
        } => {
            if let Some(from) = from {
                out.present(1, *from);
            }
            for job in jobs {
                out.present(2, job.0);
            }
            out.uint(3, (*lost).into());
            out.uint(4, *keep_ms);
        }
        Command::Claim(command) => fields(command, out),
        Command::KeepPause(tube) => out.bytes(1, tube.as_str().as_bytes()),
        // Their bodies are not copied either: the messages share them.
        Command::SetQueue(set) => out.message(&pb::SetQueue::from(&**set)),
        Command::DropQueue(drop) => out.message(&pb::DropQueue::from(&**drop)),
        Command::Send(send) => out.message(&pb::SendMessages::from(&**send)),
        Command::Pull(pull) => out.message(&pb::PullMessages::from(&**pull)),
        Command::Settle(settle) => out.message(&pb::SettleMessages::from(&**settle)),
        Command::Act(act) => out.message(&pb::ActOnMessages::from(&**act)),
        Command::ReplaceDocument(replace) => out.message(&pb::ReplaceDocument::from(&**replace)),
        Command::Identify(worker) => out.message(&worker::encode(worker)),
        Command::EndWait | Command::Undecodable => {}
    }
}

/// Where fields go. Like every proto3 encoder, `uint` and `bytes` leave out what is the default.
trait Fields {
    fn present(&mut self, number: u32, value: u64);
    fn bytes(&mut self, number: u32, value: &[u8]);

    /// All fields of a message.
    fn message(&mut self, message: &impl Message);

    fn uint(&mut self, number: u32, value: u64) {
        if value != 0 {
            self.present(number, value);
        }
    }
}

struct Length(usize);

impl Fields for Length {
    fn present(&mut self, number: u32, value: u64) {
        self.0 += key_len(number) + encoded_len_varint(value);
    }

    fn bytes(&mut self, number: u32, value: &[u8]) {
        if !value.is_empty() {
            self.0 += key_len(number) + encoded_len_varint(value.len() as u64) + value.len();
        }
    }

    fn message(&mut self, message: &impl Message) {
        self.0 += message.encoded_len();
    }
}

impl Fields for BytesMut {
    fn present(&mut self, number: u32, value: u64) {
        encode_key(number, WireType::Varint, self);
        encode_varint(value, self);
    }

    fn bytes(&mut self, number: u32, value: &[u8]) {
        if !value.is_empty() {
            encode_key(number, WireType::LengthDelimited, self);
            encode_varint(value.len() as u64, self);
            self.put_slice(value);
        }
    }

    fn message(&mut self, message: &impl Message) {
        message.encode_raw(self);
    }
}

/// Never fails: what is no command is [`Command::Undecodable`].
pub(super) fn decode(raw: Bytes) -> Item {
    let connection = leading_connection(&raw);
    match pb::Item::decode(raw) {
        Ok(item) => Item {
            connection: ConnectionId(item.connection),
            command: item
                .command
                .and_then(command)
                .map(|command| match item.claims {
                    true => Command::Claim(Box::new(command)),
                    false => command,
                })
                .unwrap_or(Command::Undecodable),
        },
        Err(_) => Item {
            connection,
            command: Command::Undecodable,
        },
    }
}

/// The connection stands first, so that it is known even of an item that is rubbish behind it.
fn leading_connection(raw: &[u8]) -> ConnectionId {
    match raw {
        [0x08, rest @ ..] => ConnectionId(decode_varint(&mut &*rest).unwrap_or(0)),
        _ => ConnectionId(0),
    }
}

fn command(command: pb::item::Command) -> Option<Command> {
    use pb::item::Command as Wire;
    Some(match command {
        Wire::Put(put) => Command::Put {
            tube: name(&put.tube)?,
            priority: Priority(put.priority),
            delay: Seconds(put.delay),
            ttr: Seconds(put.ttr),
            body: put.body,
        },
        Wire::Reserve(reserve) => {
            let tubes: Option<Vec<_>> = reserve.tubes.iter().map(|tube| name(tube)).collect();
            Command::Reserve {
                tubes: tubes.filter(|tubes| !tubes.is_empty())?,
                timeout: reserve.timeout.map(Seconds),
            }
        }
        Wire::ReserveJob(reserve) => Command::ReserveJob {
            job: JobId(reserve.job),
        },
        Wire::Delete(delete) => Command::Delete {
            job: JobId(delete.job),
        },
        Wire::Release(release) => Command::Release {
            job: JobId(release.job),
            priority: Priority(release.priority),
            delay: Seconds(release.delay),
        },
        Wire::Bury(bury) => Command::Bury {
            job: JobId(bury.job),
            priority: Priority(bury.priority),
        },
        Wire::Touch(touch) => Command::Touch {
            job: JobId(touch.job),
        },
        Wire::Kick(kick) => Command::Kick {
            tube: name(&kick.tube)?,
            bound: kick.bound,
        },
        Wire::KickPortion(kick) => Command::KickPortion {
            tube: name(&kick.tube)?,
            bound: kick.bound,
            delayed: kick.delayed,
        },
        Wire::KickJob(kick) => Command::KickJob {
            job: JobId(kick.job),
        },
        Wire::PauseTube(pause) => Command::PauseTube {
            tube: name(&pause.tube)?,
            delay: Seconds(pause.delay),
        },
        Wire::EndWait(_) => Command::EndWait,
        Wire::CloseSession(close) => Command::CloseSession {
            unseen: Unseen {
                from: close.unseen_from,
                jobs: close.unseen.into_iter().map(JobId).collect(),
            },
            lost: close.lost,
            keep_ms: close.keep_ms,
        },
        Wire::KeepPause(keep) => Command::KeepPause(name(&keep.tube)?),
        Wire::Identify(worker) => Command::Identify(worker::decode(worker)?),
        Wire::SetQueue(set) => Command::SetQueue(Box::new(managed::set_queue(set)?)),
        Wire::DropQueue(drop) => Command::DropQueue(Box::new(managed::drop_queue(drop)?)),
        Wire::Send(send) => Command::Send(Box::new(managed::send(send)?)),
        Wire::Pull(pull) => Command::Pull(Box::new(managed::pull(pull)?)),
        Wire::Settle(settle) => Command::Settle(Box::new(managed::settle(settle)?)),
        Wire::Act(act) => Command::Act(Box::new(managed::act(act)?)),
        Wire::ReplaceDocument(replace) => {
            Command::ReplaceDocument(Box::new(managed::replace_document(replace)?))
        }
        Wire::TubeRef(reference) => Command::TubeRef {
            tube: name(&reference.tube)?,
            set: reference.set,
        },
    })
}

fn name(raw: &[u8]) -> Option<TubeName> {
    TubeName::parse(raw).ok()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn any_tube() -> impl Strategy<Value = TubeName> {
        "[a-zA-Z0-9+/;.$_()][a-zA-Z0-9+/;.$_()-]{0,199}"
            .prop_map(|text| TubeName::parse(text.as_bytes()).expect("of the alphabet"))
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
                Command::KickPortion {
                    tube,
                    bound,
                    delayed,
                }
            }),
            job.clone().prop_map(|job| Command::KickJob { job }),
            (any_tube(), seconds()).prop_map(|(tube, delay)| Command::PauseTube { tube, delay }),
            Just(Command::EndWait),
            any_tube().prop_map(Command::KeepPause),
            job.clone()
                .prop_map(|job| Command::Claim(Box::new(Command::Touch { job }))),
            (proptest::option::of(any::<u64>()), vec(job, 0..4)).prop_map(|(from, jobs)| {
                Command::CloseSession {
                    lost: jobs.len() == 1,
                    keep_ms: from.unwrap_or_default(),
                    unseen: Unseen { from, jobs },
                }
            }),
            (any_tube(), any::<bool>()).prop_map(|(tube, set)| Command::TubeRef { tube, set }),
            Just(Command::Undecodable),
        ]
    }

    proptest! {
        #[test]
        fn every_item_comes_back_as_it_was(connection: u64, command in any_command()) {
            let item = Item { connection: ConnectionId(connection), command };
            let raw = encode_item(&item);
            prop_assert_eq!(raw.len(), encoded_len(&item));
            prop_assert_eq!(decode(raw), item);
        }

        #[test]
        fn rubbish_is_undecodable_or_a_command_but_never_a_panic(raw in vec(any::<u8>(), 0..200)) {
            decode(raw.into());
        }
    }

    #[test]
    fn a_name_outside_the_alphabet_is_undecodable() {
        let put = pb::Put {
            tube: Bytes::from_static(b"a b"),
            ..Default::default()
        };
        let raw = pb::Item {
            connection: 9,
            command: Some(pb::item::Command::Put(put)),
            claims: false,
        };
        let item = decode(raw.encode_to_vec().into());
        assert_eq!(
            item,
            Item {
                connection: ConnectionId(9),
                command: Command::Undecodable
            }
        );
    }

    #[test]
    fn a_reserve_of_nothing_is_undecodable() {
        let reserve = pb::item::Command::Reserve(pb::Reserve::default());
        let raw = pb::Item {
            connection: 9,
            command: Some(reserve),
            claims: false,
        };
        assert_eq!(
            decode(raw.encode_to_vec().into()).command,
            Command::Undecodable
        );
    }
}
