//! `completions`: prints a shell completion script.

use clap::Args;
use clap_complete::env::Shells;

use crate::completion::{VARIABLE, program};
use crate::error::{CliError, Exit};
use crate::session::Session;

/// Print a shell completion script for commands, topics, groups and nodes.
#[derive(Debug, Args)]
#[command(
    after_help = "For bash, add this line to ~/.bashrc: source <(chronik completions bash)\n\nExamples:\n  chronik \
     completions bash\n  chronik completions zsh"
)]
pub(crate) struct Arguments {
    /// Generate the script for this shell.
    #[arg(value_name = "SHELL", value_parser = ["bash", "zsh", "fish", "elvish", "powershell"])]
    shell: String,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let (path, name) = program();
    let mut script = Vec::new();
    if let Some(shell) = Shells::builtins().completer(&arguments.shell) {
        shell.write_registration(VARIABLE, &name.replace('-', "_"), &name, &path, &mut script)?;
    }
    session.output.raw(&script)?;
    Ok(Exit::Success)
}
