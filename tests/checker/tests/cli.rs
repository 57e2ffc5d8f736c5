//! Tests the exit codes and output of the `trellis-check` binary.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

const HEADER: &str = r#"{"record":"header","version":1,"instrument":"hand","seed":1,"commit":"","profile":"","bounds":{"early_ms":50,"late_ms":500,"lease_ms":2000},"demands":{"acknowledged":1,"faults":0,"finals":0},"local_reads":false}
{"record":"opened","t":1,"connection":1,"client":0,"node":"n0"}
"#;

const PUT: &str = r#"{"record":"invoked","t":10,"op":1,"connection":1,"call":{"do":"put","tube":"t","priority":0,"delay":0,"ttr":10,"body":{"key":"a","bytes":2,"crc":7}}}
{"record":"replied","t":20,"op":1,"reply":{"say":"inserted","job":1}}
"#;

const FINAL_WITHOUT_JOB: &str = r#"{"record":"final","t":30,"ended":40,"node":"n0","applied":1,"digest":null,"digest_at":null,"up_to":9,"jobs":[],"tubes":[],"total_jobs":1}
"#;

fn write_file(name: &str, text: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::write(&path, text).expect("a file");
    path
}

fn run(args: &[&Path]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_trellis-check"));
    command.args(args).output().expect("it runs")
}

fn exit_code(output: &Output) -> Option<i32> {
    output.status.code()
}

#[test]
fn the_exit_code_distinguishes_passed_failed_and_inconclusive() {
    let passing = write_file("sound.jsonl", &format!("{HEADER}{PUT}"));
    let failing = write_file("broken.jsonl", &format!("{HEADER}{PUT}{FINAL_WITHOUT_JOB}"));
    let idle = write_file("idle.jsonl", HEADER);
    let malformed = write_file("noise.jsonl", "hello\n");
    assert_eq!(exit_code(&run(&[&passing])), Some(0));
    assert_eq!(exit_code(&run(&[&failing])), Some(1));
    assert_eq!(exit_code(&run(&[&idle])), Some(2));
    assert_eq!(exit_code(&run(&[&malformed])), Some(2));
    assert_eq!(exit_code(&run(&[&malformed, &failing, &passing])), Some(1));
    assert_eq!(exit_code(&run(&[])), Some(64));
    assert_eq!(exit_code(&run(&[Path::new("--what")])), Some(64));
}

#[test]
fn violations_are_reported_as_text_and_as_json() {
    let failing = write_file(
        "failing.jsonl",
        &format!("{HEADER}{PUT}{FINAL_WITHOUT_JOB}"),
    );
    let output = String::from_utf8(run(&[&failing]).stdout).expect("text");
    assert!(
        output.contains("VIOLATION I1: an acknowledged put is never lost"),
        "{output}"
    );
    assert!(
        output.contains("put 0 0 10 2 [a] in t → INSERTED 1"),
        "{output}"
    );
    let output = run(&[Path::new("--json"), &failing]).stdout;
    let output: serde_json::Value = serde_json::from_slice(&output).expect("one object");
    assert_eq!(output["passed"], false);
    assert_eq!(output["sound"], false);
    assert_eq!(output["verdict"]["findings"][0]["invariant"], "I1");
    let malformed = write_file("malformed.jsonl", &format!("{HEADER}hello\n"));
    let stderr = String::from_utf8(run(&[&malformed]).stderr).expect("text");
    assert!(
        stderr.contains("line 3 is not a history record"),
        "{stderr}"
    );
}
