//! Fills a new cluster from `--file` and `--demo`, by running the commands that a user would.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_admin::catalog_query;
use chronik_client::Deadline;
use serde::Deserialize;
use serde_json::json;

use super::child::Guarded;
use super::cluster::{Cluster, POLL};
use super::settings::Settings;
use super::{Arguments, DEMO_MARKER, Failure};
use crate::output::note;

/// The file in the private directory with the client properties of `admin`, if the cluster has TLS or a password.
pub(super) const ADMIN_PROPERTIES: &str = "admin.properties";
/// How long the start waits for the rows of the demo's table, and how often it checks them.
const TABLE_WAIT: Duration = Duration::from_secs(20);
const TABLE_POLL: Duration = Duration::from_millis(200);
const ORDER_COUNT: usize = 60;
const REVENUE_QUERY: &str = "SELECT state, count(*) AS orders, sum(cents) AS cents FROM c.kafka.orders GROUP BY state ORDER BY state;";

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

/// Returns the lines of a query for the demo's table, if it exists.
pub(super) fn run(
    cluster: &Cluster,
    arguments: &Arguments,
    settings: &Settings,
) -> Result<Vec<String>, Failure> {
    let tools = Tools { cluster, has_properties: settings.needs_client_properties() };
    if tools.has_properties {
        tools.save_properties(settings)?;
    }
    if let Some(path) = &arguments.file {
        let is_interactive = io::stdin().is_terminal();
        let mut command = tools.command(&format!("apply --replicas-max {} -f", cluster.nodes.len()));
        let errors = tools.run(command.arg(path), "apply the file of -f", is_interactive)?;
        errors.lines().filter(|line| !line.starts_with("changes for ")).for_each(note);
    }
    let marker = cluster.root.join(DEMO_MARKER);
    if arguments.demo && !marker.exists() {
        tools.add_demo_data()?;
        std::fs::write(marker, "").map_err(Failure::of("add the demo data"))?;
        if settings.has_bucket() {
            tools.add_demo_table()?;
        }
    }
    let has_table = arguments.demo
        && settings.has_bucket()
        && tools.demo_table()?.is_some_and(|table| table.state != "deleted");
    Ok(if has_table {
        let mut query = catalog_query(&cluster.first_node().catalog_url(), "orders", settings.is_secured());
        query.push(REVENUE_QUERY.to_owned());
        query
    } else {
        Vec::new()
    })
}

/// A part of the output of `table describe`.
#[derive(Deserialize)]
struct DemoTable {
    state: String,
    row_count: Option<usize>,
}

struct Tools<'a> {
    cluster: &'a Cluster,
    has_properties: bool,
}

impl Tools<'_> {
    /// Returns a `chronik` command for this cluster. `line` has its arguments, separated by spaces.
    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.tool();
        command.args(["-b", &self.cluster.bootstrap_servers()]);
        command.arg(format!("--timeout={}s", self.cluster.timeout.as_secs()));
        if self.has_properties {
            command.arg("--command-config").arg(self.cluster.directory.path().join(ADMIN_PROPERTIES));
        }
        command.args(line.split(' ')).stdout(Stdio::null());
        command
    }

    /// Writes [`ADMIN_PROPERTIES`].
    fn save_properties(&self, settings: &Settings) -> Result<(), Failure> {
        const OPERATION: &str = "save the client properties";
        let path = self.cluster.directory.path().join(ADMIN_PROPERTIES);
        let mut file = File::create(path).map_err(Failure::of(OPERATION))?;
        let mut command = self.cluster.server();
        command.args(["client-properties", "--config"]).arg(self.cluster.settings_file());
        command.stdin(Stdio::null()).stdout(file.try_clone().map_err(Failure::of(OPERATION))?);
        self.run(&mut command, OPERATION, false)?;
        if !settings.has_tls() {
            return Ok(());
        }
        if let Some(property) = settings.trust_property() {
            writeln!(file, "{property}").map_err(Failure::of(OPERATION))?;
        }
        // The properties trust only the nodes' own certificate, which need not name the advertised host.
        writeln!(file, "ssl.endpoint.identification.algorithm=").map_err(Failure::of(OPERATION))
    }

    /// Runs a command, and returns its standard error. `operation` continues "cannot".
    fn run(&self, command: &mut Command, operation: &str, is_interactive: bool) -> Result<String, Failure> {
        let (code, errors) = self.attempt(command, operation, is_interactive)?;
        if code == 0 {
            return Ok(errors);
        }
        errors.lines().for_each(note);
        Err(Failure { code, message: format!("cannot {operation}, so the cluster was shut down") })
    }

    /// Like [`Self::run`], but also returns the exit code instead of checking it.
    fn attempt(
        &self,
        command: &mut Command,
        operation: &str,
        is_interactive: bool,
    ) -> Result<(u8, String), Failure> {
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
        Ok((code, std::fs::read_to_string(&path).unwrap_or_default()))
    }

    /// The demo continues without its table if a setting or an earlier data format rules that out.
    fn add_demo_table(&self) -> Result<(), Failure> {
        let mut command =
            self.command("topic alter orders iceberg.mode=schema iceberg.commit.interval.ms=1000 --yes");
        let (code, errors) = self.attempt(command.stdin(Stdio::null()), "add the demo's table", false)?;
        if code != 0 {
            let cause = errors.lines().next_back().unwrap_or_default().trim_start_matches("chronik: ");
            note(&format!("warning: the demo has no table: {cause}"));
            return Ok(());
        }
        let deadline = Deadline::after(TABLE_WAIT);
        while self.demo_table()?.and_then(|table| table.row_count) < Some(ORDER_COUNT) {
            if !deadline.pause(TABLE_POLL) {
                note(
                    "warning: the demo's table lacks rows; 'chronik table describe orders' shows its progress",
                );
                break;
            }
        }
        Ok(())
    }

    fn demo_table(&self) -> Result<Option<DemoTable>, Failure> {
        const OPERATION: &str = "describe the demo's table";
        let path = self.cluster.directory.path().join("command.output");
        let file = File::create(&path).map_err(Failure::of(OPERATION))?;
        let mut command = self.command("table describe orders --format json");
        self.attempt(command.stdin(Stdio::null()).stdout(file), OPERATION, false)?;
        Ok(serde_json::from_slice(&std::fs::read(path).map_err(Failure::of(OPERATION))?).ok())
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
        self.demo(
            "produce orders -K = --value-schema latest",
            &lines((1..=ORDER_COUNT).map(order).collect()),
        )?;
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
