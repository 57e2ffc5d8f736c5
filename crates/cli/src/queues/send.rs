//! The command `trellis queues send`.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Read},
    sync::atomic::{AtomicBool, Ordering},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::value::RawValue;
use trellis_api::{
    Code, Operation as _, Request,
    routes::SendMessages,
    send::{NewMessage, NewMessages, SendStatus, SentMessages},
};
use trellis_limits::text;
use trellis_types::{
    TubeName,
    limits::{
        BODY_BYTES_MAX, MESSAGE_BODY_BYTES_MAX, MESSAGES_PER_COMMAND_MAX, SEND_BATCH_BYTES_MAX,
    },
};

use super::{
    args::{SendArgs, parse_labels},
    input::StdinBlocks,
};
use crate::{
    client::{Client, ClientError, Response, queue_name},
    exit::{Exit, Failure},
    interrupt::interrupt_flag,
    output::{check_printed, message_count, print},
};

/// A message body from the input.
#[derive(Clone, Copy, Debug)]
struct Body<'a> {
    line: usize,
    bytes: &'a [u8],
    /// The body as JSON without surrounding whitespace. It is `None` with `--raw`.
    json: Option<&'a RawValue>,
}

/// Runs `trellis queues send`.
pub(crate) fn send(args: &SendArgs) -> Result<(), Failure> {
    let sender = Sender::new(args)?;
    if args.lines {
        return sender.send_stream(StdinBlocks::stdin());
    }
    let input: Box<dyn Read> = match &args.message {
        Some(message) => Box::new(message.as_bytes()),
        None => Box::new(io::stdin()),
    };
    if args.raw {
        let bytes = read_body(input)?;
        return sender.send_one(Body {
            line: 1,
            bytes: &bytes,
            json: None,
        });
    }
    let hint = |failure: Failure| {
        let reason = format!("{}; use --raw to send arbitrary bytes", failure.message);
        Failure::new(failure.exit, reason)
    };
    let bytes = read_body(text::decoder(input))?;
    let text = text::to_string(bytes, 1)
        .map_err(invalid_input)
        .map_err(hint)?;
    sender.send_one(Body::json(&text, 1).map_err(hint)?)
}

fn read_body(input: impl Read) -> Result<Vec<u8>, Failure> {
    // The node's limit depends on its `body_bytes_max`, so the node checks it.
    text::read_bounded(input, BODY_BYTES_MAX as usize).map_err(|error| {
        if error.kind() == io::ErrorKind::FileTooLarge {
            let reason =
                format!("the body exceeds the limit of {BODY_BYTES_MAX} bytes (too_large)");
            Failure::new(Exit::Failed, reason)
        } else {
            invalid_input(error)
        }
    })
}

fn invalid_input(reason: impl fmt::Display) -> Failure {
    Failure::new(Exit::Usage, format!("standard input: {reason}"))
}

impl<'a> Body<'a> {
    fn json(text: &'a str, line: usize) -> Result<Self, Failure> {
        let json = serde_json::from_str(text).map_err(|error| {
            let hint = if !text.trim_start().starts_with(['{', '[']) {
                "; strings must be quoted: '\"hello\"'"
            } else if error.is_eof() {
                "; --lines needs one complete value per line (jq -c)"
            } else if text.contains('\r') && !text.contains('\n') {
                "; lines must end with LF or CRLF, not CR"
            } else {
                ""
            };
            let reason = format!("the message is not valid JSON ({error}){hint}");
            Failure::new(Exit::Usage, reason)
        })?;
        Ok(Self {
            line,
            // Surrounding whitespace alone must not put a body over the limit.
            bytes: if text.len() > MESSAGE_BODY_BYTES_MAX {
                text.trim()
            } else {
                text
            }
            .as_bytes(),
            json: Some(json),
        })
    }

    /// Checks the limit that every node allows, so that a file is refused before any of it is sent.
    fn check_size(self) -> Result<Self, Failure> {
        let bytes = self.bytes.len();
        if bytes > MESSAGE_BODY_BYTES_MAX {
            let reason = format!(
                "the body has {bytes} bytes; the limit is {MESSAGE_BODY_BYTES_MAX} with --lines (too_large)"
            );
            return Err(Failure::new(Exit::Failed, reason));
        }
        Ok(self)
    }
}

/// Parses and validates the nonempty lines of a block, whose first line has the number `first`.
fn parse_lines(text: &str, first: usize) -> Result<Vec<Body<'_>>, Failure> {
    let lines = (first..)
        .zip(text.lines())
        .filter(|(_, text)| !text.trim().is_empty());
    let bodies = lines.map(|(line, text)| {
        let body = Body::json(text, line).and_then(Body::check_size);
        body.map_err(|failure| failure.context(format!("line {line}")))
    });
    bodies.collect()
}

/// How many bodies from the start of `bodies` fit into one request. It is at least one.
fn batch_len(bodies: &[Body<'_>]) -> usize {
    let mut bytes = 0;
    let fit = bodies
        .iter()
        .take(MESSAGES_PER_COMMAND_MAX)
        .take_while(|body| {
            bytes += body.bytes.len();
            bytes <= SEND_BATCH_BYTES_MAX
        });
    fit.count().max(1)
}

struct Sender<'a> {
    client: Client,
    args: &'a SendArgs,
    queue: TubeName,
    labels: BTreeMap<String, String>,
    /// Whether whitespace around JSON is kept.
    keeps_whitespace: bool,
}

impl<'a> Sender<'a> {
    fn new(args: &'a SendArgs) -> Result<Self, Failure> {
        Ok(Self {
            args,
            labels: parse_labels(&args.labels)?,
            client: args.common.connect()?,
            queue: queue_name(&args.queue)?,
            // With an idempotency key, JSON is sent trimmed as in earlier releases, because a
            // repeated request must be identical whichever release sends it.
            keeps_whitespace: args.raw || args.idempotency_key.is_none(),
        })
    }

    fn send_one(&self, body: Body<'_>) -> Result<(), Failure> {
        let response = self.post(&[body])?;
        self.args.common.print(&response, format_ids)
    }

    fn send_stream(&self, mut input: StdinBlocks) -> Result<(), Failure> {
        let stop = interrupt_flag()?;
        let (mut sent, mut first) = (0, 1);
        while !input.has_ended {
            let unsent = |failure: Failure| match sent {
                0 => failure.context("nothing was sent"),
                _ => failure.context(format!(
                    "sent {}; nothing was sent from line {first} on",
                    message_count(sent as u64)
                )),
            };
            let block = input.next_block().map_err(invalid_input).map_err(unsent)?;
            // Ctrl-C also ends the producer, possibly in the middle of a line.
            if stop.load(Ordering::SeqCst) {
                return Err(unsent(Failure::new(Exit::Temporary, "interrupted")));
            }
            let text = text::to_string(block, first)
                .map_err(invalid_input)
                .map_err(unsent)?;
            let bodies = parse_lines(&text, first).map_err(unsent)?;
            self.send_block(&bodies, sent, &stop)?;
            sent += bodies.len();
            first += text.lines().count();
        }
        let all = message_count(sent as u64);
        if !self.args.common.json {
            print(&format!("sent: {all}\n"));
        }
        check_printed().map_err(|failure| failure.context(format!("sent {all}, the whole input")))
    }

    /// Sends a block in batches. An error states which lines were sent, so that the user can send
    /// the rest.
    fn send_block(
        &self,
        bodies: &[Body<'_>],
        sent_before: usize,
        stop: &AtomicBool,
    ) -> Result<(), Failure> {
        let total = sent_before + bodies.len();
        let mut rest = bodies;
        while let Some(first) = rest.first() {
            let (batch, later) = rest.split_at(batch_len(rest));
            let (first, last) = (first.line, batch[batch.len() - 1].line);
            let sent = total - rest.len();
            let progress = |sent| format!("sent {sent} of {}", message_count(total as u64));
            let unsent = format!("{}; nothing was sent from line {first} on", progress(sent));
            if stop.load(Ordering::SeqCst) {
                return Err(Failure::new(Exit::Temporary, "interrupted").context(unsent));
            }
            check_printed().map_err(|failure| failure.context(&unsent))?;
            let response = self.post(batch).map_err(|error| if error.is_uncertain() {
                error.failure.context(format!("{}; lines {first} to {last} may or may not have been sent, and no later line was", progress(sent)))
            } else {
                error.failure.context(unsent)
            })?;
            if self.args.common.json {
                response.print();
            }
            let results = response.parse()?.messages;
            if let Some(first_refused) = results
                .iter()
                .position(|result| result.status == SendStatus::Refused)
            {
                // A queue that is full by size may still accept a later, smaller message.
                let accepted = batch
                    .iter()
                    .zip(&results)
                    .skip(first_refused)
                    .filter(|(_, result)| result.status != SendStatus::Refused);
                let accepted: Vec<_> = accepted.map(|(body, _)| body.line.to_string()).collect();
                let mut reason = format!(
                    "{}; nothing was sent from line {} on",
                    progress(sent + first_refused + accepted.len()),
                    batch[first_refused].line
                );
                if !accepted.is_empty() {
                    reason += &format!(", except line {}", accepted.join(", "));
                }
                let refused = &results[first_refused];
                let code = refused.code.map(Code::name).unwrap_or_default();
                let cause = match &refused.detail {
                    Some(detail) => format!("{detail} ({code})"),
                    None => code,
                };
                return Err(Failure::new(Exit::Failed, cause).context(reason));
            }
            rest = later;
        }
        Ok(())
    }

    fn request(&self, bodies: &[Body<'_>]) -> Request<SendMessages> {
        let messages = bodies.iter().map(|body| {
            let json = body
                .json
                .filter(|json| !self.keeps_whitespace || json.get().len() == body.bytes.len());
            NewMessage {
                body: json.map(RawValue::to_owned),
                body_base64: json.is_none().then(|| STANDARD.encode(body.bytes)),
                delay_s: self.args.delay,
                priority: self.args.priority,
                key: self.args.key.clone(),
                labels: (!self.labels.is_empty()).then(|| self.labels.clone()),
                dedup: None,
                dedup_id: self.args.dedup_id.clone(),
            }
        });
        let batch = NewMessages {
            messages: Some(messages.collect()),
            ..NewMessages::default()
        };
        SendMessages::request(self.queue.clone(), batch)
    }

    fn post(&self, bodies: &[Body<'_>]) -> Result<Response<SentMessages>, ClientError> {
        let key = self.args.idempotency_key.as_deref();
        self.client.call_with_key(&self.request(bodies), key)
    }
}

fn format_ids(sent: SentMessages) -> String {
    let lines = sent.messages.into_iter().map(|message| {
        let id = message.id.unwrap_or_default();
        match message.status {
            SendStatus::Duplicate => format!("{id} (duplicate)\n"),
            SendStatus::Replaced => {
                format!("{id} (replaces {})\n", message.replaced.unwrap_or_default())
            }
            SendStatus::New | SendStatus::Refused => format!("{id}\n"),
        }
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    /// The server binds an idempotency key to the request's bytes, so a retry after a CLI upgrade
    /// must not change them.
    #[test]
    fn an_idempotent_send_has_the_encoding_of_release_1f0abf3() {
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            args: SendArgs,
        }
        let encode = |flags: &str, text| {
            let line = format!("send q --idempotency-key k {flags}");
            let args = Line::try_parse_from(line.split_whitespace())
                .expect("valid arguments")
                .args;
            let sender = Sender::new(&args).expect("a sender");
            sender
                .request(&[Body::json(text, 1).expect("JSON")])
                .encode()
                .body
        };
        assert_eq!(encode("", "null"), r#"{"messages":[{"body":null}]}"#);
        let flags =
            "--dedup-id d --label z=1 --label a=ö --label z=2 --key k --priority 0 --delay 1m";
        let body = encode(flags, " {\"b\": 1.10,  \"a\": 2}\n");
        let expected = r#"{"messages":[{"body":{"b": 1.10,  "a": 2},"delay_s":60,"priority":0,"key":"k","labels":{"a":"ö","z":"2"},"dedup_id":"d"}]}"#;
        assert_eq!(body, expected);
    }

    #[test]
    fn batches_respect_count_and_size_limits() {
        let small = Body::json("1", 1).expect("JSON");
        let text = format!("\"{}\"", "x".repeat(100_000));
        let large = Body::json(&text, 1).expect("JSON");
        assert_eq!(batch_len(&[small; 250]), 100);
        assert_eq!(batch_len(&[large; 5]), 2);
        assert_eq!(batch_len(&[small]), 1);
    }

    #[test]
    fn misplaced_line_breaks_get_a_hint() {
        for (text, hint) in [("[\n1]", "per line"), ("{}\r{}", "not CR")] {
            let reason = parse_lines(text, 1).expect_err("no JSON").message;
            assert!(reason.contains(hint), "{reason}");
        }
    }

    #[test]
    fn unquoted_text_gets_a_quoting_hint() {
        let reason = parse_lines("1\n\nhello", 1).expect_err("no JSON").message;
        assert!(
            reason.starts_with("line 3: the message is not valid JSON"),
            "{reason}"
        );
        assert!(reason.contains(r#"'"hello"'"#), "{reason}");
    }
}
