//! `chronik-server`: a Kafka-compatible broker and its admin CLI.

use std::process::ExitCode;

use chronik_cli::Invocation;
use chronik_server::{http, node, process};

fn main() -> ExitCode {
    chronik_cli::set_commit(chronik_build_info::commit!());
    match Invocation::from_arguments(std::env::args_os()) {
        Invocation::Node(arguments) => process::run(arguments, std::env::vars_os(), node::open),
        Invocation::Tool(arguments) => {
            chronik_cli::run(arguments, std::env::vars_os(), http::serve_console, process::local_node)
        }
    }
}
