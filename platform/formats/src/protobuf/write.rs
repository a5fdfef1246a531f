//! Writes a `.proto` file from its descriptor, in the form that Confluent's registry stores.

use std::fmt::Write;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileOptions,
    ServiceDescriptorProto, UninterpretedOption,
};

/// The highest number of a field.
const NUMBER_MAX: i32 = 536_870_911;

/// Writes a file. `sorted` sorts everything whose order has no meaning, by number and name. Messages keep their
/// order, as records refer to them by index.
pub(crate) fn file(file: &FileDescriptorProto, sorted: bool) -> String {
    let mut out = String::new();
    match file.syntax.as_deref() {
        Some("proto3") => out.push_str("syntax = \"proto3\";\n"),
        Some(syntax) if !sorted => line(&mut out, 0, format_args!("syntax = \"{syntax}\";")),
        _ => {}
    }
    if let Some(package) = file.package.as_deref().filter(|package| !package.is_empty()) {
        line(&mut out, 0, format_args!("package {package};"));
    }
    imports(&mut out, file, sorted);
    let mut options = file.options.as_ref().map(file_options).unwrap_or_default();
    if sorted {
        options.sort();
    }
    section(
        &mut out,
        options.iter().map(|option| format!("option {option};\n")),
    );
    let of_extensions = ProtoWriter {
        syntax: file.syntax(),
        sorted,
    };
    let messages = file.message_type.iter();
    let messages = messages.map(|message| of_extensions.message(message, 0));
    let enums = file
        .enum_type
        .iter()
        .map(|kind| of_extensions.enumeration(kind, 0));
    section(&mut out, messages.chain(enums));
    section(&mut out, of_extensions.extensions(&file.extension, 0));
    section(&mut out, file.service.iter().map(service));
    out
}

fn line(out: &mut String, depth: usize, text: std::fmt::Arguments) {
    // Writing to a String cannot fail.
    let _ = writeln!(out, "{:1$}{text}", "", depth * 2);
}

/// Writes an empty line followed by `parts`, or nothing if there are no parts.
fn section(out: &mut String, parts: impl IntoIterator<Item = String>) {
    let before = out.len();
    out.push('\n');
    out.extend(parts);
    if out.len() == before + 1 {
        out.truncate(before);
    }
}

fn imports(out: &mut String, file: &FileDescriptorProto, sorted: bool) {
    let is_public = |index: usize| {
        file.public_dependency
            .iter()
            .any(|position| usize::try_from(*position) == Ok(index))
    };
    let of = |public: bool| {
        let files = file.dependency.iter().enumerate();
        let mut files: Vec<_> = files
            .filter(|(index, _)| is_public(*index) == public)
            .map(|(_, name)| name)
            .collect();
        if sorted {
            files.sort();
            files.dedup();
        }
        let word = if public { "public " } else { "" };
        files
            .into_iter()
            .map(move |name| format!("import {word}\"{name}\";\n"))
    };
    section(out, of(false).chain(of(true)));
}

/// `name = value` for each option that the descriptor has in parsed form.
fn file_options(options: &FileOptions) -> Vec<String> {
    let mut written = Vec::new();
    let texts = [
        ("java_package", &options.java_package),
        ("java_outer_classname", &options.java_outer_classname),
        ("go_package", &options.go_package),
        ("objc_class_prefix", &options.objc_class_prefix),
        ("csharp_namespace", &options.csharp_namespace),
        ("swift_prefix", &options.swift_prefix),
        ("php_class_prefix", &options.php_class_prefix),
        ("php_namespace", &options.php_namespace),
        ("php_metadata_namespace", &options.php_metadata_namespace),
        ("ruby_package", &options.ruby_package),
    ];
    for (name, value) in texts {
        written.extend(
            value
                .as_ref()
                .map(|value| format!("{name} = \"{}\"", escape(value.as_bytes()))),
        );
    }
    let switches = [
        ("java_multiple_files", options.java_multiple_files),
        ("java_string_check_utf8", options.java_string_check_utf8),
        ("cc_generic_services", options.cc_generic_services),
        ("java_generic_services", options.java_generic_services),
        ("py_generic_services", options.py_generic_services),
        ("deprecated", options.deprecated),
        ("cc_enable_arenas", options.cc_enable_arenas),
    ];
    for (name, value) in switches {
        written.extend(value.map(|value| format!("{name} = {value}")));
    }
    if options.optimize_for.is_some() {
        written.push(format!("optimize_for = {}", options.optimize_for().as_str_name()));
    }
    written.extend(options.uninterpreted_option.iter().map(option));
    written
}

/// An option in its original form.
fn option(option: &UninterpretedOption) -> String {
    let name = option.name.iter().map(|part| {
        if part.is_extension {
            format!("({})", part.name_part)
        } else {
            part.name_part.clone()
        }
    });
    let name = name.collect::<Vec<_>>().join(".");
    let numbers = [
        option.positive_int_value.map(|value| value.to_string()),
        option.negative_int_value.map(|value| value.to_string()),
        option.double_value.map(|value| value.to_string()),
    ];
    let texts = option
        .string_value
        .as_ref()
        .map(|value| format!("\"{}\"", escape(value)));
    let aggregate = option
        .aggregate_value
        .as_ref()
        .map(|value| format!("{{ {} }}", value.trim()));
    let value = option
        .identifier_value
        .clone()
        .or(texts)
        .or(aggregate)
        .or_else(|| numbers.into_iter().flatten().next());
    format!("{name} = {}", value.unwrap_or_default())
}

pub(super) fn escape(bytes: &[u8]) -> String {
    let mut escaped = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '"' => escaped.push_str("\\\""),
                '\\' => escaped.push_str("\\\\"),
                '\n' => escaped.push_str("\\n"),
                '\r' => escaped.push_str("\\r"),
                '\t' => escaped.push_str("\\t"),
                letter if letter.is_control() => {
                    let _ = write!(escaped, "\\{:03o}", u32::from(letter));
                }
                letter => escaped.push(letter),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(escaped, "\\{byte:03o}");
        }
    }
    escaped
}

struct ProtoWriter<'a> {
    syntax: &'a str,
    sorted: bool,
}

impl ProtoWriter<'_> {
    fn message(&self, message: &DescriptorProto, depth: usize) -> String {
        let mut out = String::new();
        line(&mut out, depth, format_args!("message {} {{", message.name()));
        let body = self.body(message, depth + 1);
        // The first section needs no empty line above it.
        out.push_str(body.strip_prefix('\n').unwrap_or(&body));
        line(&mut out, depth, format_args!("}}"));
        out
    }

    fn body(&self, message: &DescriptorProto, depth: usize) -> String {
        let mut out = String::new();
        let indent = "  ".repeat(depth);
        let mut reserved: Vec<(i32, String)> = message
            .reserved_range
            .iter()
            .map(|range| (range.start(), range_text(range.start(), range.end() - 1)))
            .collect();
        if self.sorted {
            reserved.sort();
        }
        let mut names: Vec<String> = message
            .reserved_name
            .iter()
            .map(|name| format!("\"{name}\""))
            .collect();
        if self.sorted {
            names.sort();
        }
        let reserved = reserved.into_iter().map(|(_, range)| range).chain(names);
        section(
            &mut out,
            reserved.map(|what| format!("{indent}reserved {what};\n")),
        );

        let options = message.options.as_ref();
        let mut options: Vec<String> = options.map_or_else(Vec::new, |options| {
            let switches = [
                ("message_set_wire_format", options.message_set_wire_format),
                (
                    "no_standard_descriptor_accessor",
                    options.no_standard_descriptor_accessor,
                ),
                ("deprecated", options.deprecated),
            ];
            let set = switches
                .iter()
                .filter_map(|(name, value)| value.map(|value| format!("{name} = {value}")));
            set.chain(options.uninterpreted_option.iter().map(option))
                .collect()
        });
        if self.sorted {
            options.sort();
        }
        section(
            &mut out,
            options.iter().map(|option| format!("{indent}option {option};\n")),
        );

        let mut fields: Vec<&FieldDescriptorProto> = message.field.iter().collect();
        if self.sorted {
            fields.sort_by_key(|field| field.number());
        }
        let (inside, outside): (Vec<_>, Vec<_>) = fields
            .into_iter()
            .partition(|field| field.oneof_index.is_some() && !field.proto3_optional());
        section(
            &mut out,
            outside
                .iter()
                .map(|field| self.field(field, message, depth, false)),
        );
        let mut oneofs: Vec<(i32, String)> = Vec::new();
        for (index, oneof) in message.oneof_decl.iter().enumerate() {
            let members = inside
                .iter()
                .filter(|field| usize::try_from(field.oneof_index()) == Ok(index));
            let members: Vec<_> = members.collect();
            let Some(first) = members.first() else { continue };
            let mut text = String::new();
            line(&mut text, depth, format_args!("oneof {} {{", oneof.name()));
            let options = oneof
                .options
                .iter()
                .flat_map(|options| &options.uninterpreted_option);
            for option in options.map(option) {
                line(&mut text, depth + 1, format_args!("option {option};"));
            }
            if oneof.options.is_some() {
                text.push('\n');
            }
            text.extend(
                members
                    .iter()
                    .map(|field| self.field(field, message, depth + 1, true)),
            );
            line(&mut text, depth, format_args!("}}"));
            oneofs.push((first.number(), text));
        }
        if self.sorted {
            oneofs.sort();
        }
        section(&mut out, oneofs.into_iter().map(|(_, text)| text));

        let ranges = message.extension_range.iter();
        let ranges = ranges.map(|range| range_text(range.start(), range.end() - 1));
        section(
            &mut out,
            ranges.map(|range| format!("{indent}extensions {range};\n")),
        );
        section(&mut out, self.extensions(&message.extension, depth));
        let nested = message.nested_type.iter();
        let nested = nested.filter(|nested| !is_map_entry(nested) && group_field(message, nested).is_none());
        let nested = nested.map(|nested| self.message(nested, depth));
        let enums = message.enum_type.iter().map(|kind| self.enumeration(kind, depth));
        section(&mut out, nested.chain(enums));
        out
    }

    fn field(
        &self,
        field: &FieldDescriptorProto,
        scope: &DescriptorProto,
        depth: usize,
        in_oneof: bool,
    ) -> String {
        let is_plain = in_oneof || self.syntax == "proto3" && !field.proto3_optional();
        let mut label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if is_plain => "",
            Label::Optional => "optional ",
        };
        let nested = scope.nested_type.iter();
        let mut nested = nested.filter(|nested| Some(nested.name()) == field.type_name().rsplit('.').next());
        let nested = nested.next();
        let mut out = String::new();
        if field.r#type() == Type::Group
            && field.r#type.is_some()
            && let Some(group) = nested
        {
            let head = format_args!("{label}group {} = {} {{", group.name(), field.number());
            line(&mut out, depth, head);
            out.push_str(self.body(group, depth + 1).trim_start_matches('\n'));
            line(&mut out, depth, format_args!("}}"));
            return out;
        }
        let mut kind = type_name(field);
        if let Some(entry) = nested.filter(|nested| is_map_entry(nested))
            && let [key, value] = entry.field.as_slice()
        {
            label = "";
            kind = format!("map<{}, {}>", type_name(key), type_name(value));
        }
        let options = self.field_options(field);
        let head = format_args!("{label}{kind} {} = {}{options};", field.name(), field.number());
        line(&mut out, depth, head);
        out
    }

    fn field_options(&self, field: &FieldDescriptorProto) -> String {
        let mut written = Vec::new();
        if let Some(default) = &field.default_value {
            let is_text = field.r#type.is_some() && matches!(field.r#type(), Type::String | Type::Bytes);
            written.push(if is_text {
                format!("default = \"{}\"", escape(default.as_bytes()))
            } else {
                format!("default = {default}")
            });
        }
        if let Some(options) = &field.options {
            if options.ctype.is_some() {
                written.push(format!("ctype = {}", options.ctype().as_str_name()));
            }
            if options.jstype.is_some() {
                written.push(format!("jstype = {}", options.jstype().as_str_name()));
            }
            let switches = [
                ("packed", options.packed),
                ("lazy", options.lazy),
                ("deprecated", options.deprecated),
                ("weak", options.weak),
            ];
            let set = switches
                .iter()
                .filter_map(|(name, value)| value.map(|value| format!("{name} = {value}")));
            written.extend(set);
            written.extend(options.uninterpreted_option.iter().map(option));
        }
        if let Some(name) = field
            .json_name
            .as_ref()
            .filter(|name| **name != json_name(field.name()))
        {
            written.push(format!("json_name = \"{}\"", escape(name.as_bytes())));
        }
        if self.sorted {
            written.sort();
        }
        if written.is_empty() {
            String::new()
        } else {
            format!(" [{}]", written.join(", "))
        }
    }

    fn enumeration(&self, kind: &EnumDescriptorProto, depth: usize) -> String {
        let mut out = String::new();
        line(&mut out, depth, format_args!("enum {} {{", kind.name()));
        let inner = depth + 1;
        for range in &kind.reserved_range {
            let range = range_text(range.start(), range.end());
            line(&mut out, inner, format_args!("reserved {range};"));
        }
        for name in &kind.reserved_name {
            line(&mut out, inner, format_args!("reserved \"{name}\";"));
        }
        if let Some(options) = &kind.options {
            let switches = [
                ("allow_alias", options.allow_alias),
                ("deprecated", options.deprecated),
            ];
            for (name, value) in switches {
                if let Some(value) = value {
                    line(&mut out, inner, format_args!("option {name} = {value};"));
                }
            }
            for set in &options.uninterpreted_option {
                line(&mut out, inner, format_args!("option {};", option(set)));
            }
        }
        let mut values: Vec<_> = kind.value.iter().collect();
        if self.sorted {
            values.sort_by_key(|value| (value.number(), value.name()));
        }
        for value in values {
            let mut options = Vec::new();
            if let Some(set) = &value.options {
                options.extend(set.deprecated.map(|value| format!("deprecated = {value}")));
                options.extend(set.uninterpreted_option.iter().map(option));
            }
            let options = if options.is_empty() {
                String::new()
            } else {
                format!(" [{}]", options.join(", "))
            };
            line(
                &mut out,
                inner,
                format_args!("{} = {}{options};", value.name(), value.number()),
            );
        }
        line(&mut out, depth, format_args!("}}"));
        out
    }

    /// Extensions; neighbours that extend the same type are grouped.
    fn extensions(&self, fields: &[FieldDescriptorProto], depth: usize) -> Vec<String> {
        let empty = DescriptorProto::default();
        let groups = fields.chunk_by(|a, b| a.extendee() == b.extendee());
        let groups = groups.map(|group| {
            let mut out = String::new();
            let extendee = group.first().map_or("", |field| field.extendee());
            line(&mut out, depth, format_args!("extend {extendee} {{"));
            out.extend(
                group
                    .iter()
                    .map(|field| self.field(field, &empty, depth + 1, false)),
            );
            line(&mut out, depth, format_args!("}}"));
            out
        });
        groups.collect()
    }
}

fn service(service: &ServiceDescriptorProto) -> String {
    let mut out = String::new();
    line(&mut out, 0, format_args!("service {} {{", service.name()));
    let options = service.options.iter().flat_map(|options| {
        let deprecated = options.deprecated.map(|value| format!("deprecated = {value}"));
        deprecated
            .into_iter()
            .chain(options.uninterpreted_option.iter().map(option))
    });
    for option in options {
        line(&mut out, 1, format_args!("option {option};"));
    }
    for method in &service.method {
        let stream = |streams: bool| if streams { "stream " } else { "" };
        let head = format!(
            "rpc {} ({}{}) returns ({}{})",
            method.name(),
            stream(method.client_streaming()),
            method.input_type(),
            stream(method.server_streaming()),
            method.output_type()
        );
        let options: Vec<String> = method
            .options
            .iter()
            .flat_map(|options| {
                let deprecated = options.deprecated.map(|value| format!("deprecated = {value}"));
                deprecated
                    .into_iter()
                    .chain(options.uninterpreted_option.iter().map(option))
            })
            .collect();
        if options.is_empty() {
            line(&mut out, 1, format_args!("{head};"));
            continue;
        }
        line(&mut out, 1, format_args!("{head} {{"));
        for option in options {
            line(&mut out, 2, format_args!("option {option};"));
        }
        line(&mut out, 1, format_args!("}}"));
    }
    line(&mut out, 0, format_args!("}}"));
    out
}

/// Whether a message was generated for a map field.
pub(super) fn is_map_entry(message: &DescriptorProto) -> bool {
    message
        .options
        .as_ref()
        .is_some_and(|options| options.map_entry())
}

/// The field that a message was generated for, if that is a group.
fn group_field<'a>(scope: &'a DescriptorProto, nested: &DescriptorProto) -> Option<&'a FieldDescriptorProto> {
    scope.field.iter().find(|field| {
        field.r#type.is_some()
            && field.r#type() == Type::Group
            && field.type_name().rsplit('.').next() == Some(nested.name())
    })
}

fn type_name(field: &FieldDescriptorProto) -> String {
    if let Some(name) = &field.type_name {
        return name.clone();
    }
    field
        .r#type()
        .as_str_name()
        .trim_start_matches("TYPE_")
        .to_ascii_lowercase()
}

fn range_text(first: i32, last: i32) -> String {
    match last {
        last if last == first => first.to_string(),
        last if last >= NUMBER_MAX => format!("{first} to max"),
        last => format!("{first} to {last}"),
    }
}

/// The default JSON name of a field.
fn json_name(name: &str) -> String {
    let mut parts = name.split('_');
    let mut json = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let mut letters = part.chars();
        json.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        json.push_str(letters.as_str());
    }
    json
}

#[cfg(test)]
mod tests {
    use super::super::parse;

    #[test]
    fn a_file_is_written_as_others_write_it_and_reads_the_same() {
        let text = r#"syntax = "proto3";
package a.b;

import "google/protobuf/timestamp.proto";

option java_package = "x";
option java_multiple_files = true;

message User {
  reserved 5, 7 to 9;
  reserved "old";
  string name = 1;
  optional int32 age = 2 [deprecated = true];
  repeated Kind kinds = 3;
  map<string, Inner> inner = 4;
  google.protobuf.Timestamp at = 6;
  oneof way {
    string mail = 10;
    int64 phone = 11;
  }
  message Inner {
    bytes raw = 1;
  }
  enum Kind {
    NONE = 0;
    SOME = 1;
  }
}
service Users {
  rpc Get (User) returns (stream User);
}
"#;
        let schema = parse(text, &[]).unwrap();
        let written = schema.canonical();
        let expected = r#"syntax = "proto3";
package a.b;

import "google/protobuf/timestamp.proto";

option java_package = "x";
option java_multiple_files = true;

message User {
  reserved 5;
  reserved 7 to 9;
  reserved "old";

  string name = 1;
  optional int32 age = 2 [deprecated = true];
  repeated Kind kinds = 3;
  map<string, Inner> inner = 4;
  google.protobuf.Timestamp at = 6;

  oneof way {
    string mail = 10;
    int64 phone = 11;
  }

  message Inner {
    bytes raw = 1;
  }
  enum Kind {
    NONE = 0;
    SOME = 1;
  }
}

service Users {
  rpc Get (User) returns (stream User);
}
"#;
        assert_eq!(written, expected);
        assert_eq!(parse(&written, &[]).unwrap().canonical(), written);
        let again = parse(&schema.normalised(), &[]).unwrap();
        assert_eq!(again.normalised(), schema.normalised());
    }

    #[test]
    fn proto2_keeps_its_labels_groups_defaults_and_extensions() {
        let text = r#"syntax = "proto2";

message A {
  required string a = 1 [default = "x"];
  optional int32 b = 2 [default = 3];
  optional group C = 4 {
    optional int32 d = 1;
  }

  extensions 100 to max;
}

extend A {
  optional string e = 100;
}
"#;
        assert_eq!(parse(text, &[]).unwrap().canonical(), text);
    }
}
