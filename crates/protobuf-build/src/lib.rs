//! Replaces the `protobuf-build` crate in the build script of `raft-proto` (ADR 42).
//!
//! The original runs `protoc`. It bundles none for Apple Silicon and rejects the versions that package managers install
//! today. This crate parses the schema in Rust and runs the same code generator. It has only the methods that
//! `raft-proto` calls.
#![expect(clippy::disallowed_methods, reason = "a build script has no `Disk`")]

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Generates a Rust module for each `.proto` file.
#[derive(Debug, Default)]
pub struct Builder {
    schema_dir: PathBuf,
    includes: Vec<PathBuf>,
}

impl Builder {
    /// Creates a builder without inputs.
    pub fn new() -> Self {
        Self::default()
    }

    /// Generates code for the files in this directory.
    pub fn search_dir_for_protos(&mut self, dir: &str) -> &mut Self {
        self.schema_dir = dir.into();
        self
    }

    /// Sets the directories in which imports are resolved.
    pub fn includes(&mut self, includes: &[String]) -> &mut Self {
        self.includes = includes.iter().map(PathBuf::from).collect();
        self
    }

    /// Does nothing: the parser has `rustproto.proto` and Google's schemas built in.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes the modules and a `mod.rs` that declares them to `$OUT_DIR/protos`.
    ///
    /// # Panics
    ///
    /// If a schema cannot be read or parsed, or the output cannot be written. This fails the build.
    pub fn generate(&self) {
        let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR")).join("protos");
        if let Err(error) = self.generate_in(&out_dir) {
            panic!("cannot generate code from {}: {error}", self.schema_dir.display());
        }
    }

    fn generate_in(&self, out_dir: &Path) -> io::Result<()> {
        let mut schemas: Vec<PathBuf> =
            fs::read_dir(&self.schema_dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        schemas.sort();
        fs::create_dir_all(out_dir)?;
        protobuf_codegen_pure::Codegen::new()
            .out_dir(out_dir)
            .includes(&self.includes)
            .inputs(&schemas)
            .run()?;
        let mut declarations = String::new();
        for module in schemas.iter().filter_map(|schema| schema.file_stem()) {
            writeln!(declarations, "pub mod {};", module.display()).map_err(io::Error::other)?;
        }
        fs::write(out_dir.join("mod.rs"), declarations)
    }
}
