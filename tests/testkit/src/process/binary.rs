//! Finds the server that the tests run.

use std::{env, io, path::PathBuf};

/// Returns the path of the binary under test: `TRELLIS_BIN`, or the `trellis` in the running test's
/// build directory.
pub fn trellis_binary() -> io::Result<PathBuf> {
    if let Some(path) = env::var_os("TRELLIS_BIN") {
        return Ok(path.into());
    }
    // target/<profile>/build/<package>/<hash>/out/<test> → target/<profile>/trellis
    let test_binary = env::current_exe()?;
    let candidate = test_binary
        .ancestors()
        .nth(5)
        .map(|dir| dir.join("trellis"));
    candidate.filter(|path| path.is_file()).ok_or_else(|| {
        io::Error::other("no trellis binary: run `cargo build -p trellis` or set TRELLIS_BIN")
    })
}
