//! Translates command lines in the syntax of other queue services, where a clap alias cannot
//! express the difference.

use std::ffi::OsString;

use trellis_api::fields::is_job_reference;

/// Translates a command line, including the program name. Call it only after clap has rejected the
/// original, so that no valid line changes its meaning: `queues dead-letters retry` lists the dead
/// letters of a queue named `retry`.
pub fn translate(arguments: &[OsString]) -> Option<Vec<String>> {
    let words: Option<Vec<&str>> = arguments.iter().map(|word| word.to_str()).collect();
    let words = words?;
    let (program, words) = words.split_first()?;
    if let Some(command) = sibling_command(words) {
        let line = [&[*program], &command[..], &words[2..]].concat();
        return Some(line.into_iter().map(str::to_owned).collect());
    }
    // A container in place of beanstalkd's gets only its flags: `trellis -p 11300 -b /data`.
    let starts_with_flag = |flag: &&str| words.first().is_some_and(|word| word.starts_with(flag));
    if ["-l", "-p", "-b", "-z", "-u", "-f", "-F", "-s", "-c", "-n"]
        .iter()
        .any(starts_with_flag)
    {
        let line = [&[*program, "serve"], words].concat();
        return Some(line.into_iter().map(str::to_owned).collect());
    }
    // Insert a missing `queues`: for example, `trellis failed` becomes `trellis queues failed`.
    if words
        .first()
        .is_some_and(|word| QUEUE_COMMANDS.contains(word))
    {
        let line = [&[*program, "queues"], words].concat();
        return Some(line.into_iter().map(str::to_owned).collect());
    }
    let ["queues" | "queue", words @ ..] = words else {
        return None;
    };
    let has_flag = |flag: &str| {
        words
            .iter()
            .any(|argument| argument.split('=').next() == Some(flag))
    };
    let (command, rest, dropped_flag): (&[&str], _, _) = match words {
        ["consumer", "rotate-secret", rest @ ..] => {
            if has_flag("--overlap") {
                (&["webhooks", "rotate-secret"], rest, None)
            } else {
                // In the other syntax, the old secret stops signing immediately.
                (&["webhooks", "rotate-secret", "--overlap=0"], rest, None)
            }
        }
        ["consumer", rest @ ..] if has_flag("--pull") => {
            (&["webhooks", "remove"], rest, Some("--pull"))
        }
        ["consumer", rest @ ..] => (&["webhooks", "set"], rest, None),
        ["ack", rest @ ..] if has_flag("--retry") => (&["queues", "fail"], rest, Some("--retry")),
        ["dead-letters", "retry", rest @ ..] => (&["queues", "retry"], rest, None),
        ["dead-letters", "purge", rest @ ..] => (&["queues", "purge", "--state=dead"], rest, None),
        ["retry", rest @ ..] if has_flag("--failed") => (
            &["queues", "retry", "--state=failed"],
            rest,
            Some("--failed"),
        ),
        ["create" | "set", ..] => (&["queues"], words, None),
        _ => return None,
    };
    let mut line = vec![(*program).to_owned()];
    for word in command.iter().chain(rest) {
        match (line.last_mut(), *word) {
            (Some(flag), "true" | "false") if SWITCHES.contains(&flag.as_str()) => {
                flag.extend(["=", *word]);
            }
            _ if dropped_flag == Some(*word) => {}
            _ => line.push((*word).to_owned()),
        }
    }
    Some(line)
}

/// Returns the replacement for the first two words, if the command exists under another name.
fn sibling_command<'a>(words: &[&'a str]) -> Option<Vec<&'a str>> {
    Some(match *words {
        ["tubes" | "tube", command, ..] if QUEUE_COMMANDS.contains(&command) => {
            vec!["queues", command]
        }
        ["tubes" | "tube", "kick", _, ref rest @ ..] if is_retry(rest) => vec!["queues", "retry"],
        ["queues" | "queue", command, ..] if TUBE_COMMANDS.contains(&command) => {
            vec!["tubes", command]
        }
        ["queues" | "queue" | "tubes", "history", ..] => {
            vec!["queues", "search", "--state=finished"]
        }
        ["queues" | "queue" | "tubes", "top", ..] => vec!["top"],
        _ => return None,
    })
}

/// Whether `tubes kick` with these arguments should be translated to `queues retry`. A number
/// prevents the translation, because `kick` reads it as a count and `retry` as a job ID.
fn is_retry(arguments: &[&str]) -> bool {
    let has_number = arguments.iter().any(|word| word.parse::<u64>().is_ok());
    !has_number
        && arguments
            .iter()
            .any(|word| word.starts_with("--state") || is_job_reference(word))
}

/// The commands that only `trellis queues` has, and that also make sense for tubes.
const QUEUE_COMMANDS: [&str; 12] = [
    "causes",
    "dead-letters",
    "dismiss",
    "failed",
    "keys",
    "move",
    "names",
    "resend",
    "retry",
    "search",
    "show",
    "workers",
];
/// The commands that only `trellis tubes` has, and that also make sense for queues.
const TUBE_COMMANDS: [&str; 5] = ["convert", "jobs", "kick", "peek", "put"];

/// Flags whose value is optional, so that clap takes it only after `=`.
const SWITCHES: [&str; 3] = ["--closed", "--per-key-ordered", "--per-key-fair"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_spellings_become_native_commands() {
        let translated = |line: &str| {
            let words: Vec<OsString> = format!("trellis {line}")
                .split(' ')
                .map(Into::into)
                .collect();
            translate(&words).map(|words| words[1..].join(" "))
        };
        for (typed, native) in [
            ("queues consumer q --url U", "webhooks set q --url U"),
            ("failed q", "queues failed q"),
            ("queues retry q --failed", "queues retry --state=failed q"),
            ("tubes failed q", "queues failed q"),
            ("tubes kick q msg_7", "queues retry q msg_7"),
            ("queues peek q", "tubes peek q"),
            ("queues consumer q --pull", "webhooks remove q"),
            (
                "queues consumer rotate-secret q",
                "webhooks rotate-secret --overlap=0 q",
            ),
            (
                "queues consumer rotate-secret q --overlap=1h",
                "webhooks rotate-secret q --overlap=1h",
            ),
            ("queues ack q 1.1 --retry", "queues fail q 1.1"),
            ("queues dead-letters retry q", "queues retry q"),
            ("queues dead-letters purge q", "queues purge --state=dead q"),
            ("queues set q --closed false", "queues set q --closed=false"),
        ] {
            assert_eq!(translated(typed).as_deref(), Some(native));
        }
        assert_eq!(translated("queues ack q"), None);
        assert_eq!(translated("tubes kick q 5 --state failed"), None);
    }
}
