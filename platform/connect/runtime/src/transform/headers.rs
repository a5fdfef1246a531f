//! Transformations of headers.

use klamm_protocol::Str;

use super::transformation::{RecordSide, Transform, TransformOptions};
use crate::ConnectError;
use crate::data::{Data, Kind, Record, Schema, Value};

/// Adds a header to every record.
#[derive(Debug)]
pub(crate) struct InsertHeader {
    name: Str,
    value: Data,
}

impl InsertHeader {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<InsertHeader, ConnectError> {
        let value = Value::text(options.required("value.literal")?);
        Ok(InsertHeader {
            name: options.required("header")?.into(),
            value: Data::new(Schema::new(Kind::String).into(), value),
        })
    }
}

impl Transform for InsertHeader {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        record.headers.push((self.name.clone(), self.value.clone()));
        Ok(Some(record))
    }
}

/// Removes headers.
#[derive(Debug)]
pub(crate) struct DropHeaders(Vec<String>);

impl DropHeaders {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<DropHeaders, ConnectError> {
        Ok(DropHeaders(options.list("headers")))
    }
}

impl Transform for DropHeaders {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        record
            .headers
            .retain(|(name, _)| !self.0.iter().any(|dropped| **dropped == **name));
        Ok(Some(record))
    }
}

/// Makes headers from fields.
#[derive(Debug)]
pub(crate) struct HeaderFrom {
    side: RecordSide,
    fields: Vec<String>,
    headers: Vec<Str>,
    /// With `operation=move`: removes the fields.
    moves: Option<super::fields::ReplaceField>,
}

impl HeaderFrom {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<HeaderFrom, ConnectError> {
        let (fields, headers) = (options.list("fields"), options.list("headers"));
        if fields.is_empty() || fields.len() != headers.len() {
            return Err(options.fault("headers", "as many as there are fields are wanted"));
        }
        let moves = match options.required("operation")? {
            "copy" => None,
            "move" => {
                let mut given = options.given.clone();
                given.insert("exclude".to_owned(), fields.join(","));
                let prefix = options.prefix.clone();
                Some(super::fields::ReplaceField::from_options(&TransformOptions {
                    prefix,
                    given,
                })?)
            }
            _ => return Err(options.fault("operation", "copy or move is wanted")),
        };
        Ok(HeaderFrom {
            side: options.side()?,
            headers: headers.into_iter().map(Str::from).collect(),
            fields,
            moves,
        })
    }
}

impl Transform for HeaderFrom {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        for (field, header) in self.fields.iter().zip(&self.headers) {
            let found = self.side.select(&mut record).field(field);
            record.headers.extend(found.map(|found| (header.clone(), found)));
        }
        match &self.moves {
            Some(moves) => moves.apply(record),
            None => Ok(Some(record)),
        }
    }
}
