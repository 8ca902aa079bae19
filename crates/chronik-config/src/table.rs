//! The form of a row, and the code that is generated from the rows.

use crate::{AllowedValues, Invalid, SETTINGS, Value, ValueType};

/// Where a setting can be changed, and when the change takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only at startup.
    Static,
    /// Also at run time, for one broker or for all.
    Dynamic,
    /// Also at run time, for one broker.
    PerBroker,
    /// Also at run time, for all brokers.
    ClusterWide,
    /// Also as a dynamic config, which takes effect after a restart.
    AfterRestart,
    /// Only at startup. A dynamic change is accepted, as in Kafka, but has no effect.
    Accepted,
}

/// The definition of one setting.
#[derive(Clone, Copy, Debug)]
pub struct SettingDef {
    /// Its name, as in the file.
    pub name: &'static str,
    /// Its heading in the help and the documentation.
    pub section: &'static str,
    /// The default as text; empty if there is none.
    pub default: &'static str,
    /// Its description.
    pub doc: &'static str,
    /// The type of its value.
    pub value_type: ValueType,
    /// The minimum and maximum of a numeric setting.
    pub range: (i64, i64),
    /// Where it can be changed.
    pub scope: Scope,
    /// Kafka's name for it, if different. The alias is accepted wherever the name is.
    pub alias: Option<&'static str>,
    /// The description of the default in the documentation, if `default` alone would mislead.
    pub shown: Option<&'static str>,
    /// The values of its dynamic configs, if the type and the range do not define them. Text without it must have no
    /// control characters at startup.
    pub(crate) allowed: Option<AllowedValues>,
    /// The name and the description of the topic config that overrides it.
    pub topic: Option<(&'static str, &'static str)>,
    /// The group config that overrides it.
    pub group: Option<&'static str>,
    /// The setting that this one gives in a coarser unit, and the factor between the units.
    pub unit_of: Option<(&'static str, i64)>,
}

impl SettingDef {
    /// The parts that a row may leave out.
    pub(crate) const BLANK: Self = Self {
        name: "",
        section: "",
        default: "",
        doc: "",
        value_type: ValueType::Text,
        range: (i64::MIN, i64::MAX),
        scope: Scope::Static,
        alias: None,
        shown: None,
        allowed: None,
        topic: None,
        group: None,
        unit_of: None,
    };

    /// The setting of this name or alias.
    pub fn find(name: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|def| def.name == name || def.alias == Some(name))
    }

    /// The environment variable that sets it.
    pub fn env_name(&self) -> String {
        env_name(self.name)
    }

    /// The command-line flag that sets it, without its dashes.
    pub fn flag_name(&self) -> String {
        flag_name(self.name)
    }

    /// Whether its value must never be displayed.
    pub fn is_secret(&self) -> bool {
        self.value_type == ValueType::Secret
    }

    /// Whether it applies only to a node with remote storage.
    pub fn needs_bucket(&self) -> bool {
        self.section == "Remote storage"
    }

    /// Describes the valid values.
    pub fn form(&self) -> String {
        self.value_type.form(self.range)
    }

    /// The text of `doc` on one line.
    pub fn doc_line(&self) -> String {
        self.doc.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// The default as the documentation shows it.
    pub fn default_text(&self) -> &'static str {
        match self.shown {
            Some(shown) => shown,
            None if self.default.is_empty() => "none",
            None => self.default,
        }
    }

    /// Checks a value that is given at startup against the row's limits.
    pub fn check(&self, text: &str) -> Result<(), Invalid> {
        let is_valid = match (self.value_type, self.allowed) {
            (ValueType::Integer, _) => {
                text.parse().is_ok_and(|it: i64| self.range.0 <= it && it <= self.range.1)
            }
            (ValueType::Number, _) => self.allowed_values().normalize(self.name, text).is_ok(),
            (ValueType::Text, None) => !text.contains(char::is_control),
            _ => true,
        };
        if is_valid || text.is_empty() { Ok(()) } else { Err(None) }
    }

    /// Checks and parses a value that is given at startup.
    pub fn parse<T: Value>(&self, text: &str) -> Result<T, Invalid> {
        self.check(text).and_then(|()| T::parse(text))
    }

    /// The valid values of its dynamic configs.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        reason = "bounds are small or mean unbounded"
    )]
    pub const fn allowed_values(&self) -> AllowedValues {
        let (min, max) = self.range;
        match (self.allowed, self.value_type) {
            (Some(allowed), _) => allowed,
            (_, ValueType::Boolean) => AllowedValues::Boolean,
            (_, ValueType::Integer) if max <= i32::MAX as i64 => AllowedValues::Int(min as i32, max as i32),
            (_, ValueType::Integer) => AllowedValues::Long(min, max),
            (_, ValueType::Number) if max == i64::MAX => AllowedValues::Double(min as f64, f64::MAX),
            (_, ValueType::Number) => AllowedValues::Double(min as f64, max as f64),
            (_, ValueType::OneOf(words)) => AllowedValues::OneOf(words),
            (_, ValueType::ListOf(words)) => AllowedValues::ListOf(words),
            _ => AllowedValues::Text,
        }
    }

    /// This setting and those that give it in coarser units, finest first.
    pub fn units(&self) -> impl Iterator<Item = &Self> {
        let coarser = SETTINGS.iter().filter(|def| def.unit_of.is_some_and(|(name, _)| name == self.name));
        std::iter::once(self).chain(coarser)
    }

    /// Its value, converted from the finest unit that has one. −1 is preserved.
    pub fn resolve_units<'a>(&self, text_of: impl Fn(&Self) -> &'a str) -> Option<i64> {
        self.units().find_map(|def| {
            let count: i64 = text_of(def).parse().ok()?;
            Some(count.saturating_mul(def.unit_of.map_or(1, |(_, factor)| factor)).max(-1))
        })
    }

    /// The value that applies if nothing is set. A number without a default in any unit has its maximum.
    pub fn effective_default(&self) -> String {
        if self.default.is_empty() && self.value_type == ValueType::Integer {
            self.resolve_units(|def| def.default).unwrap_or(self.range.1).to_string()
        } else {
            self.default.to_owned()
        }
    }
}

/// The environment variable for the setting of this name.
pub fn env_name(name: &str) -> String {
    format!("CHRONIK_{}", name.to_ascii_uppercase().replace('.', "_"))
}

/// The flag for the setting of this name, without its dashes.
pub fn flag_name(name: &str) -> String {
    name.replace('.', "-")
}

// The generated code calls these two once per row. Inlined copies would only lengthen the build.
#[inline(never)]
pub(crate) fn default_value<T: Value>(name: &str, default: &str) -> T {
    let effective = || T::parse_default(&SettingDef::find(name)?.effective_default()).ok();
    let value = T::parse_default(default).ok().or_else(effective);
    value.unwrap_or_else(|| panic!("the default of {name} does not parse"))
}

#[inline(never)]
pub(crate) fn set_field<T: Value>(field: &mut T, text: &str) -> Result<(), Invalid> {
    T::parse(text).map(|value| *field = value)
}

/// Defines `SETTINGS` and `Settings` from sections of rows:
///
/// ```text
/// /// The description.
/// "name" field: Type = "default" in MIN..=MAX, alias "other.name" => Dynamic;
/// ```
///
/// Everything after the default is optional. Any optional field of [`SettingDef`] can be given like `alias`. A row has
/// a [`ValueType`] in parentheses instead of a field if it is a coarser unit, or if its type belongs to the server.
macro_rules! settings {
    ($($section:literal {$(
        $(#[doc = $doc:literal])+
        $name:literal $(($value_type:ident))? $($field:ident: $type:ty)? = $default:literal
        $(in $min:literal..=$max:expr)? $(, $key:ident $value:expr)* $(=> $scope:ident)?;
    )+})+) => {
        /// Every setting, in the order in which they are documented.
        pub static SETTINGS: &[SettingDef] = &[$($(SettingDef {
            name: $name,
            section: $section,
            default: $default,
            doc: concat!($($doc),+),
            value_type: $(<$type as Value>::TYPE)? $(ValueType::$value_type)?,
            $(range: ($min, $max),)?
            $(scope: Scope::$scope,)?
            $($key: Some($value),)*
            ..SettingDef::BLANK
        },)+)+];

        /// The values of all settings. Each field is named after its setting.
        #[derive(Clone, Debug)]
        pub struct Settings {$($($(
            #[doc = $name]
            pub $field: $type,
        )?)+)+}

        impl Settings {
            pub(crate) fn parse_defaults() -> Self {
                Self { $($($($field: default_value($name, $default),)?)+)+ }
            }

            /// Sets the field of a setting, if it has one. The range is not checked.
            pub fn set(&mut self, name: &str, text: &str) -> Result<(), Invalid> {
                match name {
                    $($($($name => set_field(&mut self.$field, text),)?)+)+
                    _ => Ok(()),
                }
            }
        }
    };
}

pub(crate) use settings;
