//! Replaces the `protobuf-build` crate through `[patch]` in the workspace's manifest. The original
//! runs `protoc`, and has no copy of it for Apple Silicon or musl. This crate uses a parser that is
//! written in Rust, and has only the methods that the build script of `raft-proto` 0.7 calls.

use std::path::{Path, PathBuf};
use std::{env, fs};

use protobuf_codegen_pure::{Codegen, Customize};

/// Collects `.proto` files, and generates a module for each of them in `$OUT_DIR/protos`.
#[derive(Default)]
pub struct Builder(Codegen);

impl Builder {
    /// Returns a builder without input files.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds every file in `directory` as an input.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Self {
        for entry in fs::read_dir(directory).expect("the crate contains this directory") {
            self.0.input(entry.expect("the directory is readable").path());
        }
        self
    }

    /// Adds the directories in which imports are looked up.
    pub fn includes(&mut self, directories: &[impl AsRef<Path>]) -> &mut Self {
        self.0.includes(directories);
        self
    }

    /// Does nothing, because the standard imports are built into the parser.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes the modules, and a `mod.rs` that declares them.
    pub fn generate(&mut self) {
        let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR")).join("protos");
        fs::create_dir_all(&out).expect("OUT_DIR is writable");
        let options = Customize { gen_mod_rs: Some(true), ..Customize::default() };
        self.0.out_dir(out).customize(options).run().expect("the input files are valid");
    }
}
