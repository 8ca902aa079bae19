//! A profile in `~/.aws/config` and `~/.aws/credentials`. Variables take precedence over it.

use std::collections::BTreeMap;
use std::io;

use super::{ProfileKeys, Settings, read_text};
use crate::location::Provider;
use crate::variables::Variables;

const NAME_VARIABLES: [&str; 2] = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"];
const FILE_VARIABLES: [&str; 2] = ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"];
/// The properties of each supported source of credentials. The first two are required.
const SOURCES: [[&str; 3]; 2] = [
    ["role_arn", "web_identity_token_file", "role_session_name"],
    ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"],
];
/// The properties that select another source.
const OTHER_SOURCES: [&str; 5] =
    ["role_arn", "sso_session", "sso_start_url", "login_session", "credential_process"];

/// Properties by name. A nested one is named `parent.child`.
pub(super) type Properties = BTreeMap<String, String>;

/// Adds the variables that the profile implies.
pub(super) fn apply(settings: &mut Settings) {
    let variables = &settings.variables;
    let (named, lacks_credentials) = (variables.first(&NAME_VARIABLES), !variables.has_s3_credentials());
    let selector = named.or_else(|| variables.first(&FILE_VARIABLES)).map(|(variable, _)| variable);
    let name = named.map_or("default", |(_, name)| name);
    let subject = format!("the AWS profile '{}' ({})", name.escape_debug(), selector.unwrap_or("in ~/.aws"));
    let is_needed = lacks_credentials && selector.is_some();
    let profile = match read(variables, name) {
        Ok(Some(profile)) => profile,
        Ok(None) if named.is_some() => {
            let remedy =
                "correct the name, or name its file in AWS_SHARED_CREDENTIALS_FILE or AWS_CONFIG_FILE";
            return settings
                .report(is_needed && name != "default", format!("{subject} does not exist; {remedy}"));
        }
        Err(cause) if selector.is_some() => {
            return settings.report(is_needed, format!("cannot read {subject}: {cause}"));
        }
        Ok(None) | Err(_) => return,
    };
    let keys = ProfileKeys::new(variables, name, &profile);
    let lacked_key = variables.get("AWS_ACCESS_KEY_ID").is_none();
    if lacks_credentials && let Err(cause) = apply_credentials(&profile, &mut settings.variables) {
        let remedy = "use a profile with access keys or a web identity, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        return settings.report(is_needed, format!("{subject} {cause}; {remedy}"));
    }
    settings.profile_keys =
        keys.filter(|_| lacked_key && settings.variables.get("AWS_ACCESS_KEY_ID").is_some());
    let variables = &mut settings.variables;
    let endpoint = profile.get("s3.endpoint_url").or_else(|| profile.get("endpoint_url"));
    let endpoint = endpoint.filter(|_| variables.first(Provider::S3.endpoint_variables()).is_none());
    // A profile that merely exists must not redirect a client that has its credentials from elsewhere.
    if selector.is_none() && !(lacks_credentials && variables.has_s3_credentials()) {
        if endpoint.is_some() {
            settings.report(
                false,
                format!("the endpoint_url of {subject} is not used; set AWS_PROFILE to use it"),
            );
        }
        return;
    }
    for (variable, value) in [("AWS_ENDPOINT_URL", endpoint), ("AWS_DEFAULT_REGION", profile.get("region"))] {
        if let Some(value) = value {
            variables.set_default(variable, value);
        }
    }
    for property in ["ca_bundle", "use_dualstack_endpoint", "use_fips_endpoint"] {
        if let Some(value) = profile.get(property) {
            variables.set_default(&variable_of(property), value);
        }
    }
}

fn variable_of(property: &str) -> String {
    format!("AWS_{}", property.trim_start_matches("aws_").to_ascii_uppercase())
}

/// A profile without credentials leaves them to the machine's role.
fn apply_credentials(profile: &Properties, variables: &mut Variables) -> Result<(), String> {
    let has = |property: &&str| profile.contains_key(*property);
    // Half a key pair is a mistake, which the library reports.
    if variables.first(&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]).is_some() {
        return Ok(());
    }
    // Keys beside a role only serve to assume it.
    let source = SOURCES.iter().find(|source| source.iter().take(2).any(has));
    let missing = source.and_then(|source| source.iter().take(2).find(|property| !has(property)));
    match (source, missing, OTHER_SOURCES.into_iter().find(has)) {
        (Some(source), None, _) => {
            for property in source {
                variables.set(&variable_of(property), profile.get(*property).map_or("", String::as_str));
            }
            Ok(())
        }
        (_, _, Some(other)) => Err(format!("gets its credentials through {other}, which is not supported")),
        (_, Some(missing), None) => Err(format!("lacks {missing}")),
        (None, None, None) => Ok(()),
    }
}

/// Merges a profile's sections in both files.
pub(super) fn read(variables: &Variables, name: &str) -> Result<Option<Properties>, String> {
    let mut config = parse(&read_file(variables, "AWS_CONFIG_FILE", "~/.aws/config")?);
    let mut credentials = parse(&read_file(variables, "AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")?);
    let configured = config.remove(&format!("profile {name}")).or_else(|| config.remove(name));
    let services =
        configured.as_ref().and_then(|it| config.remove(&format!("services {}", it.get("services")?)));
    let sections = [configured, services, credentials.remove(name)].into_iter().flatten();
    Ok(sections.reduce(|earlier, later| earlier.into_iter().chain(later).collect()))
}

/// A file that no variable names may be missing.
fn read_file(variables: &Variables, variable: &str, default: &str) -> Result<String, String> {
    let given = variables.get(variable).unwrap_or(default);
    let path = match (given.strip_prefix("~/"), variables.get("HOME")) {
        (Some(rest), Some(home)) => format!("{home}/{rest}"),
        _ => given.to_owned(),
    };
    read_text(&path).or_else(|error| {
        // The config file is optional even if it is named.
        let is_optional = variable == "AWS_CONFIG_FILE" && error.kind() == io::ErrorKind::NotFound;
        if is_optional || variables.get(variable).is_none() {
            Ok(String::new())
        } else {
            Err(format!("{error}; check the file in {variable}"))
        }
    })
}

/// The sections of a file. Unlike in other INI files, the lines indented below an empty property belong to it.
fn parse(text: &str) -> BTreeMap<String, Properties> {
    let mut sections = BTreeMap::<String, Properties>::new();
    let (mut section, mut parent) = (String::new(), None::<(usize, String)>);
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        let words = line.split_whitespace().take_while(|word| !word.starts_with(['#', ';']));
        let line = words.collect::<Vec<_>>().join(" ");
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            (section, parent) = (name.trim().replace(['"', '\''], ""), None);
            sections.entry(section.clone()).or_default();
        } else if let Some((name, value)) = line.split_once('=') {
            let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
            parent.take_if(|(outer, _)| indent <= *outer);
            if value.is_empty() {
                parent.get_or_insert((indent, name));
            } else {
                let name = parent.as_ref().map(|(_, parent)| format!("{parent}.{name}")).unwrap_or(name);
                sections.entry(section.clone()).or_default().insert(name, value.to_owned());
            }
        }
    }
    sections
}
