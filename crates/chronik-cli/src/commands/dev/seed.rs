//! Fills a new cluster from `--file` and `--demo`, by running the commands that a user would.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;

use super::child::Guarded;
use super::cluster::{Cluster, POLL};
use super::settings::Settings;
use super::{Arguments, Failure};
use crate::output::note;

/// The file in the private directory with the credentials of `admin`, if the cluster is secured.
pub(super) const ADMIN_PROPERTIES: &str = "admin.properties";
/// The file that marks a data directory which has the demo data.
const DEMO_MARKER: &str = "demo-loaded";

const ORDER_SCHEMA: &str = r#"{"type": "record", "name": "Order", "namespace": "shop", "fields": [
  {"name": "id", "type": "long"},
  {"name": "customer", "type": "string"},
  {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["PLACED", "PAID", "SHIPPED"]}},
  {"name": "cents", "type": "long"}
]}"#;
const CUSTOMER_SCHEMA: &str =
    "syntax = \"proto3\";\npackage shop;\n\nmessage Customer {\n  string name = 1;\n  string city = 2;\n}\n";
const CUSTOMERS: [(&str, &str); 6] = [
    ("Ada", "London"),
    ("Bao", "Hanoi"),
    ("Chidi", "Lagos"),
    ("Dana", "Haifa"),
    ("Emil", "Oslo"),
    ("Flor", "Lima"),
];
/// The offsets of the payments that have no amount, and are dead letters.
const REJECTED_PAYMENTS: [usize; 2] = [3, 7];

pub(super) fn run(cluster: &Cluster, arguments: &Arguments, settings: &Settings) -> Result<(), Failure> {
    let tools = Tools { cluster, is_secured: settings.is_secured() };
    if tools.is_secured {
        let path = cluster.directory.path().join(ADMIN_PROPERTIES);
        let file = File::create(path).map_err(Failure::of("save the credentials"))?;
        let mut command = cluster.server();
        command.args(["client-properties", "--config"]).arg(cluster.settings_file());
        tools.run(command.stdin(Stdio::null()).stdout(file), "get the credentials of admin", false)?;
    }
    if let Some(path) = &arguments.file {
        let is_interactive = io::stdin().is_terminal();
        let errors =
            tools.run(tools.command("apply -f").arg(path), "apply the file of -f", is_interactive)?;
        errors.lines().filter(|line| !line.starts_with("changes for ")).for_each(note);
    }
    let marker = cluster.root.join(DEMO_MARKER);
    if arguments.demo && !marker.exists() {
        tools.add_demo_data()?;
        std::fs::write(marker, "").map_err(Failure::of("add the demo data"))?;
    }
    Ok(())
}

struct Tools<'a> {
    cluster: &'a Cluster,
    is_secured: bool,
}

impl Tools<'_> {
    /// Returns a `chronik` command for this cluster. `line` has its arguments, separated by spaces.
    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.tool();
        command.args(["-b", &self.cluster.bootstrap_servers()]);
        command.arg(format!("--timeout={}s", self.cluster.timeout.as_secs()));
        if self.is_secured {
            command.arg("--command-config").arg(self.cluster.directory.path().join(ADMIN_PROPERTIES));
        }
        command.args(line.split(' ')).stdout(Stdio::null());
        command
    }

    /// Runs a command, and returns its standard error. `operation` continues "cannot".
    fn run(&self, command: &mut Command, operation: &str, is_interactive: bool) -> Result<String, Failure> {
        let path = self.cluster.directory.path().join("command.log");
        let spawn = |errors: File| Guarded::spawn(command.stderr(errors), is_interactive);
        let mut child = File::create(&path).and_then(spawn).map_err(Failure::of(operation))?;
        let code = loop {
            self.cluster.signals.check()?;
            if let Some(code) = child.exit_code() {
                break code;
            }
            std::thread::sleep(POLL);
        };
        let errors = std::fs::read_to_string(&path).unwrap_or_default();
        if code == 0 {
            return Ok(errors);
        }
        errors.lines().for_each(note);
        Err(Failure { code, message: format!("cannot {operation}, so the cluster was shut down") })
    }

    fn add_demo_data(&self) -> Result<(), Failure> {
        let order = |id: usize| {
            let (customer, state) =
                (format!("c-{}", id % CUSTOMERS.len()), ["PLACED", "PAID", "SHIPPED"][id / 7 % 3]);
            let value =
                json!({"id": id, "customer": customer, "state": state, "cents": 500 + id * 7_919 % 20_000});
            format!("{customer}={value}")
        };
        let customer = |(index, (name, city)): (usize, (&str, &str))| {
            format!("c-{index}={}", json!({"name": name, "city": city}))
        };
        let payment = |offset: usize| {
            let cents = (!REJECTED_PAYMENTS.contains(&offset)).then_some(1_000 + offset * 250);
            format!("p-{offset}={}", json!({"order": offset, "cents": cents}))
        };
        let lines = |records: Vec<String>| records.join("\n");

        self.demo("topic create orders --if-not-exists", "")?;
        self.demo("topic create customers cleanup.policy=compact --if-not-exists", "")?;
        self.demo("topic create payments dlq.payments -p 1 --if-not-exists", "")?;
        self.demo("schema create orders-value - --type avro", ORDER_SCHEMA)?;
        self.demo("schema create customers-value - --type protobuf", CUSTOMER_SCHEMA)?;
        self.demo("produce orders -K = --value-schema latest", &lines((1..=60).map(order).collect()))?;
        let customers = CUSTOMERS.into_iter().enumerate().map(customer).collect();
        self.demo("produce customers -K = --value-schema latest", &lines(customers))?;
        self.demo("produce payments -K = -p 0", &lines((0..10).map(payment).collect()))?;
        for offset in REJECTED_PAYMENTS {
            let line = format!(
                "produce dlq.payments -K = -H __dlq.errors.topic=payments -H __dlq.errors.partition=0 \
                 -H __dlq.errors.offset={offset} -H __dlq.errors.group=ledger -H __dlq.errors.delivery.count=5 \
                 -H __dlq.errors.message=MissingAmount"
            );
            self.demo(&line, &payment(offset))?;
        }
        self.demo("consume orders --group billing -n 20", "")
    }

    fn demo(&self, line: &str, input: &str) -> Result<(), Failure> {
        const OPERATION: &str = "add the demo data";
        let path = self.cluster.directory.path().join("command.input");
        let file = input_file(&path, input).map_err(Failure::of(OPERATION))?;
        self.run(self.command(line).stdin(file), OPERATION, false).map(drop)
    }
}

fn input_file(path: &Path, text: &str) -> io::Result<File> {
    std::fs::write(path, text)?;
    File::open(path)
}
