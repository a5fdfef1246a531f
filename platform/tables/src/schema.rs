//! [`Column`]: Iceberg's schemas, and their JSON.
//!
//! A table's schema only grows: a column is added at the end of its struct, or gets a wider type or another name. So the values of a row,
//! in the order of the columns' ids, are also a row of each later schema, whose further columns are null.

use klamm_formats::data::Value;
use serde_json::{Value as Json, json};

/// The column with a record's partition, offset, key and headers. It is the first of every row, and is shown last.
pub(crate) const KAFKA: &str = "_kafka";

/// The field of [`KAFKA`] that stands for the key in a table with upserts.
pub(crate) const ROW_ID: &str = "row_id";

/// A type of Iceberg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    /// Precision and scale.
    Decimal(u8, u8),
    Date,
    Time,
    Timestamp,
    TimestampTz,
    String,
    Binary,
    List,
    Map,
    Struct,
}

const NAMES: [(Type, &str); 14] = [
    (Type::Boolean, "boolean"),
    (Type::Int, "int"),
    (Type::Long, "long"),
    (Type::Float, "float"),
    (Type::Double, "double"),
    (Type::Date, "date"),
    (Type::Time, "time"),
    (Type::Timestamp, "timestamp"),
    (Type::TimestampTz, "timestamptz"),
    (Type::String, "string"),
    (Type::Binary, "binary"),
    (Type::List, "list"),
    (Type::Map, "map"),
    (Type::Struct, "struct"),
];

impl Type {
    /// Its name, without the digits of a decimal.
    pub(crate) fn name(self) -> &'static str {
        let found = NAMES.iter().find(|(kind, _)| *kind == self);
        found.map_or("decimal", |(_, name)| name)
    }

    fn parse(text: &str) -> Option<Type> {
        if let Some(digits) = text.strip_prefix("decimal(") {
            let (precision, scale) = digits.strip_suffix(')')?.split_once(',')?;
            return Some(Type::Decimal(precision.parse().ok()?, scale.trim().parse().ok()?));
        }
        NAMES
            .iter()
            .find(|(_, name)| *name == text)
            .map(|(kind, _)| *kind)
    }
}

/// Sets a column of a row or struct, which may lack it so far.
pub(crate) fn set(row: &mut Vec<Value>, at: usize, value: Value) {
    if row.len() <= at {
        row.resize_with(at + 1, Value::default);
    }
    row[at] = value;
}

/// Appends `_` to a name until none of these columns has it, in any letter case.
fn free_name(mut name: String, columns: &[Column], reserved: &[&str]) -> String {
    let taken = columns.iter().map(|column| &*column.name);
    let taken = Vec::from_iter(taken.chain(reserved.iter().copied()).map(str::to_lowercase));
    while name.is_empty() || taken.contains(&name.to_lowercase()) {
        name.push('_');
    }
    name
}

/// A column, a part of one, or with the id 0 a whole schema.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Column {
    /// 0 until [`Column::number`] gives it one.
    pub id: i32,
    pub name: String,
    /// The field of records that it holds, if that has another name. It is stored as the column's `doc`.
    pub field: Option<String>,
    pub is_required: bool,
    pub kind: Type,
    /// The fields of a struct, the element of a list, or key and value of a map.
    pub children: Vec<Column>,
}

impl Column {
    /// An optional column.
    pub(crate) fn new(name: &str, kind: Type, children: Vec<Column>) -> Column {
        Column {
            id: 0,
            name: name.to_owned(),
            field: None,
            is_required: false,
            kind,
            children,
        }
    }

    pub(crate) fn leaf(name: &str, kind: Type) -> Column {
        Column::new(name, kind, Vec::new())
    }

    /// The name of the field that it holds. A field has several columns once its type has changed.
    pub(crate) fn field_name(&self) -> &str {
        self.field.as_ref().unwrap_or(&self.name)
    }

    pub(crate) fn holds(&self, field: &str) -> bool {
        self.field_name() == field
    }

    /// Adds a column that has its field's name to a struct, under a name that is free there. Returns its index.
    pub(crate) fn append_to(mut self, columns: &mut Vec<Column>, reserved: &[&str]) -> usize {
        let field = self.field_name().to_owned();
        // Readers take a dot for the step into a struct, and most of them ignore the case of letters.
        self.name = self.name.replace('.', "_");
        if (columns.iter()).any(|other| other.holds(&field) && !reserved.contains(&&*other.name)) {
            self.name = format!("{}_{}", self.name, self.kind.name());
        }
        self.field = Some(field);
        self.rename(free_name(self.name.clone(), columns, reserved));
        columns.push(self);
        columns.len() - 1
    }

    fn rename(&mut self, name: String) {
        let field = self.field_name().to_owned();
        self.field = (name != field).then_some(field);
        self.name = name;
    }

    /// Among the columns with the same field as the one at `at`, the index of the one without a type in its name.
    pub(crate) fn named_one(columns: &[Column], at: usize) -> usize {
        let own = (0..columns.len()).filter(|other| columns[*other].holds(columns[at].field_name()));
        own.min_by_key(|other| columns[*other].name.len()).unwrap_or(at)
    }

    /// Gives a column the name of its field. The column that has had it is named after its type.
    pub(crate) fn give_field_name(columns: &mut [Column], at: usize) {
        let named = Column::named_one(columns, at);
        if named != at {
            let name = columns[named].name.clone();
            columns[at].rename(name.clone());
            let with_type = free_name(format!("{name}_{}", columns[named].kind.name()), columns, &[]);
            columns[named].rename(with_type);
        }
    }

    /// The schema that every table begins with.
    pub(crate) fn first_schema(has_row_ids: bool) -> Column {
        let header = vec![
            Column::leaf("key", Type::String),
            Column::leaf("value", Type::Binary),
        ];
        let mut fields = vec![
            Column::leaf("partition", Type::Int),
            Column::leaf("offset", Type::Long),
            Column::leaf("timestamp", Type::TimestampTz),
            Column::new(
                "headers",
                Type::List,
                vec![Column::new("element", Type::Struct, header)],
            ),
            Column::leaf("key", Type::Binary),
        ];
        fields.extend(has_row_ids.then(|| Column::leaf(ROW_ID, Type::Binary)));
        let mut schema = Column::new(
            "table",
            Type::Struct,
            vec![Column::new(KAFKA, Type::Struct, fields)],
        );
        schema.is_required = true;
        schema.number(&mut 0);
        schema
    }

    /// The schema of files with position deletes, whose ids the specification reserves.
    pub(crate) fn deletes_schema() -> Column {
        let required = |id, column| Column {
            id,
            is_required: true,
            ..column
        };
        let fields = vec![
            required(2_147_483_546, Column::leaf("file_path", Type::String)),
            required(2_147_483_545, Column::leaf("pos", Type::Long)),
        ];
        required(0, Column::new("table", Type::Struct, fields))
    }

    /// Gives ids after `last` to the columns below that have none. Catalogs number a new table in the same order: all
    /// fields of a struct, and then their parts.
    pub(crate) fn number(&mut self, last: &mut i32) {
        for child in self.children.iter_mut().filter(|child| child.id == 0) {
            *last += 1;
            child.id = *last;
        }
        self.children.iter_mut().for_each(|child| child.number(last));
    }

    pub(crate) fn last_id(&self) -> i32 {
        self.children.iter().map(Column::last_id).fold(self.id, i32::max)
    }

    pub(crate) fn leaf_count(&self) -> usize {
        self.children.iter().map(Column::leaf_count).sum::<usize>().max(1)
    }

    /// Whether it differs from an earlier form of itself only by further fields.
    pub(crate) fn extends(&self, old: &Column) -> bool {
        let mut pairs = self.children.iter().zip(&old.children);
        self.kind == old.kind && pairs.all(|(new, old)| new.extends(old))
    }

    /// A schema as JSON.
    pub(crate) fn to_json(&self, schema_id: i32) -> Json {
        let mut json = self.type_json();
        if let Some(fields) = json["fields"].as_array_mut() {
            fields.sort_by_key(|field| field["name"] == KAFKA);
        }
        json["schema-id"] = schema_id.into();
        json
    }

    fn type_json(&self) -> Json {
        match (self.kind, &self.children[..]) {
            (Type::List, [element]) => json!({
                "type": "list", "element-id": element.id, "element": element.type_json(), "element-required": false,
            }),
            (Type::Map, [key, value]) => json!({
                "type": "map", "key-id": key.id, "key": key.type_json(),
                "value-id": value.id, "value": value.type_json(), "value-required": false,
            }),
            (Type::Struct, fields) => {
                let field = |column: &Column| {
                    let mut json = json!({
                        "id": column.id, "name": column.name, "required": column.is_required, "type": column.type_json(),
                    });
                    if let Some(field) = &column.field {
                        json["doc"] = field.as_str().into();
                    }
                    json
                };
                json!({"type": "struct", "fields": Vec::from_iter(fields.iter().map(field))})
            }
            (Type::Decimal(precision, scale), _) => format!("decimal({precision}, {scale})").into(),
            (kind, _) => kind.name().into(),
        }
    }

    /// The opposite of [`Column::to_json`].
    pub(crate) fn from_json(json: &Json) -> Result<Column, String> {
        Column::parse(&0.into(), "table", true, json)
            .ok_or_else(|| "a schema of the table cannot be read".to_owned())
    }

    fn parse(id: &Json, name: &str, is_required: bool, json: &Json) -> Option<Column> {
        let kind = Type::parse(json.as_str().or_else(|| json["type"].as_str())?)?;
        let part = |name: &str| Column::parse(&json[format!("{name}-id")], name, name == "key", &json[name]);
        let mut children = Vec::new();
        match kind {
            Type::List => children.push(part("element")?),
            Type::Map => children.extend([part("key")?, part("value")?]),
            Type::Struct => {
                for field in json["fields"].as_array()? {
                    let (name, is_required) = (field["name"].as_str()?, field["required"] == true);
                    let mut column = Column::parse(&field["id"], name, is_required, &field["type"])?;
                    column.field = field["doc"].as_str().map(str::to_owned);
                    children.push(column);
                }
                // Only the reserved ids of position deletes are not in the order of their columns.
                children.sort_by_key(|column| if column.is_required { 0 } else { column.id });
            }
            _ => {}
        }
        Some(Column {
            id: id.as_i64()?.try_into().ok()?,
            is_required,
            ..Column::new(name, kind, children)
        })
    }
}
