//! Reads and changes configs and modes.

use serde_json::{Map, Value, json};

use super::{Call, ok};
use crate::batch::Batch;
use crate::config::{Config, LEVEL_MEMBER, Level, Mode, policy_from_name};
use crate::error::Error;
use crate::lenient;
use crate::names::{self, GLOBAL_CONTEXT, Name};
use crate::record::{self, Key};
use crate::state::Filter;
use crate::{Action, Outcome, Response};

/// The boolean members of a config. The registry stores some members only for other registries.
const FLAGS: [&str; 4] = ["normalize", "validateFields", "validateNewSchemas", "validateRules"];
/// The other members that a request may set, besides the level.
const MEMBERS: [&str; 8] = [
    "alias",
    "aliasForDeks",
    "compatibilityPolicy",
    "compatibilityGroup",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];

type Members = Map<String, Value>;

/// Whether a scope is the registry or the global context. Both always have a config and a mode.
fn is_global(name: &str) -> bool {
    name.is_empty() || names::split(name) == (GLOBAL_CONTEXT, "")
}

fn mode_response(mode: Mode) -> Response {
    ok(&json!({ "mode": mode.name() }))
}

impl Call<'_> {
    /// A caller may read the config and the mode of each scope that applies to one of its subjects.
    fn require_read(&self, name: &str) -> Result<(), Error> {
        if is_global(name) || (names::is_scope(name) && self.is_scope_visible(name)) {
            return Ok(());
        }
        self.require(Action::Read, name)
    }

    fn inherits(&self, name: &str) -> bool {
        is_global(name) || self.query.flag("defaultToGlobal")
    }

    /// The response with a config. Clients expect a level, so it has the one that applies.
    fn config_response(&self, name: &str, mut members: Members) -> Response {
        members.insert(LEVEL_MEMBER.to_owned(), self.state.config(name).level().name().into());
        ok(&members)
    }

    pub(super) fn config(&self, name: &str) -> Result<Response, Error> {
        self.require_read(name)?;
        let own = self.state.own_config(name).map(|config| config.members.clone());
        if !self.inherits(name) {
            let missing = || {
                Error::new(
                    40408,
                    format!("Subject '{name}' does not have subject-level compatibility configured"),
                )
            };
            return Ok(self.config_response(name, own.ok_or_else(missing)?));
        }
        let inherited = self.state.config(name).0.into_iter().rev().flat_map(|config| config.members.clone());
        let members = inherited.filter(|(member, _)| member != "alias").chain(own.unwrap_or_default());
        Ok(self.config_response(name, members.collect()))
    }

    /// The valid members of a request, with the level under its stored name. `null` removes a member.
    fn config_update(&self, name: &str) -> Result<Members, Error> {
        let mut members: Members = self.body(422)?;
        let level = members.remove(LEVEL_MEMBER).filter(|level| !level.is_null());
        let level = members.remove("compatibility").or(level);
        members.retain(|member, _| MEMBERS.contains(&member.as_str()) || FLAGS.contains(&member.as_str()));
        let flags =
            members.iter_mut().filter(|(member, value)| FLAGS.contains(&member.as_str()) && !value.is_null());
        for (member, value) in flags {
            let invalid = || Error::new(422, format!("The member {member} is invalid. Use true or false."));
            *value = lenient::boolean(value).ok_or_else(invalid)?.into();
        }
        if level == Some(Value::Null) {
            members.insert(LEVEL_MEMBER.to_owned(), Value::Null);
        } else if let Some(level) = level {
            let invalid = || {
                Error::new(
                    42203,
                    format!("Invalid compatibility level. Use one of {}.", Level::NAMES.join(", ")),
                )
            };
            let level = level.as_str().and_then(Level::from_name).ok_or_else(invalid)?;
            members.insert(LEVEL_MEMBER.to_owned(), level.name().into());
        }
        let invalid = |cause: String| {
            Error::new(422, format!("A member of the config is invalid: {}", crate::error::excerpt(&cause)))
        };
        let settings = Config::new(members.clone()).map_err(invalid)?.settings;
        if settings.compatibility_policy.is_some_and(|policy| policy_from_name(&policy).is_none()) {
            return Err(Error::new(42203, "Invalid compatibility policy. Use STRICT or LENIENT."));
        }
        for rule_set in [settings.default_rule_set, settings.override_rule_set].iter().flatten() {
            rule_set.check()?;
        }
        if let Some(alias) = settings.alias.filter(|alias| !alias.is_empty()) {
            let target = names::qualify(names::context_of(name), &alias);
            self.check_name(&target, names::check_subject)?;
            self.require(Action::Read, &target)?;
        }
        Ok(members)
    }

    /// Sets the members of the request, and keeps the others.
    pub(super) fn set_config(&self, name: &Name) -> Result<Outcome, Error> {
        self.require_configure(name)?;
        self.check_name(name, names::check_scope)?;
        let mut update = self.config_update(name)?;
        self.require_writable(name)?;
        let mut batch = Batch::begin(self.environment)?;
        let mut members = self.state.own_config(name).map_or_default(|config| config.members.clone());
        members.extend(update.clone());
        members.retain(|_, value| !value.is_null());
        batch.put(Key::Config(name.clone()), record::config_value(name, &members));
        batch.check_size("The config", "Use less metadata and fewer rules.")?;

        let changes =
            update.iter().map(|(member, value)| match value.as_str().filter(|_| member == LEVEL_MEMBER) {
                Some(level) => format!("{member}={level}"),
                None => member.clone(),
            });
        let summary = format!(
            "Set the config of {}: {}",
            names::describe(name),
            changes.collect::<Vec<_>>().join(", ")
        );
        update.retain(|_, value| !value.is_null());
        if let Some(level) = update.remove(LEVEL_MEMBER) {
            update.insert("compatibility".to_owned(), level);
        }
        Ok(batch.finish(ok(&update), summary))
    }

    pub(super) fn delete_config(&self, name: &Name) -> Result<Outcome, Error> {
        self.require_configure(name)?;
        let Some(config) = self.state.own_config(name) else {
            return Self::nothing_to_delete(name, self.config_response(name, Members::new()));
        };
        self.require_writable(name)?;
        let mut batch = Batch::begin(self.environment)?;
        batch.remove(Key::Config(name.clone()));
        let summary = format!("Deleted the config of {}", names::describe(name));
        Ok(batch.finish(self.config_response(name, config.members.clone()), summary))
    }

    fn nothing_to_delete(name: &str, default: Response) -> Result<Outcome, Error> {
        if is_global(name) { Ok(Outcome::Respond(default)) } else { Err(Error::subject_not_found(name)) }
    }

    pub(super) fn mode(&self, name: &str) -> Result<Response, Error> {
        self.require_read(name)?;
        let mode = self.state.mode(name);
        if self.inherits(name) || mode == Mode::ReadOnlyOverride || self.state.own_mode(name).is_some() {
            return Ok(mode_response(mode));
        }
        Err(Error::new(40409, format!("Subject '{name}' does not have subject-level mode configured")))
    }

    pub(super) fn set_mode(&self, name: &Name) -> Result<Outcome, Error> {
        let body = self.body::<Members>(422);
        let mode = body.as_ref().ok().and_then(|body| Mode::from_name(body.get("mode")?.as_str()?));
        if mode == Some(Mode::Import) {
            self.require_cluster("set the mode IMPORT")?;
        } else {
            self.require_configure(name)?;
        }
        self.check_name(name, names::check_scope)?;
        body?;
        let mode = mode.ok_or_else(|| {
            Error::new(42204, "Invalid mode. Use READWRITE, READONLY, READONLY_OVERRIDE or IMPORT.")
        })?;
        let mut batch = Batch::begin(self.environment)?;
        let affected = if is_global(name) { "" } else { &**name };
        if mode == Mode::Import
            && self.state.mode(name) != Mode::Import
            && !self.query.flag("force")
            && self.state.subjects_in(affected).any(|(_, subject)| subject.matches(Filter::Live))
        {
            return Err(Error::not_permitted(
                "Cannot import since found existing subjects. Add force=true to import beside them.",
            ));
        }
        batch.put(Key::Mode(name.clone()), record::mode_value(name, mode));
        batch.check_size("The mode", "")?;
        Ok(batch.finish(
            mode_response(mode),
            format!("Set the mode of {} to {}", names::describe(name), mode.name()),
        ))
    }

    /// With `recursive`, the subjects of a context lose their modes too.
    pub(super) fn delete_mode(&self, name: &Name) -> Result<Outcome, Error> {
        self.require_configure(name)?;
        let is_recursive = names::is_scope(name) && self.query.flag("recursive");
        let subjects: Vec<_> = self.state.subjects_with_modes(name).take_while(|_| is_recursive).collect();
        let is_denied = |subject: &&Name| !self.environment.permissions.authorize(Action::Configure, subject);
        if let Some(subject) = subjects.iter().copied().find(is_denied) {
            let remedy = "Grant ALTER_CONFIGS on each subject that has a mode, with `chronik acl create --subject SUBJECT`.";
            return Err(if self.is_visible(subject) {
                Error::denied(Action::Configure, subject)
            } else {
                Error::new(
                    40301,
                    format!(
                        "Not authorized to configure all subjects of {}. {remedy}",
                        names::describe(name)
                    ),
                )
            });
        }
        let own = self.state.own_mode(name);
        let old = own.or_else(|| is_global(name).then(|| self.state.mode(name)));
        let response = ok(&json!({ "mode": old.map(Mode::name) }));
        if own.is_none() && subjects.is_empty() {
            return if is_recursive {
                Ok(Outcome::Respond(response))
            } else {
                Self::nothing_to_delete(name, response)
            };
        }
        let mut batch = Batch::begin(self.environment)?;
        for removed in subjects.iter().copied().chain(own.map(|_| name)) {
            batch.remove(Key::Mode(removed.clone()));
        }
        let others = if is_recursive {
            format!(", and the modes of its subjects: {}", subjects.len())
        } else {
            String::new()
        };
        Ok(batch.finish(response, format!("Deleted the mode of {}{others}", names::describe(name))))
    }
}
