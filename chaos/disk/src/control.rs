//! The control socket of a [`FaultyFs`]. Each command is one line of text, and each response is one
//! line of JSON.

use std::{
    io::{BufRead, BufReader, Write},
    os::unix::net::{UnixListener, UnixStream},
    str::FromStr,
    sync::{Arc, atomic::Ordering},
    thread,
};

use fuser::Errno;
use serde_json::{Value, json};

use crate::{
    disk::{EntrySyncMode, KeepData, KeepEntries},
    fault::Rule,
    faulty_fs::FaultyFs,
};

/// The syntax of the commands, as returned by `help`.
pub const HELP: [&str; 14] = [
    "on OPERATION EFFECT [path=PATTERN] [after=N] [times=N] [chance=PERMILLE] [seed=N]: add a rule and return its number",
    "   OPERATION: read, write, sync, create, open, any; PATTERN is relative to the mount point, and * matches any characters",
    "   EFFECT: fail EIO|ENOSPC|EROFS|EDQUOT, delay MS, hang SECONDS, slow FACTOR (multiplies the duration)",
    "   EFFECT for sync: lie (succeeds without syncing); for write: lose, misdirect (by one page), short (writes half)",
    "off N|all: remove one rule or all rules, and resume the operations that they delay",
    "cut [keep=nothing|prefix|pages] [names=nothing|prefix] [seed=N]: simulate a power cut and return what was lost",
    "   keep: which unsynced data survives: none, the earliest writes (the last may be torn), or random pages",
    "   names: which unsynced changes to directory entries survive: none, or the earliest",
    "names strict|journal: directory entries become durable when their directory is synced, or with any sync (default)",
    "room BYTES|all: set the capacity, or use that of the real disk; df shows it",
    "flip PATH OFFSET BIT: flip one bit of a file",
    "sync: make everything durable",
    "counters: return the I/O counters, the amount of unsynced data, and the hits of each rule",
    "end: unmount and exit; help: return this text",
];

/// Starts a thread that accepts control connections until the process exits. The command `end`
/// calls `on_end`.
pub fn serve(
    listener: UnixListener,
    fs: Arc<FaultyFs>,
    on_end: impl Fn() + Send + Sync + 'static,
) -> std::io::Result<()> {
    let on_end = Arc::new(on_end);
    thread::Builder::new()
        .name("disk-control".to_owned())
        .spawn(move || {
            for stream in listener.incoming().flatten() {
                let (fs, on_end) = (fs.clone(), on_end.clone());
                let serve_client = move || serve_connection(stream, &fs, &*on_end);
                // If the thread cannot be started, the client sees its connection close.
                let _ = thread::Builder::new().spawn(serve_client);
            }
        })?;
    Ok(())
}

fn serve_connection(stream: UnixStream, fs: &FaultyFs, on_end: &dyn Fn()) {
    let Ok(mut out) = stream.try_clone() else {
        return;
    };
    for line in BufReader::new(stream).lines() {
        let Ok(line) = line else { return };
        let is_end = line.trim() == "end";
        let response = match execute(fs, line.trim()) {
            Ok(response) => response,
            Err(error) => json!({ "error": error }),
        };
        if writeln!(out, "{response}").is_err() {
            return;
        }
        if is_end {
            on_end();
        }
    }
}

/// Executes one command and returns its response, or an error message for the client.
pub fn execute(fs: &FaultyFs, line: &str) -> Result<Value, String> {
    let (verb, arguments) = line.split_once(' ').unwrap_or((line, ""));
    let mut words = arguments.split_whitespace();
    let describe_error = |errno: Errno| {
        format!(
            "{line}: {}",
            std::io::Error::from_raw_os_error(errno.code())
        )
    };
    match verb {
        "on" => {
            let rule: Rule = arguments.parse()?;
            Ok(json!({ "rule": fs.rules.lock().add(rule) }))
        }
        "off" => {
            let number = match arguments {
                "all" => None,
                number => Some(parse_number(number)?),
            };
            Ok(json!({ "ended": fs.rules.lock().remove(number) }))
        }
        "cut" => {
            let (mut keep_data, mut entries, mut seed) =
                (KeepData::Nothing, KeepEntries::Nothing, 1);
            for word in words {
                match word.split_once('=') {
                    Some(("keep", "nothing")) => keep_data = KeepData::Nothing,
                    Some(("keep", "prefix")) => keep_data = KeepData::Prefix,
                    Some(("keep", "pages")) => keep_data = KeepData::Pages,
                    Some(("names", "nothing")) => entries = KeepEntries::Nothing,
                    Some(("names", "prefix")) => entries = KeepEntries::Prefix,
                    Some(("seed", number)) => seed = parse_number(number)?,
                    _ => return Err(format!("unknown option {word:?}; see help")),
                }
            }
            let mut disk = fs.disk.lock();
            let lost = disk
                .power_cut(keep_data, entries, seed)
                .map_err(describe_error)?;
            fs.power_cuts.fetch_add(1, Ordering::SeqCst);
            Ok(json!({ "lost": lost }))
        }
        "names" => {
            let rule = match arguments {
                "strict" => EntrySyncMode::Strict,
                "journal" => EntrySyncMode::Journal,
                other => {
                    return Err(format!(
                        "unknown mode {other:?}; expected strict or journal"
                    ));
                }
            };
            fs.disk.lock().set_entry_sync_mode(rule);
            Ok(json!({ "names": arguments }))
        }
        "room" => {
            let capacity = match arguments {
                "all" => None,
                bytes => Some(parse_number(bytes)?),
            };
            let mut disk = fs.disk.lock();
            disk.set_capacity(capacity);
            Ok(json!({ "room": capacity, "used": disk.used() }))
        }
        "flip" => {
            let path = words.next().unwrap_or_default();
            let offset = parse_number(words.next().unwrap_or_default())?;
            let bit = parse_number(words.next().unwrap_or_default())?;
            let mut disk = fs.disk.lock();
            let number = disk.resolve(path).map_err(describe_error)?;
            Ok(json!({ "flipped": disk.flip_bit(number, offset, bit).map_err(describe_error)? }))
        }
        "sync" => {
            fs.disk.lock().sync_all().map_err(describe_error)?;
            Ok(json!({ "synced": true }))
        }
        "counters" => {
            let disk = fs.disk.lock();
            let (bytes, entries) = disk.unsynced();
            Ok(json!({
                "done": fs.counters.stats(),
                "cuts": fs.power_cuts.load(Ordering::SeqCst),
                "unsynced_bytes": bytes,
                "unsynced_names": entries,
                "used": disk.used(),
                "rules": fs.rules.lock().hits(),
            }))
        }
        "end" => Ok(json!({ "ends": true })),
        "help" => Ok(json!({ "help": HELP })),
        other => Err(format!("unknown command {other:?}; see help")),
    }
}

fn parse_number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| format!("{text:?} is not a number"))
}
