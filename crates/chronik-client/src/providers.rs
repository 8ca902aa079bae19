//! Kafka's config providers (KIP-297, KIP-421), which replace placeholders such as `${env:PASSWORD}` in settings.
//!
//! Kafka keeps a placeholder that it cannot resolve, so that it becomes the password. Here that is an error.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};

use chronik_regex::Regex;
use chronik_types::text::{EncodingError, decode_properties, decode_unicode};
use thiserror::Error;

use crate::properties::parse_properties;

/// The setting that lists the providers, and the prefix of their own settings.
const PROVIDERS: &str = "config.providers";
const PACKAGE: &str = "org.apache.kafka.common.config.provider";
/// The customary provider names, with their classes.
const CUSTOMARY_NAMES: [(&str, &str); 4] = [
    ("env", "EnvVarConfigProvider"),
    ("file", "FileConfigProvider"),
    ("dir", "DirectoryConfigProvider"),
    ("directory", "DirectoryConfigProvider"),
];

/// Looks up an environment variable.
pub type VariableLookup<'a> = &'a dyn Fn(&str) -> Option<String>;
/// Reads a file.
pub type FileReader<'a> = &'a mut dyn FnMut(&Path) -> io::Result<Vec<u8>>;

/// Why a provider cannot be configured or a placeholder cannot be resolved. It never contains a resolved value.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{setting} {problem}")]
pub struct ProviderError {
    /// The setting at fault.
    pub setting: String,
    /// The cause and the remedy, to follow the setting's name.
    pub problem: String,
}

/// The providers that `config.providers` declares, by name.
#[derive(Debug, Default)]
pub struct ConfigProviders(BTreeMap<String, Provider>);

#[derive(Debug)]
enum Provider {
    /// Listed, but without a class.
    Incomplete,
    Environment {
        allowlist: Option<Regex>,
    },
    File {
        allowed_paths: Vec<PathBuf>,
    },
    Directory {
        allowed_paths: Vec<PathBuf>,
    },
}

/// Whether a setting configures the providers themselves.
pub fn is_provider_setting(name: &str) -> bool {
    name.strip_prefix(PROVIDERS).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Whether a setting's name marks its value as a credential.
pub fn is_secret_setting(name: &str) -> bool {
    const ENDS: [&str; 9] = [
        ".password",
        ".passphrase",
        ".secret",
        ".key",
        ".key.pem",
        ".token",
        "basic.auth.user.info",
        "sasl.jaas.config",
        "sasl.oauthbearer.config",
    ];
    ENDS.iter().any(|end| name.ends_with(end))
}

/// Resolves the placeholders in all values, and removes the providers' own settings.
pub fn resolve_placeholders(
    properties: &mut BTreeMap<String, String>,
    variable: VariableLookup<'_>,
    read: FileReader<'_>,
) -> Result<(), ProviderError> {
    let providers = ConfigProviders::new(properties)?;
    properties.retain(|name, _| !is_provider_setting(name));
    for (name, value) in properties {
        *value = providers
            .resolve(value, is_secret_setting(name), variable, read)
            .map_err(|problem| ProviderError { setting: name.clone(), problem })?;
    }
    Ok(())
}

impl ConfigProviders {
    /// Reads `config.providers`, `config.providers.NAME.class` and `config.providers.NAME.param.*`.
    pub fn new(properties: &BTreeMap<String, String>) -> Result<Self, ProviderError> {
        let names = properties.get(PROVIDERS).into_iter().flat_map(|list| list.split(',')).map(str::trim);
        let providers = names.filter(|name| !name.is_empty());
        let providers = providers.map(|name| Ok((name.to_owned(), Provider::new(name, properties)?)));
        providers.collect::<Result<_, _>>().map(Self)
    }

    /// Replaces each `${provider:[path:]key}` in `text`. An error completes a sentence that starts with the setting.
    ///
    /// Text that names no declared provider stays as it is, unless it is in a secret and evidently meant as a
    /// placeholder: a random password may contain the same characters.
    pub fn resolve(
        &self,
        text: &str,
        is_secret: bool,
        variable: VariableLookup<'_>,
        read: FileReader<'_>,
    ) -> Result<String, String> {
        let mut resolved = String::with_capacity(text.len());
        let mut rest = text;
        while let Some((before, (inner, after))) =
            rest.split_once("${").and_then(|(before, tail)| Some((before, tail.split_once('}')?)))
        {
            resolved.push_str(before);
            rest = after;
            let value = match inner.split_once(':').map(|(name, rest)| (name, rest, self.0.get(name))) {
                Some((name, reference, Some(provider))) => {
                    let (path, key) = reference.split_once(':').unwrap_or(("", reference));
                    provider
                        .get(name, path, key, variable, read)
                        .map_err(|cause| format!("has the placeholder ${{{inner}}}, but {cause}"))?
                }
                Some((name, _, None)) if is_secret && self.is_evident(name, before, after) => {
                    return Err(format!(
                        "has a placeholder for the provider '{name}', which is not declared; add {name} to \
                         {PROVIDERS}, and {}",
                        class_remedy(name)
                    ));
                }
                Some((_, _, None)) | None => format!("${{{inner}}}"),
            };
            resolved.push_str(&value);
        }
        resolved.push_str(rest);
        Ok(resolved)
    }

    /// Whether `${name:…}` between `before` and `after` is meant as a placeholder.
    fn is_evident(&self, name: &str, before: &str, after: &str) -> bool {
        let is_whole_value = (before.trim().is_empty() || before.ends_with(['"', '\'']))
            && (after.trim().is_empty() || after.starts_with(['"', '\'']));
        is_whole_value || !self.0.is_empty() || CUSTOMARY_NAMES.iter().any(|(known, _)| *known == name)
    }
}

fn class_remedy(name: &str) -> String {
    match CUSTOMARY_NAMES.iter().find(|(known, _)| *known == name) {
        Some((_, class)) => format!("set {PROVIDERS}.{name}.class={PACKAGE}.{class}"),
        None => format!(
            "set {PROVIDERS}.{name}.class to EnvVarConfigProvider, FileConfigProvider or DirectoryConfigProvider \
             in {PACKAGE}"
        ),
    }
}

impl Provider {
    fn new(name: &str, properties: &BTreeMap<String, String>) -> Result<Self, ProviderError> {
        let setting = |suffix: &str| format!("{PROVIDERS}.{name}.{suffix}");
        let value = |suffix: &str| properties.get(&setting(suffix)).map(|text| text.trim());
        let error = |suffix: &str, problem: String| ProviderError { setting: setting(suffix), problem };
        let allowed_paths = || {
            let list = value("param.allowed.paths").unwrap_or_default().split(',').map(str::trim);
            let absolute = |path: &str| {
                let problem = || format!("contains the relative path '{path}'; use absolute paths");
                let is_absolute = Path::new(path).is_absolute();
                is_absolute
                    .then(|| normalize(Path::new(path)))
                    .ok_or_else(|| error("param.allowed.paths", problem()))
            };
            list.filter(|path| !path.is_empty()).map(absolute).collect::<Result<Vec<_>, _>>()
        };
        let Some(class) = value("class").filter(|class| !class.is_empty()) else {
            return Ok(Self::Incomplete);
        };
        match class.strip_prefix(PACKAGE) {
            Some(".EnvVarConfigProvider") => {
                let compile = |pattern: &str| {
                    Regex::java_whole(pattern).ok_or_else(|| {
                        let problem =
                            format!("is '{pattern}', and should be a regular expression in Java's syntax");
                        error("param.allowlist.pattern", problem)
                    })
                };
                Ok(Self::Environment {
                    allowlist: value("param.allowlist.pattern").map(compile).transpose()?,
                })
            }
            Some(".FileConfigProvider") => Ok(Self::File { allowed_paths: allowed_paths()? }),
            Some(".DirectoryConfigProvider") => Ok(Self::Directory { allowed_paths: allowed_paths()? }),
            Some(_) | None => Err(error(
                "class",
                format!(
                    "is '{class}', but Chronik cannot run Java plugins; supply the values in variables or files, \
                     and {}",
                    class_remedy(name)
                ),
            )),
        }
    }

    fn get(
        &self,
        name: &str,
        path: &str,
        key: &str,
        variable: VariableLookup<'_>,
        read: FileReader<'_>,
    ) -> Result<String, String> {
        let allowed = |allowed_paths: &[PathBuf]| {
            if path.is_empty() {
                return Err(format!("it has no path; write ${{{name}:PATH:{key}}}"));
            }
            if allowed_paths.is_empty() {
                return Ok(PathBuf::from(path));
            }
            let normal = normalize(Path::new(path));
            if allowed_paths.iter().any(|allowed| normal.starts_with(allowed)) {
                Ok(normal)
            } else {
                Err(format!("{path} is not allowed; add it to {PROVIDERS}.{name}.param.allowed.paths"))
            }
        };
        match self {
            Self::Incomplete => Err(format!("the provider has no class; {}", class_remedy(name))),
            Self::Environment { .. } if !path.is_empty() => {
                Err(format!("this provider takes no path or default; write ${{{name}:VARIABLE}}"))
            }
            Self::Environment { allowlist: Some(allowlist) } if allowlist.matches_name(key) != Ok(true) => {
                Err(format!(
                    "{key} is not allowed; change {PROVIDERS}.{name}.param.allowlist.pattern to match it"
                ))
            }
            Self::Environment { .. } => {
                variable(key).ok_or_else(|| format!("the variable {key} is not set; set it"))
            }
            Self::File { allowed_paths } => {
                let text = read_text(&allowed(allowed_paths)?, read, decode_properties)?;
                // The parser's message would quote part of a value.
                let mut properties = parse_properties(&text).map_err(|(line, _)| {
                    format!("line {line} of {path} has an invalid \\u escape; write a backslash as \\\\")
                })?;
                properties.remove(key).ok_or_else(|| format!("{path} has no key {key}; add it"))
            }
            Self::Directory { .. } if key.contains('/') || matches!(key, "" | "." | "..") => {
                Err(format!("'{key}' is not a file name; write ${{{name}:DIRECTORY:FILE}}"))
            }
            Self::Directory { allowed_paths } => {
                read_text(&allowed(allowed_paths)?.join(key), read, decode_unicode)
            }
        }
    }
}

fn read_text(
    path: &Path,
    read: FileReader<'_>,
    decode: fn(&[u8]) -> Result<String, EncodingError>,
) -> Result<String, String> {
    let shown = path.display();
    let bytes = read(path)
        .map_err(|error| format!("{shown} cannot be read: {error}; check the path and its permissions"))?;
    // The decoder's message would show a byte of a secret.
    let text =
        decode(&bytes).map_err(|_| format!("{shown} is neither UTF-8 nor UTF-16; save it as UTF-8"))?;
    if text.contains('\0') {
        return Err(format!("{shown} has a NUL byte, so it is not text; save it as UTF-8"));
    }
    Ok(text)
}

/// Removes `.` and `..` without following links, as Java's `Path.normalize` does.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::*;

    const DECLARED: &str = "config.providers=env, file,dir\n\
        config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
        config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider\n\
        config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider\n";

    /// Resolves `a.password=VALUE` after these lines.
    fn resolved(lines: &str, value: &str) -> Result<String, String> {
        let mut properties = parse_properties(&format!("{lines}\na.password={value}")).unwrap();
        let variable = |name: &str| match name {
            "PW" => Some("hunter2".to_owned()),
            "NESTED" => Some("${env:PW}".to_owned()),
            _ => None,
        };
        let mut read = |path: &Path| match path.to_str() {
            Some("/s/all.properties") => Ok("\u{feff}pw = hunter\\u0032\r\n".into()),
            Some("/s/pw") => Ok(b"hunter2\n".to_vec()),
            Some("/s/broken") => Ok(b"pw=\\uhunter2".to_vec()),
            Some("/s/latin1") => Ok(b"hunt\xf6".to_vec()),
            Some("/s/nul") => Ok(b"pw=hunter2\0".to_vec()),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        resolve_placeholders(&mut properties, &variable, &mut read).map_err(|error| error.to_string())?;
        assert_eq!(properties.len(), 1);
        Ok(properties.remove("a.password").unwrap())
    }

    fn assert_refused(lines: &str, value: &str, part: &str) {
        let message = resolved(lines, value).expect_err(value);
        assert!(message.contains(part) && !message.contains("hunt"), "{message}");
    }

    #[test]
    fn placeholders_are_replaced_once() {
        for (value, expected) in [
            ("${env:PW}", "hunter2"),
            ("a=\"${env:PW}\" b=${file:/s/all.properties:pw};", "a=\"hunter2\" b=hunter2;"),
            ("${dir:/s:pw}", "hunter2\n"),
            ("${env:NESTED}", "${env:PW}"),
            ("${name} $1 ${", "${name} $1 ${"),
        ] {
            assert_eq!(resolved(DECLARED, value).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn unresolved_placeholder_is_an_error() {
        for (value, part) in [
            (
                "${env:OTHER}",
                "a.password has the placeholder ${env:OTHER}, but the variable OTHER is not set",
            ),
            ("${env:PW:-default}", "takes no path"),
            ("${file:/s/all.properties:other}", "has no key other"),
            ("${file:/missing:pw}", "/missing cannot be read"),
            ("${file:pw}", "no path"),
            ("${file:/s/broken:pw}", "line 1 of /s/broken"),
            ("${dir:/s:latin1}", "save it as UTF-8"),
            ("${dir:/s:nul}", "has a NUL byte"),
            ("${file:/s/nul:pw}", "has a NUL byte"),
            ("${dir:/:s/pw}", "not a file name"),
            ("x${vault:a:b}", "'vault', which is not declared"),
        ] {
            assert_refused(DECLARED, value, part);
        }
        assert_refused("", "x${env:PW}", "config.providers.env.class=org.apache");
        assert_refused("", "${vault:a:b}", "not declared");
        assert_refused("config.providers=env", "${env:PW}", "has no class");
        assert_refused(
            "config.providers=v\nconfig.providers.v.class=com.example.Vault",
            "x",
            "cannot run Java",
        );
    }

    #[test]
    fn password_that_only_resembles_a_placeholder_is_kept() {
        assert_eq!(resolved("", "k${7:q}z").as_deref(), Ok("k${7:q}z"));
    }

    #[test]
    fn allowlist_and_allowed_paths_restrict_the_providers() {
        let with = |line: &str| format!("{DECLARED}config.providers.{line}");
        assert!(resolved(&with("env.param.allowlist.pattern=A|P."), "${env:PW}").is_ok());
        assert_refused(&with("env.param.allowlist.pattern=P"), "${env:PW}", "PW is not allowed");
        assert_refused(&with("env.param.allowlist.pattern=(?!P).*"), "${env:PW}", "PW is not allowed");
        assert_refused(&with("env.param.allowlist.pattern=P)|(W"), "x", "regular expression");
        assert!(resolved(&with("dir.param.allowed.paths=/t,/s"), "${dir:/t/../s:pw}").is_ok());
        assert_refused(&with("dir.param.allowed.paths=/t"), "${dir:/t/../s:pw}", "not allowed");
        assert_refused(
            &with("file.param.allowed.paths=/s/all"),
            "${file:/s/all.properties:pw}",
            "not allowed",
        );
        assert_refused(&with("file.param.allowed.paths=s"), "x", "use absolute paths");
    }
}
