//! Avro schemas, parsed, written and compared as in Avro's Java library, so that this registry agrees with
//! others on which schemas are equal or compatible.
//!
//! A [`Schema`] is an arena of [`Node`]s, since schemas refer to themselves.

mod compatibility;
pub mod datum;
pub(crate) mod from_model;
pub mod json;
mod parse;
pub(crate) mod to_model;
pub(crate) mod values;
mod write;

use crate::json::Json;

pub use compatibility::{Incompatibility, incompatibilities};
pub use from_model::without_metadata;
pub use parse::parse;

/// The namespace that Confluent's converter gives to types without a name.
const NAMESPACE: &str = "io.confluent.connect.avro";

/// The name of the model's struct for a union of several types: exactly one of its fields has a value.
pub(crate) const UNION: &str = "io.confluent.connect.avro.Union";

/// The precision of a decimal whose schema in the model has none.
const PRECISION: i32 = 64;

/// The index of a node in its schema.
pub type NodeId = usize;

/// A name with its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The name without its namespace.
    pub simple: String,
    /// The namespace, if there is one.
    pub namespace: Option<String>,
}

impl Name {
    /// Resolves a written name in the surrounding namespace.
    pub fn new(written: &str, namespace: Option<&str>) -> Name {
        let (namespace, simple) = match written.rsplit_once('.') {
            Some((namespace, simple)) => (Some(namespace), simple),
            None => (namespace, written),
        };
        Name {
            simple: simple.to_owned(),
            namespace: namespace.filter(|space| !space.is_empty()).map(str::to_owned),
        }
    }

    /// The full name: namespace and name.
    pub fn full(&self) -> String {
        match &self.namespace {
            Some(namespace) => format!("{namespace}.{}", self.simple),
            None => self.simple.clone(),
        }
    }
}

/// Primitive types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Primitive {
    /// `null`: no value.
    Null,
    /// `boolean`.
    Boolean,
    /// `int`: a signed 32-bit integer.
    Int,
    /// `long`: a signed 64-bit integer.
    Long,
    /// Single precision.
    Float,
    /// Double precision.
    Double,
    /// Bytes.
    Bytes,
    /// Text.
    String,
}

impl Primitive {
    const ALL: [(Primitive, &'static str); 8] = [
        (Primitive::Null, "null"),
        (Primitive::Boolean, "boolean"),
        (Primitive::Int, "int"),
        (Primitive::Long, "long"),
        (Primitive::Float, "float"),
        (Primitive::Double, "double"),
        (Primitive::Bytes, "bytes"),
        (Primitive::String, "string"),
    ];

    fn from_name(name: &str) -> Option<Primitive> {
        Primitive::ALL
            .into_iter()
            .find_map(|(primitive, its)| (its == name).then_some(primitive))
    }

    fn name(self) -> &'static str {
        Primitive::ALL[self as usize].1
    }
}

/// A field of a record.
#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    /// The field's name.
    pub name: String,
    /// The field's type.
    pub schema: NodeId,
    /// The field's `doc` text.
    pub doc: Option<String>,
    /// The value for readers if the writer's schema has no such field.
    pub default: Option<Json>,
    /// `descending` or `ignore`; `None` for ascending.
    pub order: Option<&'static str>,
    /// Alternative names.
    pub aliases: Vec<String>,
    /// All members that Avro does not define.
    pub properties: Vec<(String, Json)>,
}

/// The type of a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// A primitive type.
    Primitive(Primitive),
    /// A list with elements of one type.
    Array(NodeId),
    /// A map from strings to values of one type.
    Map(NodeId),
    /// One of several types.
    Union(Vec<NodeId>),
    /// A fixed number of bytes.
    Fixed(i32),
    /// One of several symbols.
    Enum {
        /// The symbols, in the schema's order.
        symbols: Vec<String>,
        /// The symbol that a reader uses for an unknown one.
        default: Option<String>,
    },
    /// A record with named fields.
    Record {
        /// The fields, in the schema's order.
        fields: Vec<Field>,
        /// Whether it was written as `error`.
        is_error: bool,
    },
}

impl Kind {
    /// The type's name, as Avro writes it in schemas.
    pub fn name(&self) -> &'static str {
        match self {
            Kind::Primitive(primitive) => primitive.name(),
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Fixed(_) => "fixed",
            Kind::Enum { .. } => "enum",
            Kind::Record { .. } => "record",
        }
    }
}

/// A node of a schema: one type.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// Its type.
    pub kind: Kind,
    /// Its name, which records, enums and fixed types have.
    pub name: Option<Name>,
    /// Its documentation.
    pub doc: Option<String>,
    /// Alternative names.
    pub aliases: Vec<Name>,
    /// All members that Avro does not define, and logical types.
    pub properties: Vec<(String, Json)>,
}

impl Node {
    fn property(&self, name: &str) -> Option<&Json> {
        Some(&self.properties.iter().find(|(known, _)| known == name)?.1)
    }

    fn is_null(&self) -> bool {
        matches!(self.kind, Kind::Primitive(Primitive::Null))
    }
}

/// A complete schema.
#[derive(Clone, Debug, PartialEq)]
pub struct Schema {
    nodes: Vec<Node>,
    root: NodeId,
    /// Full names from referenced schemas, which are written only as names.
    referenced: Vec<String>,
}

impl Schema {
    /// The node with this index.
    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id]
    }

    /// The full name of the outermost type, if that is a record.
    pub fn record_name(&self) -> Option<String> {
        let root = self.node(self.root);
        let is_record = matches!(root.kind, Kind::Record { .. });
        root.name.as_ref().filter(|_| is_record).map(Name::full)
    }

    /// The paths of the records or fields that read the one at this path of another schema, by its name or by an alias.
    /// A path is a record's full name, and for a field a dot and its name.
    pub fn paths_with_alias(&self, path: &str, is_field: bool) -> Vec<String> {
        let (record, field) = path.rsplit_once('.').filter(|_| is_field).unwrap_or((path, ""));
        let mut paths = Vec::new();
        for (id, node) in self.nodes.iter().enumerate() {
            let (Kind::Record { fields, .. }, Some(name)) = (&node.kind, &node.name) else {
                continue;
            };
            // A reader takes a record of another namespace for its own, if that is the outermost one.
            let is_moved = id == self.root && record.rsplit('.').next() == Some(name.simple.as_str());
            if !is_moved
                && !node
                    .aliases
                    .iter()
                    .chain([name])
                    .any(|name| name.full() == record)
            {
                continue;
            }
            if !is_field {
                paths.push(name.full());
            }
            let readers = (fields.iter())
                .filter(|own| own.name == field || own.aliases.iter().any(|alias| alias == field));
            paths.extend(readers.map(|own| format!("{}.{}", name.full(), own.name)));
        }
        paths
    }

    /// The index of the outermost type.
    pub fn root(&self) -> NodeId {
        self.root
    }
}
