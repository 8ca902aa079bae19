//! Collects the files of a bundle. Each is a task on its own thread, so that a node that hangs delays no other file.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use chronik_admin::{Config, Inventory, NodePort, Resource, configs_of, events, topic_overrides};
use chronik_client::{Address, Client, Deadline, is_secret_setting};
use serde_json::{Map, Value, json};

use super::{Bundle, redact};
use crate::ConsoleServer;
use crate::arguments::{Arguments, Format};
use crate::commands;
use crate::error::CliError;
use crate::output::{Output, clean};
use crate::profile::Target;
use crate::session::Session;

/// The time limit is this, for the samples of `doctor`, plus [`TIMEOUTS_MAX`] times `--timeout`.
const SAMPLING_TIME: Duration = Duration::from_secs(30);
const TIMEOUTS_MAX: u32 = 3;
/// The files from a node's HTTP port, with their routes.
const PAGES: [(&str, &str); 3] =
    [("health.json", "/health/ready"), ("cluster.json", "/cluster"), ("metrics.txt", "/metrics")];
const HTTP_ADVICE: &str = "if a node runs but serves no clients, add its HTTP port with --http";

/// What a task has collected. Its constructors redact it.
#[derive(Default)]
struct Part {
    text: Option<String>,
    /// What the file lacks.
    gaps: Vec<String>,
}

impl Part {
    fn text(text: &str, gaps: Vec<String>) -> Self {
        Self { text: Some(redact::text(text).into_owned()), gaps }
    }

    fn json(mut document: Value, gaps: Vec<String>) -> Self {
        redact::json(&mut document);
        Self { text: Some(format!("{document:#}\n")), gaps }
    }
}

enum Progress {
    Started(String),
    Finished(String, Result<Part, String>),
}

/// Starts tasks, which may start further ones.
#[derive(Clone)]
struct Tasks {
    progress: Sender<Progress>,
    target: Target,
    timeout: Duration,
    console_server: ConsoleServer,
}

/// Collects what is available within the time limit. `ports` are HTTP ports beside those that the cluster names.
pub(super) fn collect(session: &Session, ports: &[Address]) -> Bundle {
    let timeout = session.timeout();
    let limit = Deadline::after(SAMPLING_TIME.saturating_add(timeout.saturating_mul(TIMEOUTS_MAX)));
    let (progress, receiver) = mpsc::channel();
    let tasks =
        Tasks { progress, target: session.target.clone(), timeout, console_server: session.console_server };
    tasks.start_cluster();
    for address in ports.iter().collect::<BTreeSet<_>>() {
        let name =
            address.to_string().replace(|char: char| !char.is_ascii_alphanumeric() && char != '.', "-");
        tasks.start_port(&format!("http-{name}"), address);
    }
    // The channel closes with the last task.
    drop(tasks);
    let (mut bundle, mut running) = (Bundle::default(), BTreeSet::new());
    while let Ok(progress) = receiver.recv_timeout(limit.remaining().unwrap_or_default()) {
        match progress {
            Progress::Started(name) => {
                running.insert(name);
            }
            Progress::Finished(name, part) => {
                running.remove(&name);
                let Part { text, gaps } =
                    part.unwrap_or_else(|reason| Part { text: None, gaps: vec![reason] });
                for gap in &gaps {
                    bundle.omit(&name, gap);
                }
                if let Some(text) = text {
                    bundle.add(name, text);
                }
            }
        }
    }
    for name in running {
        bundle.omit(&name, &format!("not finished within {} s; raise --timeout", limit.limit().as_secs()));
    }
    bundle
}

impl Tasks {
    fn deadline(&self) -> Deadline {
        Deadline::after(self.timeout)
    }

    fn session(&self, output: Output) -> Session {
        Session::new(self.target.clone(), Format::Json, output, self.timeout, self.console_server)
    }

    fn report(&self, progress: Progress) {
        // After the time limit, the receiver is gone.
        drop(self.progress.send(progress));
    }

    fn omit(&self, name: &str, reason: String) {
        self.report(Progress::Finished(name.to_owned(), Err(reason)));
    }

    fn start(&self, name: &str, work: impl FnOnce(&Self) -> Result<Part, String> + Send + 'static) {
        self.report(Progress::Started(name.to_owned()));
        let (tasks, file) = (self.clone(), name.to_owned());
        let task = move || tasks.report(Progress::Finished(file, work(&tasks)));
        if let Err(error) = thread::Builder::new().name("collector".to_owned()).spawn(task) {
            self.omit(name, format!("cannot start a thread: {error}"));
        }
    }

    fn start_cluster(&self) {
        self.start("cluster/", |tasks| {
            let client = tasks.session(Output::captured()).connect().map_err(|error| {
                if matches!(error, CliError::Unreachable { .. }) {
                    format!("{error}; {HTTP_ADVICE}")
                } else {
                    error.to_string()
                }
            })?;
            tasks.start("cluster/status.json", |tasks| tasks.command("status"));
            tasks.start("cluster/doctor.json", |tasks| tasks.command("doctor"));
            tasks.start_with(&client, "cluster/events.json", Self::events);
            tasks.start_with(&client, "cluster/topics.json", Self::topics);
            tasks.start_with(&client, "cluster/versions.json", Self::versions_and_nodes);
            Ok(Part::default())
        });
    }

    fn start_with(
        &self,
        client: &Client,
        name: &str,
        work: impl FnOnce(&Self, &Client) -> Result<Part, String> + Send + 'static,
    ) {
        let client = client.clone();
        self.start(name, move |tasks| work(tasks, &client));
    }

    /// Runs a command with `--format json`. An unhealthy cluster is a result like any other.
    fn command(&self, name: &str) -> Result<Part, String> {
        let words = ["chronik", name].map(OsString::from);
        let command = Arguments::parse_command_line(&words).map_err(|error| error.to_string())?.command;
        let mut session = self.session(Output::captured());
        commands::run(&mut session, command).map_err(|error| error.to_string())?;
        let document: Value =
            serde_json::from_slice(&session.output.into_captured()).map_err(|error| error.to_string())?;
        let skipped = document.get("skipped").and_then(Value::as_array).into_iter().flatten();
        let gaps = skipped.filter_map(Value::as_str).map(str::to_owned).collect();
        Ok(Part::json(document, gaps))
    }

    fn events(&self, client: &Client) -> Result<Part, String> {
        let mut found = events(client, self.deadline()).map_err(|error| error.to_string())?;
        // The nodes' logs have the details.
        found.events.retain(|event| event.is_in_summary(None));
        Ok(Part::json(json!(found.events), found.missing))
    }

    fn topics(&self, client: &Client) -> Result<Part, String> {
        let (mut topics, mut failures) = (Map::new(), Vec::new());
        for (name, configs) in topic_overrides(client, self.deadline()).map_err(|error| error.to_string())? {
            match configs {
                Ok(configs) => {
                    topics.insert(name, settings(configs));
                }
                Err(reason) => failures.push(format!("{name}: {reason}")),
            }
        }
        let gap =
            failures.first().map(|first| format!("{} topics are missing, such as {first}", failures.len()));
        Ok(Part::json(topics.into(), Vec::from_iter(gap)))
    }

    /// Returns the versions, and starts the tasks of each node.
    fn versions_and_nodes(&self, client: &Client) -> Result<Part, String> {
        let inventory = Inventory::fetch(client, || self.deadline());
        for node in inventory.unlisted {
            self.omit(&format!("node-{node}/"), format!("it is offline or only a controller; {HTTP_ADVICE}"));
        }
        for (node, address) in inventory.online {
            self.start_with(client, &format!("node-{node}/settings.json"), move |tasks, client| {
                let configs = configs_of(client, Resource::Node(node), tasks.deadline());
                Ok(Part::json(settings(configs.map_err(|error| error.to_string())?), Vec::new()))
            });
            match address {
                Ok(address) => self.start_port(&format!("node-{node}"), &address),
                Err(reason) => self.omit(&format!("node-{node}/"), reason),
            }
        }
        let versions = inventory.versions.map_err(|error| error.to_string())?;
        Ok(Part::json(json!(versions.ok_or("the nodes do not report their versions")?), Vec::new()))
    }

    fn start_port(&self, directory: &str, address: &Address) {
        for (file, path) in PAGES {
            let address = address.clone();
            self.start(&format!("{directory}/{file}"), move |tasks| {
                let body = tasks.port(&address).page(path, tasks.deadline())?;
                Ok(match serde_json::from_str(&body) {
                    Ok(document) => Part::json(document, Vec::new()),
                    Err(_) => Part::text(&body, Vec::new()),
                })
            });
        }
        let address = address.clone();
        self.start(&format!("{directory}/log.txt"), move |tasks| {
            let log = tasks.port(&address).log(tasks.deadline())?;
            let mut text = String::new();
            for event in log.events {
                let level = if event.is_warning { "WARN" } else { "INFO" };
                let about = event.about.map_or_default(|about| format!("{about}: "));
                writeln!(text, "{} {level} {}", event.time, clean(&(about + &event.text)))
                    .expect("writing to a String cannot fail");
            }
            Ok(Part::text(&text, log.missing))
        });
    }

    fn port<'a>(&'a self, address: &'a Address) -> NodePort<'a> {
        NodePort { address, security: &self.target.bootstrap.security }
    }
}

/// Returns each config's value and source. Nodes hide the secrets that they know, and this also hides those by name.
fn settings(configs: Vec<Config>) -> Value {
    let entry = |config: Config| {
        let value = config.value.filter(|_| !is_secret_setting(&config.name));
        (config.name, json!({ "value": value, "source": config.source }))
    };
    configs.into_iter().map(entry).collect::<Map<_, _>>().into()
}
