//! `console`: pages for a browser, over any Kafka cluster.

use clap::Args;

use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// Shows a cluster in the browser: pages on this machine, until Ctrl-C. Chronik's nodes have them built in; this is for Apache
/// Kafka, and for clusters whose nodes show none.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik console -b kafka1:9092\n  chronik console --port 8080")]
pub(crate) struct Arguments {
    /// The port on 127.0.0.1; without it the first that is free from 9644 on.
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    // A wrong address is told here, and not by the first page.
    session.connect()?;
    let bootstrap = session.target.bootstrap.clone();
    let told = |url: &str| note(&format!("the console is at {url}; Ctrl-C ends it"));
    (session.console_server)(bootstrap, arguments.port, &told).map_err(CliError::Usage)?;
    Ok(Exit::Done)
}
