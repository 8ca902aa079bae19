//! Prints a file as source text, in the layout that Confluent's registry returns.

use std::collections::BTreeMap;

use super::descriptor::{
    Enum, Field, File, Label, Message, Options, Range, Service, Type, group_names, keyword,
};
use super::lexer::quote;
use super::setting::{Setting, indent};
use super::wire::NUMBER_MAX;

pub(super) fn print(file: &File) -> String {
    let mut printer =
        Printer { out: String::new(), depth: 0, is_proto3: file.is_proto3(), is_separated: true };
    if !file.syntax.is_empty() {
        printer.line(&format!("syntax = \"{}\";", file.syntax));
    }
    if !file.package.is_empty() {
        printer.line(&format!("package {};", file.package));
    }
    printer.section();
    let mut imports = file.marked_imports();
    imports.sort_by_key(|(keyword, _)| *keyword);
    for (keyword, path) in imports {
        printer.line(&format!("import {keyword}{};", quote(path.as_bytes())));
    }
    printer.section();
    printer.options(file.options.as_deref());
    let mut scope = Scope::new(&file.messages, &[], &file.extensions);
    printer.types(&scope, &file.enums);
    printer.extensions(&mut scope, &file.extensions);
    printer.section();
    file.services.iter().for_each(|service| printer.service(service));
    printer.out
}

/// The messages of one scope, by the way in which they are printed.
struct Scope<'a> {
    declared: Vec<&'a Message>,
    /// The groups and map entries whose field is not printed yet.
    generated: BTreeMap<&'a str, &'a Message>,
}

impl<'a> Scope<'a> {
    fn new(messages: &'a [Message], fields: &[Field], extensions: &[Field]) -> Self {
        let groups = group_names(fields.iter().chain(extensions));
        let (generated, declared): (Vec<_>, _) =
            messages.iter().partition(|message| message.is_implied() || groups.contains(&*message.name));
        Self { declared, generated: generated.into_iter().map(|message| (&*message.name, message)).collect() }
    }
}

struct Printer {
    out: String,
    depth: usize,
    is_proto3: bool,
    /// Whether the next line needs no empty line before it.
    is_separated: bool,
}

impl Printer {
    fn line(&mut self, text: &str) {
        if !self.is_separated {
            // Confluent indents a nested block as a whole, including its empty lines.
            self.out.extend([&indent(self.depth.saturating_sub(1)), "\n"]);
        }
        self.is_separated = true;
        self.out.extend([&indent(self.depth), text, "\n"]);
    }

    /// Puts an empty line before the next line, unless that is the first of its block.
    fn section(&mut self) {
        self.is_separated = self.out.ends_with("{\n");
    }

    fn block(&mut self, head: &str, end: &str, body: impl FnOnce(&mut Self)) {
        self.line(&format!("{head} {{"));
        let start = self.out.len();
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.is_separated = true;
        if self.out.len() == start {
            self.out.pop();
            self.out.extend([end, "\n"]);
        } else {
            self.line(end);
        }
    }

    fn options(&mut self, options: Option<&Options>) {
        for setting in settings(options) {
            self.line(&format!("option {};", setting.print(self.depth)));
        }
    }

    /// The options in brackets after a field, a value or a range.
    fn option_list(&self, options: Option<&Options>) -> String {
        match settings(options) {
            [] => String::new(),
            [setting] => format!(" [{}]", setting.print(self.depth)),
            settings => {
                let lines =
                    settings.iter().map(|setting| indent(self.depth + 1) + &setting.print(self.depth + 1));
                format!(" [\n{}\n{}]", lines.collect::<Vec<_>>().join(",\n"), indent(self.depth))
            }
        }
    }

    fn types(&mut self, scope: &Scope<'_>, enums: &[Enum]) {
        self.section();
        for message in &scope.declared {
            self.block(&format!("message {}", message.name), "}", |printer| printer.message_body(message));
        }
        for definition in enums {
            self.enumeration(definition);
        }
    }

    fn extensions(&mut self, scope: &mut Scope<'_>, extensions: &[Field]) {
        self.section();
        for fields in extensions.chunk_by(|left, right| left.extendee == right.extendee) {
            self.block(&format!("extend {}", fields[0].extendee), "}", |printer| {
                for field in fields {
                    printer.field(field, scope);
                }
            });
        }
    }

    fn message_body(&mut self, message: &Message) {
        let mut scope = Scope::new(&message.messages, &message.fields, &message.extensions);
        let ranges = message.reserved_ranges.iter().map(field_range).collect();
        self.reserved(ranges, &message.reserved_names, message.options.as_deref());
        self.section();
        self.options(message.options.as_deref());
        self.section();
        let (mut groups, mut order, mut members) =
            (Vec::new(), Vec::new(), vec![Vec::new(); message.oneofs.len()]);
        for field in &message.fields {
            if let Some(oneof) = field.oneof.map(|index| index as usize) {
                order.extend(members[oneof].is_empty().then_some(oneof));
                members[oneof].push(field);
            } else if field.kind() == Type::Group {
                groups.push(field);
            } else {
                self.field(field, &mut scope);
            }
        }
        self.section();
        for oneof in order {
            self.block(&format!("oneof {}", message.oneofs[oneof].name), "}", |printer| {
                printer.options(message.oneofs[oneof].options.as_deref());
                printer.section();
                members[oneof].iter().for_each(|field| printer.field(field, &mut scope));
            });
        }
        self.section();
        for field in groups {
            self.field(field, &mut scope);
        }
        self.section();
        for range in &message.extension_ranges {
            self.line(&format!(
                "extensions {}{};",
                field_range(range),
                self.option_list(range.options.as_deref())
            ));
        }
        self.extensions(&mut scope, &message.extensions);
        self.types(&scope, &message.enums);
    }

    fn field(&mut self, field: &Field, scope: &mut Scope<'_>) {
        let label = match field.label() {
            _ if field.oneof.is_some() => "",
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if self.is_proto3 && !field.is_proto3_optional => "",
            Label::Optional => "optional ",
        };
        let rest = format!("= {}{}", field.number, self.option_list(field.options.as_deref()));
        let is_group = field.kind() == Type::Group;
        let is_generating = is_group || field.has_map_form();
        match is_generating.then(|| scope.generated.remove(field.short_type_name())).flatten() {
            Some(group) if is_group => {
                self.block(&format!("{label}group {} {rest}", group.name), "}", |printer| {
                    printer.message_body(group);
                });
            }
            Some(entry) => {
                let types = entry.fields.iter().map(type_name).collect::<Vec<_>>().join(", ");
                self.line(&format!("map<{types}> {} {rest};", field.name));
            }
            None => self.line(&format!("{label}{} {} {rest};", type_name(field), field.name)),
        }
    }

    /// Prints the statements of the source text, or else one for each range and name.
    fn reserved(&mut self, ranges: Vec<String>, names: &[String], options: Option<&Options>) {
        let (mut ranges, mut names) = (ranges.into_iter(), names.iter().map(|name| quote(name.as_bytes())));
        for statement in options.iter().flat_map(|options| &options.reserved) {
            let items: &mut dyn Iterator<Item = String> =
                if statement.has_names { &mut names } else { &mut ranges };
            self.line(&format!("reserved {};", items.take(statement.count).collect::<Vec<_>>().join(", ")));
        }
        ranges.chain(names).for_each(|item| self.line(&format!("reserved {item};")));
    }

    fn enumeration(&mut self, definition: &Enum) {
        self.block(&format!("enum {}", definition.name), "}", |printer| {
            let ranges =
                definition.reserved_ranges.iter().map(|range| range_text(range.start, range.end, i32::MAX));
            printer.reserved(ranges.collect(), &definition.reserved_names, definition.options.as_deref());
            printer.options(definition.options.as_deref());
            for value in &definition.values {
                let options = printer.option_list(value.options.as_deref());
                printer.line(&format!("{} = {}{options};", value.name, value.number));
            }
        });
    }

    fn service(&mut self, service: &Service) {
        self.block(&format!("service {}", service.name), "}", |printer| {
            printer.options(service.options.as_deref());
            printer.section();
            for method in &service.methods {
                let stream = |is_stream| if is_stream { "stream " } else { "" };
                let (input, output) = (stream(method.is_input_stream), stream(method.is_output_stream));
                let head = format!(
                    "rpc {} ({input}{}) returns ({output}{})",
                    method.name, method.input, method.output
                );
                if settings(method.options.as_deref()).is_empty() {
                    printer.line(&format!("{head};"));
                } else {
                    printer.block(&head, "};", |printer| printer.options(method.options.as_deref()));
                }
            }
        });
    }
}

fn settings(options: Option<&Options>) -> &[Setting] {
    options.map_or(&[], |options| &options.settings)
}

fn type_name(field: &Field) -> String {
    if field.type_name.is_empty() { keyword(field.kind()) } else { field.type_name.clone() }
}

fn field_range(range: &Range) -> String {
    range_text(range.start, range.end.saturating_sub(1), NUMBER_MAX.cast_signed())
}

fn range_text(first: i32, last: i32, max: i32) -> String {
    if first == last {
        first.to_string()
    } else if max <= last {
        format!("{first} to max")
    } else {
        format!("{first} to {last}")
    }
}
