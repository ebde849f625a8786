//! Packs the relocations of the static binary and merges its identical functions, which saves 1.5 MB
//! of the image's 30 MB. The alias `cargo static` cannot pass the flags: packing crashes with a glibc
//! before 2.36, and merging needs LLD, which only this target has by default.
#![allow(clippy::print_stdout)] // Cargo reads the output

use std::env;
use std::process::Command;

/// Returns the minor version of this machine's glibc 2, if it has one.
fn glibc_minor_version() -> Option<u32> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?;
    String::from_utf8(output.stdout).ok()?.trim().strip_prefix("glibc 2.")?.parse().ok()
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let has = |name, part| env::var(name).is_ok_and(|value| value.contains(part));
    let is_native = ["HOST", "TARGET"].into_iter().all(|it| has(it, "x86_64-unknown-linux-gnu"));
    if is_native
        && has("CARGO_ENCODED_RUSTFLAGS", "+crt-static")
        && glibc_minor_version() >= Some(36)
    {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs,--icf=all");
    }
}
