//! Protobuf schemas: a `.proto` file, or a file descriptor in base64, as some clients send it.

mod compatibility;
mod custom_options;
mod decode;
mod dynamic;
mod encode;
mod from_model;
mod layout;
mod messages;
mod numbers;
mod standard_json;
mod standard_numbers;
mod tags;
mod to_model;
mod values;
mod well_known;
mod write;

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};

pub use compatibility::incompatibilities;
pub(crate) use from_model::{from_model, identifier};
pub use messages::MessageCodec;
pub use numbers::with_exponents;
pub use to_model::MessageShape;
pub use values::single_value;

/// The name of the file itself during compilation; no other file imports it.
const NAME: &str = "__registered.proto";

/// The number of the field `syntax` in a file's descriptor.
const SYNTAX: i32 = 12;

/// How deep messages and option values may be nested: the parser is recursive, and its stack small.
const DEPTH_MAX: usize = 32;

/// A file, with its imports.
#[derive(Clone, Debug)]
pub struct Schema {
    /// The file as written: names of types and options are not resolved.
    written: FileDescriptorProto,
    /// The file with the full names of types.
    resolved: FileDescriptorProto,
    /// All direct and indirect imports.
    imports: Vec<FileDescriptorProto>,
}

/// Parses a schema. `references` are files, by the names used in imports.
///
/// # Errors
/// The first error.
pub fn parse(text: &str, references: &[(&str, &str)]) -> Result<Schema, String> {
    let written = read(NAME, text)?;
    let mut files = BTreeMap::from([(NAME.to_owned(), written.clone())]);
    for (name, text) in references {
        files.insert((*name).to_owned(), read(name, text)?);
    }
    // Custom options need not be defined here: they have no effect on records.
    files.values_mut().for_each(custom_options::remove);
    let missing = find_imports(&mut files, references);
    let mut resolver = ChainFileResolver::new();
    resolver.add(InMemoryResolver(files));
    resolver.add(GoogleFileResolver::new());
    let mut compiler = protox::Compiler::with_file_resolver(resolver);
    compiler.include_imports(true);
    compiler.open_file(NAME).map_err(|error| match &missing[..] {
        [] => error.to_string(),
        missing => format!("{error}; no reference for the import of {}", missing.join(", ")),
    })?;
    let mut imports = compiler.file_descriptor_set().file;
    let own = imports.iter().position(|file| file.name() == NAME);
    let names = imports.swap_remove(own.ok_or("the file itself is missing")?);
    let mut resolved = written.clone();
    for (message, named) in resolved.message_type.iter_mut().zip(&names.message_type) {
        take_names(message, named);
    }
    take_field_names(&mut resolved.extension, &names.extension);
    for (service, named) in resolved.service.iter_mut().zip(&names.service) {
        for (method, named) in service.method.iter_mut().zip(&named.method) {
            method.input_type.clone_from(&named.input_type);
            method.output_type.clone_from(&named.output_type);
        }
    }
    Ok(Schema {
        written,
        resolved,
        imports,
    })
}

/// Makes each file with a missing import depend on all references before it, and returns the missing names. A reference
/// may have another name than the import, and a file with only custom options need not be registered.
fn find_imports(
    files: &mut BTreeMap<String, FileDescriptorProto>,
    references: &[(&str, &str)],
) -> Vec<String> {
    let known = GoogleFileResolver::new();
    let mut missing = Vec::new();
    let names = references.iter().map(|(name, _)| *name).chain([NAME]);
    for (index, name) in names.enumerate() {
        let imports = files.get(name).map_or(&[][..], |file| &file.dependency);
        let is_missing = |import: &&String| {
            !files.contains_key(*import)
                && well_known::text(import).is_none()
                && known.open_file(import).is_err()
        };
        let found: Vec<String> = imports.iter().filter(is_missing).cloned().collect();
        if found.is_empty() {
            continue;
        }
        if let Some(file) = files.get_mut(name) {
            for (earlier, _) in &references[..index] {
                if *earlier != name && !file.dependency.iter().any(|import| import == earlier) {
                    file.dependency.push((*earlier).to_owned());
                }
            }
        }
        missing.extend(found);
    }
    for name in &missing {
        files.entry(name.clone()).or_default().name = Some(name.clone());
    }
    missing
}

/// Parses a file without resolving names.
fn read(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    // A `.proto` file has spaces, so it is never valid base64.
    let trimmed = text.trim();
    if !trimmed.is_empty()
        && let Ok(bytes) = STANDARD.decode(trimmed)
    {
        let file = FileDescriptorProto::decode(bytes.as_slice()).map_err(|error| error.to_string())?;
        return parse_text(name, &write::file(&file, false));
    }
    parse_text(name, text)
}

fn parse_text(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    if depth(text) > DEPTH_MAX {
        return Err(format!("it is nested more than {DEPTH_MAX} levels deep"));
    }
    let file = File::from_source(name, &with_exponents(text)).map_err(|error| error.to_string())?;
    let mut file = file.file_descriptor_proto().clone();
    // A descriptor leaves `syntax` unset for proto2, so only the source location shows that it was declared.
    let locations = file.source_code_info.iter().flat_map(|info| &info.location);
    if file.syntax.is_none() && locations.into_iter().any(|location| location.path == [SYNTAX]) {
        file.syntax = Some("proto2".to_owned());
    }
    Ok(file)
}

/// How deep brackets are nested, except in strings and comments.
fn depth(text: &str) -> usize {
    let (mut depth, mut deepest) = (0usize, 0);
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '{' | '[' | '<' | '(' => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            '}' | ']' | '>' | ')' => depth = depth.saturating_sub(1),
            '"' | '\'' => {
                while let Some(inside) = letters.next() {
                    match inside {
                        '\\' => {
                            letters.next();
                        }
                        '\n' => break,
                        _ if inside == letter => break,
                        _ => {}
                    }
                }
            }
            '/' if letters.peek() == Some(&'/') => {
                letters.by_ref().find(|letter| *letter == '\n');
            }
            '/' if letters.peek() == Some(&'*') => {
                letters.next();
                let mut before = ' ';
                for inside in letters.by_ref() {
                    if (before, inside) == ('*', '/') {
                        break;
                    }
                    before = inside;
                }
            }
            _ => {}
        }
    }
    deepest
}

fn take_names(message: &mut DescriptorProto, named: &DescriptorProto) {
    take_field_names(&mut message.field, &named.field);
    take_field_names(&mut message.extension, &named.extension);
    for (nested, named) in message.nested_type.iter_mut().zip(&named.nested_type) {
        take_names(nested, named);
    }
}

fn take_field_names(fields: &mut [FieldDescriptorProto], named: &[FieldDescriptorProto]) {
    for (field, named) in fields.iter_mut().zip(named) {
        field.r#type = named.r#type;
        field.type_name.clone_from(&named.type_name);
        field.extendee.clone_from(&named.extendee);
    }
}

/// Marks the entry messages that a file declares with `option map_entry = true`, so that they are written as maps. Java's
/// serializer makes such text from a generated class.
fn interpret_map_entries(message: &mut DescriptorProto) {
    let is_map_entry = |option: &prost_types::UninterpretedOption| {
        matches!(&option.name[..], [name] if name.name_part == "map_entry")
            && option.identifier_value() == "true"
    };
    for nested in &mut message.nested_type {
        if let Some(options) = &mut nested.options
            && options.uninterpreted_option.iter().any(is_map_entry)
            && nested.field.len() == 2
        {
            options.map_entry = Some(true);
            nested.field.sort_by_key(FieldDescriptorProto::number);
        }
        interpret_map_entries(nested);
    }
}

/// Files for the compiler.
struct InMemoryResolver(BTreeMap<String, FileDescriptorProto>);

impl FileResolver for InMemoryResolver {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Some(file) = self.0.get(name) {
            return Ok(File::from_file_descriptor_proto(file.clone()));
        }
        match well_known::text(name) {
            Some(text) => File::from_source(name, &text),
            None => Err(protox::Error::file_not_found(name)),
        }
    }
}

impl Schema {
    /// The text that registries store.
    pub fn canonical(&self) -> String {
        with_exponents(&write::file(&self.written, false)).into_owned()
    }

    /// A text that is equal for all files with the same meaning: full names of types, sorted wherever the order has
    /// no meaning.
    pub fn normalised(&self) -> String {
        let mut file = self.resolved.clone();
        file.message_type.iter_mut().for_each(interpret_map_entries);
        with_exponents(&write::file(&file, true)).into_owned()
    }

    /// The full names of all messages.
    pub fn message_names(&self) -> Vec<String> {
        fn add(messages: &[DescriptorProto], outer: &str, names: &mut Vec<String>) {
            for message in messages {
                let name = match outer {
                    "" => message.name().to_owned(),
                    outer => format!("{outer}.{}", message.name()),
                };
                add(&message.nested_type, &name, names);
                names.push(name);
            }
        }
        let mut names = Vec::new();
        add(&self.resolved.message_type, self.resolved.package(), &mut names);
        names
    }

    /// The path in a `later` file of the field that has this one's message and number. Paths are those of
    /// [`Schema::with_tags`].
    pub fn renamed_field(&self, path: &str, later: &Schema) -> Option<String> {
        let (message, name) = path.rsplit_once('.')?;
        let number = self
            .fields_of(message)?
            .iter()
            .find(|field| field.name() == name)?
            .number();
        let renamed = later
            .fields_of(message)?
            .iter()
            .find(|field| field.number() == number)?;
        Some(format!("{message}.{}", renamed.name()))
    }

    fn fields_of(&self, path: &str) -> Option<&[FieldDescriptorProto]> {
        let mut messages = &self.written.message_type;
        let mut fields = None;
        for name in path.split('.') {
            let message = messages.iter().find(|message| message.name() == name)?;
            messages = &message.nested_type;
            fields = Some(&message.field[..]);
        }
        fields
    }

    /// Lets `visit` read and change the tags of each message and field, and returns the file's text afterwards. `visit`
    /// gets a path without the package, such as `Order.Line.price`, and whether that is a field.
    pub fn with_tags(&self, visit: &mut dyn FnMut(&str, bool, &mut Vec<String>)) -> String {
        let mut file = self.written.clone();
        tags::visit_file(&mut file, visit);
        with_exponents(&write::file(&file, false)).into_owned()
    }

    /// The file's descriptor in base64.
    pub fn serialized(&self) -> String {
        let mut file = self.resolved.clone();
        file.source_code_info = None;
        file.name = Some("default".to_owned());
        STANDARD.encode(file.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_ones_own_need_no_definition() {
        let text = "syntax = \"proto3\"; option (a) = 1; enum E { option (b) = 1; X = 0 [(c) = 1]; }
                    message M { option (d).e = 1; oneof o { option (f) = true; int32 x = 1 [(g) = 1]; } message N { string y = 1 [(h) = 1]; } }
                    service S { option (i) = 1; rpc R (M) returns (M) { option (j) = { k: 1 }; } }";
        let schema = parse(text, &[]).unwrap();
        assert!(schema.canonical().contains("option (f) = true;"));
        parse("syntax = \"proto3\"; import \"tool/options.proto\"; message M { int32 a = 1 [(tool.rule) = 1]; }", &[]).unwrap();
        assert!(parse("syntax = \"proto3\"; option unknown = 1;", &[]).is_err());
    }

    #[test]
    fn a_file_that_nests_without_end_is_refused_before_it_is_parsed() {
        let nested = "message A { ".repeat(100_000);
        assert!(parse(&nested, &[]).unwrap_err().contains("nested more than"));
        let quoted = format!(
            "syntax = \"proto3\"; // {}\n/* {0} */ message A {{}}",
            "{".repeat(100)
        );
        parse(&quoted, &[]).unwrap();
    }

    #[test]
    fn files_that_import_one_another_in_a_row_need_little_stack() {
        let file = |n: usize| match n {
            0 => "syntax = \"proto3\"; message M0 {}".to_owned(),
            n => format!(
                "syntax = \"proto3\"; import \"{0}.proto\"; message M{n} {{ M{0} a = 1; }}",
                n - 1
            ),
        };
        let files: Vec<(String, String)> = (0..100).map(|n| (format!("{n}.proto"), file(n))).collect();
        let parse_all = move || {
            let references: Vec<_> = files
                .iter()
                .map(|(name, text)| (name.as_str(), text.as_str()))
                .collect();
            parse(&file(100), &references).map(drop)
        };
        // The stack size of the broker's threads.
        let thread = std::thread::Builder::new().stack_size(512 << 10).spawn(parse_all);
        thread.unwrap().join().unwrap().unwrap();
    }

    #[test]
    fn imports_are_found_among_references_and_what_everybody_knows() {
        let text = "syntax = \"proto3\"; import \"b.proto\"; import \"google/protobuf/timestamp.proto\";
                    import \"confluent/meta.proto\"; message A { B b = 1; google.protobuf.Timestamp at = 2; }";
        assert!(parse(text, &[]).is_err());
        let b = "syntax = \"proto3\"; message B {}";
        let schema = parse(text, &[("b.proto", b)]).unwrap();
        assert!(
            schema.canonical().contains("  B b = 1;"),
            "{}",
            schema.canonical()
        );
        assert!(
            schema.normalised().contains("  .B b = 1;"),
            "{}",
            schema.normalised()
        );
        let again = parse(&schema.serialized(), &[("b.proto", b)]).unwrap();
        assert_eq!(again.normalised(), schema.normalised());
        parse(text, &[("another/name.proto", b)]).unwrap();
    }
}
