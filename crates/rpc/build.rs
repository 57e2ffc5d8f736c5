//! Generates the Rust messages and gRPC services from `proto/`. It uses `protox`, so `protoc` need
//! not be installed.

use std::{error::Error, path::Path};

fn main() -> Result<(), Box<dyn Error>> {
    // The path is relative because checkouts that share a target directory also share the list of
    // watched files.
    let protos = Path::new("../../proto");
    let files = [
        "trellis/managed.proto",
        "trellis/queue.proto",
        "trellis/raft.proto",
        "trellis/peer.proto",
        "trellis/link.proto",
        "trellis/backup.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={}", protos.join(file).display());
    }
    println!("cargo:rerun-if-changed=build.rs");

    let descriptors = protox::compile(files, [protos])?;
    tonic_prost_build::configure()
        // With `Bytes` fields, decoding slices payloads out of the received frame instead of
        // copying them.
        .bytes(".")
        // A batch on a link can have thousands of replies, and few of them have statistics.
        .boxed("SessionReply.job_stats")
        .boxed("SessionReply.tube_stats")
        .boxed("SessionReply.server_stats")
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;
    Ok(())
}
