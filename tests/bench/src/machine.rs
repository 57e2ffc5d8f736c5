//! Describes the machine that runs the benchmark, for the heading of a report.

use std::path::Path;

use crate::measurement::load_average;
use crate::servers::program_version;

/// Returns one line with the date, processor, memory, kernel, file system of `data_dir` and load
/// average.
pub(crate) fn describe(data_dir: &Path) -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let value = |text: &str, key: &str| {
        let line = text.lines().find(|line| line.starts_with(key));
        line.and_then(|line| Some(line.split_once(':')?.1.trim().to_owned()))
            .unwrap_or_else(|| "unknown".to_owned())
    };
    let memory = value(&read("/proc/meminfo"), "MemTotal");
    let gib = memory
        .trim_end_matches(" kB")
        .parse::<f64>()
        .map_or(f64::NAN, |kib| kib / f64::from(1 << 20));
    format!(
        "{}; {} cores of {}, {gib:.0} GiB of memory, Linux {}; data in {} ({}); load average {:.2} at the start",
        today(),
        std::thread::available_parallelism().map_or(0, usize::from),
        value(&read("/proc/cpuinfo"), "model name"),
        read("/proc/sys/kernel/osrelease").trim(),
        data_dir.display(),
        file_system_type(data_dir),
        load_average()
    )
}

fn today() -> String {
    program_version(Path::new("date"), "+%Y-%m-%d").unwrap_or_else(|| "unknown date".to_owned())
}

/// Returns the type of the file system that contains `dir`, by finding the longest mount point that
/// is a prefix of its path.
fn file_system_type(dir: &Path) -> String {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    mounts
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            Some((fields.next()?, fields.next()?))
        })
        .filter(|(mount_point, _)| dir.starts_with(mount_point))
        .max_by_key(|(mount_point, _)| mount_point.len())
        .map_or_else(|| "unknown".to_owned(), |(_, kind)| kind.to_owned())
}
