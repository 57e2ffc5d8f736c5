//! The control socket of a [`FaultyFs`]. Each command is one line of text, and each response is one line of JSON.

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
    "on OPERATION EFFECT [path=PATTERN] [after=N] [times=N] [chance=PERMILLE] [seed=N]: a rule; answers its number",
    "   OPERATION: read, write, sync, create, open, any; PATTERN from the mount point, * is any run of characters",
    "   EFFECT: fail EIO|ENOSPC|EROFS|EDQUOT, delay MS, hang SECONDS, slow FACTOR (of its own time)",
    "   EFFECT of sync: lie (yes, and nothing is durable); of write: lose, misdirect (a page further on), short (half)",
    "off N|all: ends a rule, or all; what hangs by it goes on",
    "cut [keep=nothing|prefix|pages] [names=nothing|prefix] [seed=N]: the power goes and comes back; answers what is lost",
    "   keep: of unsynced bytes nothing survives, the first written (torn at any byte), or any of the pages",
    "   names: of unsynced changes of names nothing survives, or those that were done first",
    "names strict|journal: names are durable when their folder is synced, or (as at first) with any later sync",
    "room BYTES|all: the disk holds so many bytes, or as many as the one beneath; df shows it",
    "flip PATH OFFSET BIT: turns over one bit of a file",
    "sync: everything is durable now",
    "counters: what happened, what is not durable, how often each rule struck, files by size",
    "end: unmounts and ends; help: this",
];

/// Starts a thread that accepts control connections until the process exits. The command `end` calls `on_end`.
pub fn serve(
    listener: UnixListener,
    fs: Arc<FaultyFs>,
    on_end: impl Fn() + Send + Sync + 'static,
) -> std::io::Result<()> {
    let on_end = Arc::new(on_end);
    thread::Builder::new()
        .name("disk-orders".to_owned())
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
                    _ => return Err(format!("{word:?}; see help")),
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
                other => return Err(format!("{other:?}; allowed are strict and journal")),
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
        other => Err(format!("{other:?} is no order; help lists them")),
    }
}

fn parse_number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("{text:?} is no number"))
}
