//! Resolves the type names in a schema and its imports, and checks that its definitions do not conflict.

use std::collections::{BTreeMap, BTreeSet};

use super::descriptor::{Enum, Field, File, Label, Message, Type, camel_case, group_names};
use super::setting::Value;
use super::types::{EnumType, Expansion, FieldType, Meaning, MessageType, Nested, Symbol, Types};
use super::wire::{self, Raw, Reader};
use super::{imports, mistakes};
use crate::error::SchemaError;
use crate::limits::MESSAGE_DEPTH_MAX;
use crate::schema::Strictness;

/// The number of `packed` in `FieldOptions`.
const PACKED: u32 = 2;
/// The number of Confluent's `field_meta` in `FieldOptions`, and that of `params` in it.
const FIELD_META: u32 = 1088;
const PARAMS: u32 = 2;

/// Qualifies the type names in `files`, of which the first is the schema.
pub(super) fn link(
    files: &mut [File],
    strictness: Strictness,
    expansion: &mut Expansion,
) -> Result<Types, SchemaError> {
    let root = Symbol {
        name: String::new(),
        meaning: Meaning::Package,
        file: 0,
        parent: 0,
        children: BTreeMap::new(),
    };
    let mut linker = Linker {
        types: Types { symbols: vec![root], ..Types::default() },
        visible: imports::visible(files),
        paths: files.iter().map(|file| file.name.clone()).collect(),
        file: 0,
        package_bytes: 0,
        is_proto3: false,
        strictness,
        expansion,
    };
    let (mut packages, main) = (Vec::new(), imports::main(files));
    for (index, file) in files.iter().enumerate() {
        linker.file = index;
        let package = linker.package(&file.package)?;
        linker.package_bytes = linker.types.full_name(package, "").len();
        let nested = linker.declare(package, &file.messages, &file.enums, &file.extensions, &[])?;
        if index == main {
            linker.types.top = nested;
        }
        packages.push(package);
    }
    for (index, (file, package)) in files.iter_mut().zip(packages).enumerate() {
        (linker.file, linker.is_proto3) = (index, file.is_proto3());
        linker.resolve(package, &mut file.messages, &mut file.extensions)?;
        for method in file.services.iter_mut().flat_map(|service| &mut service.methods) {
            for name in [&mut method.input, &mut method.output] {
                linker
                    .qualify(package, name, &method.name, |meaning| matches!(meaning, Meaning::Message(_)))?;
            }
        }
    }
    linker.types.messages.iter_mut().for_each(index_fields);
    Ok(linker.types)
}

fn index_fields(message: &mut MessageType) {
    message.fields.sort_by_key(|field| field.number);
    message.fields.dedup_by_key(|field| field.number);
    // A stored schema can repeat a name, but JSON would lose one of the values.
    let mut names = BTreeSet::new();
    for field in &mut message.fields {
        if !names.insert(field.name.clone()) {
            field.name = format!("{}#{}", field.name, field.number);
        }
    }
    let fields = message.fields.iter().enumerate();
    // Inserted last, a name takes precedence over another field's JSON name.
    message.by_name.extend(fields.clone().map(|(at, field)| (field.json_name.clone(), at)));
    message.by_name.extend(fields.map(|(at, field)| (field.name.clone(), at)));
    let required = message.fields.iter().filter(|field| field.label == Label::Required);
    message.required = required.map(|field| field.number).collect();
    let implicit = message.fields.iter().filter(|field| field.is_implicit());
    message.implicit = implicit.map(|field| field.number).collect();
}

struct Linker<'a> {
    types: Types,
    visible: BTreeSet<usize>,
    paths: Vec<String>,
    file: usize,
    package_bytes: usize,
    is_proto3: bool,
    strictness: Strictness,
    expansion: &'a mut Expansion,
}

impl Linker<'_> {
    /// Reports a mistake, unless it is in a file that a registry has already accepted.
    fn mistake(&self, cause: impl FnOnce() -> String) -> Result<(), SchemaError> {
        self.check(|| Some(cause()))
    }

    fn check(&self, find_mistake: impl FnOnce() -> Option<String>) -> Result<(), SchemaError> {
        let is_new = self.file == 0 && self.strictness == Strictness::New;
        is_new.then(find_mistake).flatten().map_or(Ok(()), |cause| Err(SchemaError(cause)))
    }

    fn package(&mut self, package: &str) -> Result<usize, SchemaError> {
        let mut parts = package.split('.').filter(|part| !part.is_empty());
        if MESSAGE_DEPTH_MAX < parts.clone().count() {
            return Err(SchemaError(format!("the package exceeds the limit of {MESSAGE_DEPTH_MAX} levels")));
        }
        parts.try_fold(0, |scope, part| match self.types.symbols[scope].children.get(part) {
            Some(known) => Ok(*known),
            None => self.add(scope, part, Meaning::Package),
        })
    }

    /// Adds a symbol. If its name is taken, lookups find the first definition.
    fn add(&mut self, scope: usize, short_name: &str, meaning: Meaning) -> Result<usize, SchemaError> {
        let (index, name) = (self.types.symbols.len(), self.types.full_name(scope, short_name));
        self.expansion.add(name.len())?;
        self.check(|| mistakes::in_length(&format!(".{name}")))?;
        if *self.types.symbols[scope].children.entry(short_name.to_owned()).or_insert(index) != index {
            self.mistake(|| format!("`{name}` is defined twice; rename one definition"))?;
        }
        self.types.symbols.push(Symbol {
            name,
            meaning,
            file: self.file,
            parent: scope,
            children: <_>::default(),
        });
        Ok(index)
    }

    fn declare(
        &mut self,
        scope: usize,
        messages: &[Message],
        enums: &[Enum],
        extensions: &[Field],
        fields: &[Field],
    ) -> Result<Nested, SchemaError> {
        let (groups, mut nested) = (group_names(fields.iter().chain(extensions)), Nested::default());
        for message in messages {
            let index = self.types.messages.len();
            let symbol = self.add(scope, &message.name, Meaning::Message(index))?;
            let is_group = groups.contains(&*message.name);
            self.types.messages.push(MessageType {
                name: self.types.symbols[symbol].name.clone(),
                package_bytes: self.package_bytes,
                is_imported: self.file != 0,
                is_map_entry: message.is_map_entry(),
                is_group,
                oneofs: message.oneofs.iter().map(|oneof| oneof.name.clone()).collect(),
                ..MessageType::default()
            });
            self.check(|| mistakes::in_message(&self.types.symbols[symbol].name, message))?;
            self.types.messages[index].nested = self.declare(
                symbol,
                &message.messages,
                &message.enums,
                &message.extensions,
                &message.fields,
            )?;
            if is_group || message.is_implied() {
                nested.implied += 1;
            } else {
                nested.written.push(index);
                nested.ordinary.extend((!message.is_map_entry()).then_some(index));
            }
        }
        for definition in enums {
            let symbol = self.add(scope, &definition.name, Meaning::Enum(self.types.enums.len()))?;
            self.check(|| mistakes::in_enum(&self.types.symbols[symbol].name, definition))?;
            let mut values = EnumType::default();
            for value in &definition.values {
                // A repeated name stands for its first number only, so that decoded JSON encodes to the same value.
                if *values.numbers.entry(value.name.clone()).or_insert(value.number) == value.number {
                    values.names.entry(value.number).or_insert_with(|| value.name.clone());
                }
            }
            self.types.enums.push(values);
        }
        for extension in extensions {
            self.add(scope, &extension.name, Meaning::Extension)?;
        }
        Ok(nested)
    }

    fn resolve(
        &mut self,
        scope: usize,
        messages: &mut [Message],
        extensions: &mut [Field],
    ) -> Result<(), SchemaError> {
        for extension in extensions {
            let mut field = self.field(scope, extension)?;
            field.name = format!("[{}]", self.types.full_name(scope, &extension.name));
            field.json_name.clone_from(&field.name);
            field.has_presence = true;
            let is_message = |meaning| matches!(meaning, Meaning::Message(_));
            if let Some(Meaning::Message(index)) =
                self.qualify(scope, &mut extension.extendee, &extension.name, is_message)?
            {
                self.types.messages[index].fields.push(field);
            }
        }
        for message in messages {
            let Some(&symbol) = self.types.symbols[scope].children.get(&message.name) else { continue };
            let Symbol { meaning: Meaning::Message(index), file, .. } = self.types.symbols[symbol] else {
                continue;
            };
            if file != self.file {
                continue;
            }
            for field in &mut message.fields {
                let mut field = self.field(symbol, field)?;
                // A stored schema can define a message twice, with other oneofs.
                field.oneof = field.oneof.filter(|oneof| *oneof < self.types.messages[index].oneofs.len());
                field.has_presence &= !self.types.messages[index].is_map_entry;
                self.types.messages[index].fields.push(field);
            }
            self.resolve(symbol, &mut message.messages, &mut message.extensions)?;
        }
        Ok(())
    }

    fn field(&mut self, scope: usize, field: &mut Field) -> Result<FieldType, SchemaError> {
        let mut target = None;
        if matches!(field.kind(), Type::Message | Type::Group | Type::Enum) {
            let is_type = |meaning| matches!(meaning, Meaning::Message(_) | Meaning::Enum(_));
            match self.qualify(scope, &mut field.type_name, &field.name, is_type)? {
                Some(Meaning::Enum(index)) => (target, field.kind) = (Some(index), Type::Enum.into()),
                Some(Meaning::Message(index)) => {
                    let kind = if field.kind() == Type::Group { Type::Group } else { Type::Message };
                    (target, field.kind) = (Some(index), kind.into());
                }
                Some(Meaning::Package | Meaning::Extension) | None => {}
            }
        }
        let (kind, label) = (field.kind(), field.label());
        let mut settings = field.options.iter().flat_map(|options| &options.settings);
        let json_name = match settings.rfind(|setting| setting.is("json_name")).map(|setting| &setting.value)
        {
            Some(Value::Text(name)) => String::from_utf8_lossy(name).into_owned(),
            _ => field.json_name.take().unwrap_or_else(|| camel_case(&field.name, false)),
        };
        field.json_name = Some(json_name.clone());
        Ok(FieldType {
            name: field.name.clone(),
            json_name,
            number: field.number.cast_unsigned(),
            label,
            kind,
            type_name: field.type_name.trim_start_matches('.').to_owned(),
            target,
            oneof: field.oneof.map(|index| index as usize),
            has_presence: !self.is_proto3 || field.is_proto3_optional || field.oneof.is_some(),
            is_packed: wire::is_numeric(kind) && packed_option(field).unwrap_or(self.is_proto3),
            is_proto3: self.is_proto3,
            digits: ["precision", "scale"].map(|name| parameter(field, name.as_bytes())),
        })
    }

    /// Replaces a type's name by its full name. `user` is the field or method that has the type.
    fn qualify(
        &mut self,
        scope: usize,
        name: &mut String,
        user: &str,
        accept: fn(Meaning) -> bool,
    ) -> Result<Option<Meaning>, SchemaError> {
        let is_imported = |symbol: &Symbol| self.file != 0 || self.visible.contains(&symbol.file);
        let imported = self.types.lookup(scope, name, |symbol| accept(symbol.meaning) && is_imported(symbol));
        let Some(symbol) =
            imported.or_else(|| self.types.lookup(scope, name, |symbol| accept(symbol.meaning)))
        else {
            self.mistake(|| {
                let user = self.types.full_name(scope, user);
                format!("the type `{name}` of `{user}` is not defined; define it, or import its file")
            })?;
            return Ok(None);
        };
        if imported.is_none() {
            self.mistake(|| {
                format!("the type `{name}` is not imported; import {:?}", self.paths[symbol.file])
            })?;
        }
        self.expansion.add(symbol.name.len())?;
        *name = format!(".{}", symbol.name);
        Ok(Some(symbol.meaning))
    }
}

/// A number among the parameters of `field_meta`. The options of imports are never interpreted, so this reads both forms.
fn parameter(field: &Field, name: &[u8]) -> Option<i32> {
    fn encoded(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
        let mut reader = Reader(message);
        let fields = std::iter::from_fn(move || reader.field().ok()?);
        fields.filter_map(move |(found, raw)| (found == number).then_some(raw.bytes()))
    }
    fn written<'a>(value: &'a Value, name: &[u8]) -> Option<&'a [u8]> {
        match value {
            Value::Word(_) | Value::Text(_) => None,
            Value::List(items) => items.iter().find_map(|item| written(item, name)),
            Value::Message(fields) => {
                let get = |name: &str| fields.iter().find(|(found, _)| found == name).map(|(_, value)| value);
                if let (Some(Value::Text(key)), Some(Value::Text(text))) = (get("key"), get("value")) {
                    return (key == name).then_some(text);
                }
                fields.iter().find_map(|(_, value)| written(value, name))
            }
        }
    }
    let options = field.options.as_ref()?;
    let mut entries = encoded(&options.encoded, FIELD_META).flat_map(|meta| encoded(meta, PARAMS));
    let entry = entries.find(|entry| encoded(entry, 1).next() == Some(name));
    let text = entry.and_then(|entry| encoded(entry, 2).next()).or_else(|| {
        let settings =
            options.settings.iter().filter(|setting| setting.sort_key().starts_with("confluent.field_meta"));
        settings.map(|setting| &setting.value).find_map(|value| written(value, name))
    });
    str::from_utf8(text?).ok()?.parse().ok()
}

fn packed_option(field: &Field) -> Option<bool> {
    let options = field.options.as_ref()?;
    let mut reader = Reader(&options.encoded);
    while let Ok(Some((number, raw))) = reader.field() {
        if number == PACKED {
            return Some(raw != Raw::Varint(0));
        }
    }
    let setting = options.settings.iter().find(|setting| setting.is("packed"))?;
    Some(matches!(&setting.value, Value::Word(word) if word == "true"))
}
