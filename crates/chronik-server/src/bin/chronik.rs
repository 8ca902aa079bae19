//! `chronik`: runs the `chronik-server` that is installed beside it, under its own name.
//!
//! It behaves like a symbolic link, which `cargo install` cannot create. A second copy of the program would double the
//! link time and the installed size (ADR 42).

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

/// The exit code with which shells report a missing command.
const NOT_FOUND: u8 = 127;

fn main() -> ExitCode {
    let Err(message) = exec_server();
    // Ignore write errors such as a closed pipe.
    drop(writeln!(io::stderr(), "chronik: {message}"));
    ExitCode::from(NOT_FOUND)
}

/// Replaces this process, so that signals, standard streams and the exit code are those of the CLI.
fn exec_server() -> Result<Infallible, String> {
    let own = std::env::current_exe()
        .and_then(std::fs::canonicalize)
        .map_err(|error| format!("cannot find this program's path: {error}; run chronik-server instead"))?;
    let server = own.with_file_name("chronik-server");
    let cause = if server.canonicalize().is_ok_and(|server| server == own) {
        "it is this launcher".to_owned()
    } else {
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_else(|| "chronik".into());
        Command::new(&server).arg0(name).args(arguments).exec().to_string()
    };
    Err(format!(
        "cannot run {}: {cause}; install chronik and chronik-server in the same directory",
        server.display()
    ))
}
