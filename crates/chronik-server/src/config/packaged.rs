//! Finds a node's settings that a login shell does not have, for `client-properties` and `check`: those of the
//! packaged service, or of a running process.

use std::ffi::OsString;
use std::io;
use std::path::Path;

use chronik_client::FileReader;

use super::local_node::node_process;
use super::sources::{Environment, Flags, Scope, read_values};
use super::{CONFIG_VARIABLE, Command, Config, ConfigError, PROPERTIES_VARIABLE, Values};

/// The configuration file in `packaging/chronik.service`.
const CONFIG_FILE: &str = "/etc/chronik/chronik.toml";
/// The service's `EnvironmentFile`.
const ENVIRONMENT_FILE: &str = "/etc/default/chronik";
/// The service's `WorkingDirectory`.
const WORKING_DIR: &str = "/var/lib/chronik";
/// The properties for a node without security settings.
const UNSECURED: &str = "security.protocol=PLAINTEXT\n";

/// Runs `client-properties` with the given settings. If those describe no node, it uses the service's.
pub(super) fn client_properties(
    flags: &Flags,
    environment: &Environment,
    read: FileReader<'_>,
) -> Result<Command, ConfigError> {
    let values = read_values(flags, environment, read, Scope::All)?;
    let describes_node = flags.config.is_some()
        || flags.properties.is_some()
        || [CONFIG_VARIABLE, PROPERTIES_VARIABLE].iter().any(|name| environment.get(name).is_some())
        || environment.is_in_image()
        || ["kafka.port", "data.dir", "node.id"].iter().any(|name| values.is_set(name));
    let given = print(values, read)?;
    if describes_node || !matches!(&given, Command::Print(text) if text == UNSECURED) {
        return Ok(given);
    }
    if read_if_present(CONFIG_FILE, read)?.is_none() {
        let warning = format!(
            "found no settings of a node in the flags, the variables or {CONFIG_FILE}, so these properties are for a \
             node without security; pass the node's variables, or its file with --config"
        );
        return Ok(Command::PrintAndWarn { text: UNSECURED.to_owned(), warning });
    }
    let variables = read_if_present(ENVIRONMENT_FILE, read)?.unwrap_or_default();
    let environment = Environment::new(String::from_utf8_lossy(&variables).lines().filter_map(assignment));
    let flags = Flags { config: Some(CONFIG_FILE.to_owned()), ..flags.clone() };
    let mut read = |path: &Path| read(&Path::new(WORKING_DIR).join(path));
    let values = read_values(&flags, &environment, &mut read, Scope::All)?;
    print(values, &mut read)
}

/// Runs `client-properties` with the settings of the node that has this process id.
pub(super) fn client_properties_of(pid: u32, read: FileReader<'_>) -> Result<Command, ConfigError> {
    let (flags, environment) = settings_of(pid, read)?;
    print(read_values(&flags, &environment, read, Scope::All)?, read)
}

/// The flags and variables of the node that has this process id. Enters that node's working directory.
pub(super) fn settings_of(pid: u32, read: FileReader<'_>) -> Result<(Flags, Environment), ConfigError> {
    let unreadable = || {
        ConfigError::Arguments(format!(
            "cannot read the settings of a node from /proc/{pid}; run this beside the running node, as its user"
        ))
    };
    let Some((flags, Some(environment))) = node_process(pid, read) else { return Err(unreadable()) };
    // The node's relative paths start there.
    std::env::set_current_dir(format!("/proc/{pid}/cwd")).map_err(|_| unreadable())?;
    Ok((flags, environment))
}

fn print(values: Values, read: FileReader<'_>) -> Result<Command, ConfigError> {
    let placeholders = values.placeholders().clone();
    let properties = Config::from_values(values).and_then(|mut config| {
        config.read_secret_files(read)?;
        config.client_properties()
    });
    properties.map(Command::Print).map_err(|error| error.for_display(&placeholders))
}

fn read_if_present(path: &str, read: FileReader<'_>) -> Result<Option<Vec<u8>>, ConfigError> {
    match read(Path::new(path)) {
        Ok(contents) => Ok(Some(contents)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(ConfigError::File {
            path: path.into(),
            named_by: "used by chronik.service; try sudo",
            source,
        }),
    }
}

/// Parses a line `NAME=VALUE`, whose value may be quoted and contain backslash escapes. A comment yields no setting's name.
fn assignment(line: &str) -> Option<(OsString, OsString)> {
    let (name, value) = line.split_once('=')?;
    let (name, value) = (name.trim(), value.trim());
    let inside = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    if let Some(literal) = inside('\'') {
        return Some((name.into(), literal.into()));
    }
    let quoted = inside('"');
    let mut characters = quoted.unwrap_or(value).chars().peekable();
    let mut text = String::new();
    while let Some(character) = characters.next() {
        let is_escaped = |next: &char| character == '\\' && (quoted.is_none() || "\"\\`$".contains(*next));
        text.push(characters.next_if(is_escaped).unwrap_or(character));
    }
    Some((name.into(), text.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECURED: (&str, &str) = (CONFIG_FILE, "cluster.secret.file = \"/secret\"");
    const SECRET: (&str, &str) = ("/secret", "q8Zr1xV0mT5bK7nW3yH9cJ2dL6fS4gPa");
    const UNREADABLE: &str = "unreadable";

    /// Returns the output, the warning or the error.
    fn run(variables: &str, files: &[(&str, &str)]) -> String {
        let read = |path: &Path| match files.iter().find(|(name, _)| Path::new(name) == path) {
            Some((_, text)) if *text == UNREADABLE => Err(io::ErrorKind::PermissionDenied.into()),
            Some((_, text)) => Ok(text.as_bytes().to_vec()),
            None => Err(io::ErrorKind::NotFound.into()),
        };
        let arguments = ["chronik-server", "client-properties"].map(OsString::from);
        match crate::config::load(arguments, variables.lines().filter_map(assignment), read) {
            Ok(Command::Print(text) | Command::PrintAndWarn { warning: text, .. }) => text,
            Ok(other) => panic!("{other:?}"),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn paths_are_those_of_the_service() {
        let unit = include_str!("../../../../packaging/chronik.service");
        assert!([CONFIG_FILE, ENVIRONMENT_FILE, WORKING_DIR].iter().all(|path| unit.contains(path)));
    }

    #[test]
    fn service_settings_apply_unless_another_node_is_described() {
        for variables in ["", "CHRONIK_LOG=debug"] {
            assert!(run(variables, &[SECURED, SECRET]).starts_with("security.protocol=SASL_PLAINTEXT"));
        }
        for variables in ["CHRONIK_KAFKA_PORT=1", "CHRONIK_CONFIG=/other", "CHRONIK_IMAGE=1"] {
            assert_eq!(run(variables, &[SECURED, SECRET, ("/other", "")]), UNSECURED);
        }
        assert!(run("CHRONIK_ADMIN_PASSWORD=given", &[SECURED]).contains("\"given\""));
    }

    #[test]
    fn service_variables_apply() {
        for value in ["a$b", r"a\$b", "'a$b'", r#""a\$b""#] {
            let lines = format!("CHRONIK_ADMIN_PASSWORD={value}\n#CHRONIK_ADMIN_PASSWORD=old\n");
            assert!(run("", &[(CONFIG_FILE, ""), (ENVIRONMENT_FILE, &lines)]).contains("\"a$b\""), "{value}");
        }
    }

    #[test]
    fn missing_or_unreadable_settings_are_reported() {
        assert!(run("", &[]).contains("found no settings"));
        for path in [CONFIG_FILE, ENVIRONMENT_FILE, "/secret"] {
            let text = run("", &[(path, UNREADABLE), SECURED, SECRET]);
            assert!(text.contains(path) && text.contains("permission denied"), "{text}");
        }
    }
}
