//! Compiles `determinism.c`, which makes the system's randomness and clocks deterministic, and
//! links it only into the `trellis-sim` binary.

fn main() {
    println!("cargo:rerun-if-changed=determinism.c");
    for object in cc::Build::new()
        .file("determinism.c")
        .warnings_into_errors(true)
        .compile_intermediates()
    {
        println!("cargo:rustc-link-arg-bins={}", object.display());
    }
    // `rand` looks this symbol up at run time, so the binary must export it.
    println!("cargo:rustc-link-arg-bins=-Wl,--export-dynamic-symbol=getrandom");
}
