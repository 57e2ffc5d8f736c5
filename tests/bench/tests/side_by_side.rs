//! Runs the tables of `trellis-bench side-by-side` very briefly against Trellis and beanstalkd, and
//! checks their shape and their counts. Rates and CPU times are not checked, because they depend on
//! the machine.

use std::fs::File;
use std::process::{Command, Output};

use trellis_testkit::process::trellis_binary;

fn side_by_side(args: &[&str]) -> Output {
    // The benchmark does not reserve its ports, so two that start clusters at the same time could
    // choose the same ones. The lock is a file because each test may run in its own process.
    let lock = File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/side-by-side.lock"))
        .expect("the lock file is created");
    lock.lock().expect("the file is locked");
    let dir = tempfile::tempdir().expect("a temporary directory");
    Command::new(env!("CARGO_BIN_EXE_trellis-bench"))
        .args(["side-by-side", "--pairs", "1", "--trellis"])
        .arg(trellis_binary().expect("the server is built"))
        .arg("--data-dir")
        .arg(dir.path())
        .args(args)
        .output()
        .expect("the benchmark runs")
}

/// Returns the cells of each table in the output, without the header and the line below it.
fn tables(output: &Output) -> Vec<Vec<Vec<String>>> {
    assert!(output.status.success(), "{output:?}");
    let cells = |line: &str| {
        let cells = line.trim_matches('|').split('|');
        cells.map(|cell| cell.trim().to_owned()).collect()
    };
    let rows = |section: &str| {
        let lines = section.lines().filter(|line| line.starts_with('|'));
        lines.skip(2).map(cells).collect()
    };
    let stdout = String::from_utf8_lossy(&output.stdout);
    stdout.trim_end().split("\n\n").map(rows).collect()
}

fn number(cell: &str) -> f64 {
    cell.parse()
        .unwrap_or_else(|_| panic!("{cell:?} is not a number"))
}

/// With one pair, both ends of a range equal the median.
fn assert_is_ratio(cell: &str) {
    let median = cell.split(' ').next().unwrap_or_default();
    number(median);
    assert_eq!(cell, format!("{median} ({median} to {median})"));
}

#[test]
fn the_framework_table_counts_the_commands_and_entries_of_each_pattern() {
    // The name, the commands, and the entries that the puts, reserves and deletes need.
    let expected = [
        ("Long-lived producer", 1.0, 1.0),
        ("Web request: connect, use, put, close", 2.0, 1.0),
        ("Plain worker", 2.0, 2.0),
        ("Laravel worker", 5.0, 2.0),
        ("Laravel with three queues", 14.0, 2.0),
        ("Laravel with three queues, idle, per poll", 12.0, 0.0),
    ];
    let tables = tables(&side_by_side(&[
        "--tables",
        "frameworks",
        "--pair-seconds",
        "0.05",
    ]));
    let [rows] = &tables[..] else {
        panic!("{tables:?}")
    };
    assert_eq!(rows.len(), expected.len(), "{rows:?}");
    for (row, (name, commands, entries)) in rows.iter().zip(expected) {
        assert_eq!((row.len(), &*row[0], number(&row[1])), (8, name, commands));
        assert!(number(&row[2]) >= entries, "{row:?}");
        assert!(row[3] == "-" || number(&row[3]) >= 0.0, "{row:?}");
        assert_is_ratio(&row[5]);
        assert_is_ratio(&row[7]);
    }
    // These patterns send nothing else. Rounding allows for an entry that the cluster writes by
    // itself.
    let entries = [0, 2].map(|row| number(&rows[row][2]).round());
    assert_eq!(entries, [1.0, 2.0], "{rows:?}");
}

#[test]
fn the_delays_limit_the_rate_of_one_client() {
    let baseline = trellis_binary().expect("the server is built");
    let tables = tables(&side_by_side(&[
        "--tables",
        "delays",
        "--only",
        "producer",
        "--baseline",
        baseline.to_str().expect("the path is text"),
        "--pair-seconds",
        "0.05",
    ]));
    let [rows] = &tables[..] else {
        panic!("{tables:?}")
    };
    assert_eq!(rows.len(), 3, "{rows:?}");
    for row in rows {
        for column in [3, 4, 6] {
            assert_is_ratio(&row[column]);
        }
    }
    // A put at a follower needs at least two round trips and a sync, which take 4 ms.
    assert!(number(&rows[0][2]) <= 250.0, "{rows:?}");
}

#[test]
fn the_proxy_is_compared_with_a_direct_connection() {
    let tables = tables(&side_by_side(&[
        "--tables",
        "proxy",
        "--only",
        "producer",
        "--pair-seconds",
        "0.05",
    ]));
    let [rows] = &tables[..] else {
        panic!("{tables:?}")
    };
    let [row] = &rows[..] else { panic!("{rows:?}") };
    assert_is_ratio(&row[3]);
}

#[test]
fn the_proxy_is_compared_with_delays_with_tls_and_with_another_build() {
    let baseline = trellis_binary().expect("the server is built");
    let tables = tables(&side_by_side(&[
        "--tables",
        "proxy-delays",
        "--baseline",
        baseline.to_str().expect("the path is text"),
        "--pair-seconds",
        "0.05",
    ]));
    let [rows] = &tables[..] else {
        panic!("{tables:?}")
    };
    let routes = [
        "(proxy / direct)",
        "(proxy / baseline's proxy)",
        "(proxy / direct)",
        "(proxy with TLS / direct)",
    ];
    assert_eq!(rows.len(), routes.len(), "{rows:?}");
    for (row, routes) in rows.iter().zip(routes) {
        assert!(row[0].ends_with(routes), "{row:?}");
        assert_is_ratio(&row[3]);
    }
}

#[test]
fn builds_and_runtimes_are_compared_in_one_table_each() {
    let baseline = trellis_binary().expect("the server is built");
    let baseline = baseline.to_str().expect("the path is text");
    for (tables_option, name) in [
        ("baseline,runtime", "Sequential puts at a follower"),
        ("baseline", "Idle, per second"),
        ("runtime", "HTTP sends, 64 connections"),
    ] {
        let args = [
            "--tables",
            tables_option,
            "--only",
            name,
            "--baseline",
            baseline,
            "--pair-seconds",
            "0.05",
        ];
        let tables = tables(&side_by_side(&args));
        assert_eq!(tables.len(), tables_option.split(',').count(), "{tables:?}");
        for rows in &tables {
            let [row] = &rows[..] else { panic!("{rows:?}") };
            assert_eq!((row.len(), &*row[0]), (8, name));
            assert_is_ratio(&row[2]);
            assert_is_ratio(&row[4]);
        }
    }
}

/// The benchmark itself fails if a job is stored in the wrong shard.
#[test]
fn local_and_forwarded_operations_are_compared_with_a_cluster_without_shards() {
    let tables = tables(&side_by_side(&[
        "--tables",
        "shards",
        "--pair-seconds",
        "0.05",
    ]));
    let [costs, gains] = &tables[..] else {
        panic!("{tables:?}")
    };
    assert_eq!((costs.len(), gains.len()), (2, 4), "{tables:?}");
    for (row, name) in costs.iter().zip(["Put", "Cycle"]) {
        assert_eq!((row.len(), &*row[0]), (6, name));
        assert_is_ratio(&row[3]);
        assert_is_ratio(&row[5]);
    }
    let labels = [
        ["Put", "The owner"],
        ["Put", "Any node"],
        ["Cycle", "The owner"],
        ["Cycle", "Any node"],
    ];
    for (row, labels) in gains.iter().zip(labels) {
        assert_eq!(row[..2], labels);
        let multiples: Vec<_> = row[2..].iter().map(|cell| number(cell)).collect();
        assert_eq!(multiples.len(), 3, "{row:?}");
    }
}

#[test]
fn invalid_options_are_rejected_before_anything_is_measured() {
    for (args, option) in [
        (["--tables", "runtime,baseline"], "--baseline"),
        (["--pair-seconds", "0"], "--pair-seconds"),
    ] {
        let output = side_by_side(&args);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(option),
            "{output:?}"
        );
    }
}
