//! Recognizes the shell commands that delete, replace or move data.

/// A command matches if it has all words of a pattern, in this order. Other words may come between
/// them, so `sudo`, `xargs`, `kubectl exec` and flags hide nothing.
const PATTERNS: &[&str] = &[
    "trellis restore",
    "trellis recover",
    "trellis rebuild",
    "trellis import",
    "trellis export",
    "trellis scale",
    "backup --keep",
    "backup --force",
    "queues clear",
    "queues delete",
    "queues dismiss",
    "queues move",
    "queues purge",
    "queues redrive",
    "queues retry",
    "tubes clear",
    "tubes delete",
    "tubes move",
    "tubes purge",
    "tubes relocate",
    "tubes place --force",
    "member remove",
    "member unbind",
    "group remove",
    "group replace",
    "--discard",
    "--give-up",
    "--salvage",
    "curl DELETE",
    "curl -XDELETE",
    "curl move",
    "curl purge",
    "curl redrive",
    "sqs delete-queue",
    "sqs purge-queue",
    "sqs start-message-move-task",
    "kubectl delete",
    "kubectl replace",
    "helm delete",
    "helm uninstall",
    "compose down -v",
    "compose down --volumes",
    "compose restore",
    "volume prune",
    "rm",
    "mv",
    "dd",
    "shred",
    "truncate",
    "find -delete",
    "rsync --delete",
];

/// Returns the pattern of the first command in `script` that deletes, replaces or moves data.
pub(super) fn find_destructive(script: &str) -> Option<&'static str> {
    let lines: Vec<_> = script.lines().map(without_comment).collect();
    let joined = lines.join("\n").replace("\\\n", " ");
    joined.split(['\n', ';', '&', '|']).find_map(|command| {
        let mut patterns = PATTERNS.iter().copied();
        patterns.find(|pattern| matches(command, pattern))
    })
}

fn without_comment(line: &str) -> &str {
    if line.trim_start().starts_with('#') {
        return "";
    }
    // A `#` inside quotes starts no comment.
    let mut starts = line.match_indices(" #").map(|(index, _)| &line[..index]);
    let is_unquoted = |code: &&str| code.matches(['\'', '"']).count().is_multiple_of(2);
    starts.find(is_unquoted).unwrap_or(line)
}

fn matches(command: &str, pattern: &str) -> bool {
    // Quotes are only separators, because `sh -c '…'` runs what they enclose. Of a path or a URL,
    // only the last part counts.
    let mut words = command
        .split(|c: char| c.is_whitespace() || "'\"`()=?".contains(c))
        .filter_map(|word| word.rsplit('/').next());
    pattern
        .split(' ')
        .all(|wanted| words.any(|word| word == wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_found_wherever_the_shell_runs_it() {
        for (script, pattern) in [
            ("trellis status && trellis tubes clear a", "tubes clear"),
            ("trellis status &&\n  sudo /bin/mv a b", "mv"),
            ("cat a | xargs -n 1 trellis queues delete", "queues delete"),
            ("trellis tubes place a \\\n  --force", "tubes place --force"),
            ("sudo -u trellis sh -c 'rm quarantine'", "rm"),
            ("old=$(trellis export a)", "trellis export"),
            ("kubectl exec a -- /trellis recover", "trellis recover"),
            ("kubectl -n jobs delete pvc a", "kubectl delete"),
            ("docker compose -f a down -v", "compose down -v"),
            ("trellis backup save a --keep=7", "backup --keep"),
            ("curl -d {} 'http://a/v1/queues/a/purge?a'", "curl purge"),
            ("echo 'order #1'; rm a # why", "rm"),
        ] {
            assert_eq!(find_destructive(script), Some(pattern), "{script}");
        }
    }

    #[test]
    fn similar_words_and_comments_are_not_commands() {
        for script in [
            "trellis queues list    # then queues delete",
            "# rm a",
            "export A=1; trellis status",
            "trellis status; export A=1",
            "trellis tubes place a --group 1\ntrellis member add --force",
            "docker run --rm a",
            "docker compose down",
            "journalctl | grep 'DELETE /v1/queues/a'",
        ] {
            assert_eq!(find_destructive(script), None, "{script}");
        }
    }
}
