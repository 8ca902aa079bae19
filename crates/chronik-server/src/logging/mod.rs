//! Logging, as text in Kafka's layout or as JSON.
//!
//! `[2025-04-02 16:59:09,621] INFO Created topic 'orders' topic=orders (chronik_broker::api::create_topics)`
//!
//! Times are UTC. A dedicated thread (`output`) writes the lines to standard output, where containers and service
//! managers collect them. `loggers` changes levels at run time, and `events` keeps the node's event list.

mod escape;
mod events;
mod loggers;
mod output;
mod renamed;

use std::fmt::{self, Write as _};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chronik_net::Clock;
use chronik_types::TimestampMs;
use jiff::Timestamp;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::{Layer, Registry, reload};

use crate::config::{LogFilter, LogFormat};

pub(crate) use escape::for_text_line;
pub use events::RecentEvents;
pub use loggers::ProcessLoggers;
pub(crate) use output::{try_write_to, write_to};

use events::EventRecorder;
use output::LogOutput;

/// How long the exiting process waits for queued lines to be written, in milliseconds.
pub const FLUSH_MS_MAX: u64 = 1_000;

/// The queue for standard output; set by [`start`].
static OUTPUT: OnceLock<LogOutput> = OnceLock::new();

/// The event list of this process.
pub fn recent_events() -> &'static Arc<RecentEvents> {
    static EVENTS: OnceLock<Arc<RecentEvents>> = OnceLock::new();
    EVENTS.get_or_init(Arc::default)
}

/// Sets up logging for the whole process, and returns the handle that changes levels. Only the first call has an
/// effect.
pub fn start(filter: &LogFilter, format: LogFormat, clock: Clock) -> io::Result<ProcessLoggers> {
    // The lock keeps the audit log's lines apart from these.
    let sink = Box::new(|bytes: &[u8]| write_to(io::stdout().lock(), bytes));
    let notice = Box::new(move |count| dropped_line(format, clock.now().wall, count));
    // A test in the same process may have set it already.
    drop(OUTPUT.set(LogOutput::start(sink, notice)?));
    let (subscriber, loggers) = reloadable(filter, Lines { format, clock, write: print });
    // A test in the same process may have set it already.
    drop(tracing::subscriber::set_global_default(subscriber));
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("?").to_owned();
        tracing::error!("Thread '{name}' panicked: {panic}");
        if panic.payload_as_str().is_some_and(chronik_types::invariant::is_violation) {
            // The thread still has its locks, so nothing more is acknowledged for its partition.
            tracing::error!(
                "Stopping the node, because its state may be wrong. Restart it, and report this bug"
            );
            flush();
            std::process::exit(1);
        } else if name == "main" {
            // A panic on the main thread ends the process.
            flush();
        }
    }));
    Ok(loggers)
}

/// Instead of [`start`]: passes the text of each warning and error of the process to `report`, and logs nothing.
pub(crate) fn report_warnings(report: impl Fn(String) + Send + Sync + 'static) {
    let subscriber = tracing_subscriber::registry().with(Messages(report).with_filter(LevelFilter::WARN));
    // A test in the same process may have set it already.
    drop(tracing::subscriber::set_global_default(subscriber));
}

struct Messages<W>(W);

impl<S: Subscriber, W: Fn(String) + 'static> Layer<S> for Messages<W> {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        (self.0)(message(event));
    }
}

/// Queues text for standard output, after all earlier lines. Never blocks.
pub(crate) fn print(text: String) {
    if let Some(output) = OUTPUT.get() {
        output.write(text);
    }
}

/// Waits up to [`FLUSH_MS_MAX`] for all queued lines to be written.
pub(crate) fn flush() {
    if let Some(output) = OUTPUT.get() {
        output.flush(Duration::from_millis(FLUSH_MS_MAX));
    }
}

/// The number of lines dropped because standard output was blocked.
pub(crate) fn dropped_line_count() -> u64 {
    OUTPUT.get().map_or(0, LogOutput::dropped_count)
}

/// The notice that replaces `count` dropped lines.
fn dropped_line(format: LogFormat, now: TimestampMs, count: u64) -> String {
    let time = LogTime::of(now);
    let message = format!("{count} lines were dropped here because standard output was blocked");
    let target = module_path!();
    match format {
        LogFormat::Text => format!("[{time}] WARN {message} ({target})\n"),
        LogFormat::Json => {
            let timestamp = time.rfc3339();
            let line = serde_json::json!({
                "timestamp": timestamp, "level": "WARN", "target": target, "message": message, "dropped": count
            });
            format!("{line}\n")
        }
    }
}

/// Builds the subscriber, and the handle that changes its filter.
fn reloadable<W: Fn(String) + Send + Sync + 'static>(
    filter: &LogFilter,
    lines: Lines<W>,
) -> (impl Subscriber + Send + Sync + 'static, ProcessLoggers) {
    let (filter_layer, handle) = reload::Layer::<_, Registry>::new(renamed::expand(&filter.0));
    let events = EventRecorder { clock: lines.clock, events: Arc::clone(recent_events()) };
    let subscriber = tracing_subscriber::registry()
        .with(lines.with_filter(filter_layer))
        .with(events.with_filter(LevelFilter::INFO));
    let reload = move |filter| {
        if let Err(error) = handle.reload(filter) {
            tracing::warn!(%error, "cannot change log levels");
        }
    };
    (subscriber, ProcessLoggers::new(&filter.0, Box::new(reload)))
}

struct Lines<W> {
    format: LogFormat,
    clock: Clock,
    write: W,
}

impl<S: Subscriber, W: Fn(String) + 'static> Layer<S> for Lines<W> {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let now = self.clock.now().wall;
        let line = match self.format {
            LogFormat::Text => text_line(now, event),
            LogFormat::Json => json_line(now, event),
        };
        (self.write)(line);
    }
}

fn message(event: &Event<'_>) -> String {
    let mut fields = TextFields::default();
    event.record(&mut fields);
    for_text_line(&(fields.message + &fields.others))
}

fn text_line(now: TimestampMs, event: &Event<'_>) -> String {
    let metadata = event.metadata();
    let time = LogTime::of(now);
    let text = message(event);
    format!("[{time}] {} {text} ({})\n", metadata.level(), metadata.target())
}

#[derive(Default)]
struct TextFields {
    message: String,
    others: String,
}

impl TextFields {
    fn put(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            value.clone_into(&mut self.message);
        } else {
            write!(self.others, " {}={value}", field.name()).expect("writing to a String cannot fail");
        }
    }
}

impl Visit for TextFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, &format!("{value:?}"));
    }
}

fn json_line(now: TimestampMs, event: &Event<'_>) -> String {
    let metadata = event.metadata();
    let time = LogTime::of(now);
    let mut fields = JsonFields(serde_json::Map::new());
    fields.0.insert("timestamp".to_owned(), time.rfc3339().into());
    fields.0.insert("level".to_owned(), metadata.level().as_str().into());
    fields.0.insert("target".to_owned(), metadata.target().into());
    event.record(&mut fields);
    let mut line = escape::for_json_line(&serde_json::Value::Object(fields.0).to_string());
    line.push('\n');
    line
}

struct JsonFields(serde_json::Map<String, serde_json::Value>);

impl Visit for JsonFields {
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name().to_owned(), format!("{value:?}").into());
    }
}

/// The UTC time of a log line, with millisecond precision.
struct LogTime(Timestamp);

impl LogTime {
    /// A time outside the years -9999 to 9999 is clamped.
    fn of(time: TimestampMs) -> Self {
        let limit = if time.0 < 0 { Timestamp::MIN } else { Timestamp::MAX };
        Self(Timestamp::from_millisecond(time.0).unwrap_or(limit))
    }

    fn rfc3339(&self) -> String {
        format!("{:.3}", self.0)
    }
}

/// Kafka's log layout.
impl fmt::Display for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = jiff::tz::Offset::UTC.to_datetime(self.0);
        write!(f, "{},{:03}", time.strftime("%Y-%m-%d %H:%M:%S"), time.millisecond())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_broker::config::{LogLevel, Loggers as _, ROOT_LOGGER};
    use parking_lot::Mutex;

    use super::*;

    /// Runs itself in a second process, in which a thread panics.
    #[test]
    fn only_a_violated_invariant_ends_the_process() {
        const VARIABLE: &str = "CHRONIK_TEST_PANIC";
        if let Ok(kind) = std::env::var(VARIABLE) {
            let _loggers =
                start(&LogFilter("info".parse().unwrap()), LogFormat::Text, Clock::start()).unwrap();
            let fail = move || {
                assert_eq!(kind, "invariant");
                chronik_types::invariant!("REPL-1", kind.is_empty(), "planted");
            };
            return assert!(std::thread::spawn(fail).join().is_err());
        }
        for (kind, code) in [("other", 0), ("invariant", 1)] {
            let mut command = std::process::Command::new(std::env::current_exe().unwrap());
            let output = command.arg("only_a_violated_invariant").env(VARIABLE, kind).output().unwrap();
            let is_logged =
                String::from_utf8_lossy(&output.stdout).contains("Violated invariant REPL-1: planted");
            assert_eq!((output.status.code(), is_logged), (Some(code), code == 1), "{output:?}");
        }
    }

    #[test]
    fn timestamps_use_kafkas_layout() {
        for (ms, expected) in [
            (0, "1970-01-01 00:00:00,000"),
            (1_743_613_149_621, "2025-04-02 16:59:09,621"),
            (951_782_399_999, "2000-02-28 23:59:59,999"),
            (951_782_400_000, "2000-02-29 00:00:00,000"),
            (951_868_800_000, "2000-03-01 00:00:00,000"),
            (4_107_542_400_000, "2100-03-01 00:00:00,000"),
            (4_107_542_399_999, "2100-02-28 23:59:59,999"),
            (1_735_689_599_000, "2024-12-31 23:59:59,000"),
            (-1, "1969-12-31 23:59:59,999"),
        ] {
            assert_eq!(LogTime::of(TimestampMs(ms)).to_string(), expected);
        }
        assert_eq!(LogTime::of(TimestampMs(1_743_613_149_621)).rfc3339(), "2025-04-02T16:59:09.621Z");
    }

    fn logged(format: LogFormat, filter: &str, log: impl FnOnce()) -> Vec<String> {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&lines);
        let write = move |line: String| sink.lock().push(line);
        let filter: tracing_subscriber::filter::Targets = filter.parse().expect("a filter");
        let layer = Lines { format, clock: Clock::start(), write }.with_filter(filter);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), log);
        let lines = lines.lock();
        lines.clone()
    }

    #[test]
    fn text_lines_use_kafkas_layout() {
        let lines = logged(LogFormat::Text, "info", || {
            tracing::info!(topic = "orders", partition = 3, "Created topic '{}'", "or\nders");
            tracing::debug!("not shown");
            tracing::warn!(target: "there", "careful");
        });
        let [first, second] = lines.as_slice() else { panic!("{lines:?}") };
        assert!(first.starts_with("[20") && first.as_bytes()[24] == b']', "{first}");
        assert_eq!(
            first.split_once("] ").map(|(_, rest)| rest),
            Some("INFO Created topic 'or ders' topic=orders partition=3 (chronik_server::logging::tests)\n")
        );
        assert!(second.ends_with("] WARN careful (there)\n"), "{second}");
    }

    #[test]
    fn dropped_lines_notice_is_a_valid_log_line() {
        let at = TimestampMs(1_743_613_149_621);
        let text = "3 lines were dropped here because standard output was blocked";
        let expected = format!("[2025-04-02 16:59:09,621] WARN {text} (chronik_server::logging)\n");
        assert_eq!(dropped_line(LogFormat::Text, at, 3), expected);
        let line = dropped_line(LogFormat::Json, at, 3);
        let value: serde_json::Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!((&value["message"], &value["dropped"]), (&text.into(), &3.into()));
        assert!(line.ends_with("}\n"));
    }

    #[test]
    fn level_changes_apply_immediately() {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&lines);
        let write = move |line: String| sink.lock().push(line);
        let filter = LogFilter("info".parse().expect("a filter"));
        let lines_layer = Lines { format: LogFormat::Text, clock: Clock::start(), write };
        let (subscriber, loggers) = reloadable(&filter, lines_layer);
        let shown = || std::mem::take(&mut *lines.lock()).len();
        let set = |name: &str, level| loggers.set(&[(name.to_owned(), level)]);
        tracing::subscriber::with_default(subscriber, || {
            let log = || {
                tracing::debug!(target: "chronik_broker::groups", "quiet");
                tracing::error!(target: "chronik_log", "loud");
            };
            log();
            assert_eq!(shown(), 1);
            set("chronik_broker", Some(LogLevel::Debug));
            shown();
            log();
            assert_eq!(shown(), 2);
            set(ROOT_LOGGER, Some(LogLevel::Off));
            log();
            assert_eq!(shown(), 1);
            set("chronik_broker", None);
            log();
            assert_eq!(shown(), 0);
        });
    }

    #[test]
    fn former_logger_name_works_at_startup_and_at_runtime() {
        let count = Arc::new(Mutex::new(0));
        let sink = Arc::clone(&count);
        let write = move |line: String| *sink.lock() += usize::from(line.contains("probe"));
        let filter = LogFilter("off,chronik_node::exit=debug".parse().expect("a filter"));
        let (subscriber, loggers) =
            reloadable(&filter, Lines { format: LogFormat::Text, clock: Clock::start(), write });
        tracing::subscriber::with_default(subscriber, || {
            let is_logged = || {
                tracing::debug!(target: "chronik_broker::node::shutdown", "probe");
                std::mem::take(&mut *count.lock()) == 1
            };
            assert!(is_logged());
            loggers.set(&[("chronik_node::exit".to_owned(), None)]);
            assert!(!is_logged());
            assert!(loggers.exists("chronik_node"));
            loggers.set(&[("chronik_node".to_owned(), Some(LogLevel::Debug))]);
            assert!(is_logged());
        });
    }

    #[test]
    fn control_characters_of_clients_are_escaped_in_both_formats() {
        let id = "a\u{1b}[2J\0\t\u{7f}\u{85}\u{9b}\u{202e}\u{2066}\u{61c}\u{2028}\r\nö";
        let log = || tracing::info!(group = id, client = %id, "member {id}");
        for format in [LogFormat::Text, LogFormat::Json] {
            let line = logged(format, "info", log).concat();
            let body = line.strip_suffix('\n').unwrap();
            assert!(
                body.chars().all(|char| char.is_ascii_graphic() || matches!(char, ' ' | 'ö')),
                "{line:?}"
            );
            assert_eq!(body.matches('ö').count(), 3);
        }
        assert!(logged(LogFormat::Text, "info", log).concat().contains("member a\\u{1b}[2J"));
        let json: serde_json::Value =
            serde_json::from_str(&logged(LogFormat::Json, "info", log).concat()).unwrap();
        assert_eq!(json["group"], id);
    }

    #[test]
    fn json_lines_are_objects() {
        let lines = logged(LogFormat::Json, "warn,there=trace", || {
            tracing::trace!(target: "there", count = 7, yes = true, name = "a\"b", "line\n2");
            tracing::info!("not shown");
        });
        let [line] = lines.as_slice() else { panic!("{lines:?}") };
        assert_eq!(line.matches('\n').count(), 1);
        let value: serde_json::Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(value["level"], "TRACE");
        assert_eq!(value["message"], "line\n2");
        assert_eq!(value["count"], 7);
        assert_eq!(value["yes"], true);
        assert_eq!(value["name"], "a\"b");
        assert_eq!(value["target"], "there");
    }
}
