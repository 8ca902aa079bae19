//! Has the linker of a release fold identical functions into one, where it can: LLD can, and GNU ld cannot (ADR 27).
#![expect(clippy::disallowed_methods, reason = "a build script reads its variables and writes files")]

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

const FOLD: &str = "-Wl,--icf=all";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") && links_with(FOLD).unwrap_or(false) {
        println!("cargo::rustc-link-arg-bins={FOLD}");
    }
}

/// Whether an empty program is linked with this argument, by the linker and the flags of this build.
fn links_with(argument: &str) -> Option<bool> {
    let directory = PathBuf::from(env::var_os("OUT_DIR")?);
    let source = directory.join("empty.rs");
    fs::write(&source, "fn main() {}").ok()?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let compiled = Command::new(env::var_os("RUSTC")?)
        .args(flags.split('\x1f').filter(|flag| !flag.is_empty()))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .arg(format!("-Clink-arg={argument}"))
        .args(["--target", &env::var("TARGET").ok()?])
        .arg("--out-dir")
        .args([directory, source])
        .output();
    Some(compiled.ok()?.status.success())
}
