//! The `chronik-history` command. It reads a history from standard input, with one call per line as JSON, and prints
//! each violation. It exits with code 1 if there is one, and with code 2 if it cannot read the history.

use std::io::{self, Write as _};
use std::process::ExitCode;

use chronik_history::{Call, check};

fn read_history() -> Result<Vec<Call>, String> {
    let parse = |line: io::Result<String>| Ok::<_, io::Error>(serde_json::from_str(&line?)?);
    let lines = (1_u64..).zip(io::stdin().lines());
    lines.map(|(number, line)| parse(line).map_err(|error| format!("line {number}: {error}"))).collect()
}

fn main() -> io::Result<ExitCode> {
    let violations = match read_history() {
        Ok(calls) => check(&calls),
        Err(cause) => {
            writeln!(io::stderr(), "Cannot read the history: {cause}. Each line must be one call, as JSON.")?;
            return Ok(ExitCode::from(2));
        }
    };
    let mut out = io::stdout().lock();
    for violation in &violations {
        writeln!(out, "{violation}")?;
    }
    Ok(ExitCode::from(u8::from(!violations.is_empty())))
}
