//! [`Decoding`]: keys and values as JSON, by the registry's schemas, for one answer of the API.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::Admin;
use klamm_protocol::record::Record;
use klamm_registry::avro::datum;
use klamm_registry::{Decoder, SchemaType};
use tokio::time::timeout;

use super::avro;
use super::schemas;
use super::state::Shared;

/// The largest key or value that is decoded, in bytes: the decoded form takes many times as much.
pub const READ_MAX: usize = 1 << 20;

/// How long the registry may take to find a schema.
const PATIENCE: Duration = Duration::from_secs(4);

/// How many different schemas are looked up.
const LOOKED_UP_MAX: usize = 50;

/// A value that names a schema.
pub struct Decoded {
    pub id: i32,
    pub schema_type: SchemaType,
    pub json: String,
}

/// The key and value of a record, as far as they name a schema and fit it.
#[derive(Default)]
pub struct Plain {
    pub key: Option<Decoded>,
    pub value: Option<Decoded>,
}

/// Decodes if the visitor may see the schemas.
pub struct Decoding {
    shared: Shared,
    admin: Admin,
    known: BTreeMap<i32, Option<Decoder>>,
}

impl Decoding {
    pub fn new(shared: Shared, admin: Admin) -> Decoding {
        let known = BTreeMap::new();
        Decoding { shared, admin, known }
    }

    pub async fn record(&mut self, record: &Record) -> Plain {
        Plain {
            key: self.content(record.key.as_ref()).await,
            value: self.content(record.value.as_ref()).await,
        }
    }

    async fn content(&mut self, content: Option<&Bytes>) -> Option<Decoded> {
        let content = content.filter(|content| content.len() <= READ_MAX)?;
        let Some((&[0, a, b, c, d], _)) = content.split_first_chunk() else {
            return None;
        };
        let id = i32::from_be_bytes([a, b, c, d]);
        if !self.known.contains_key(&id) && self.known.len() < LOOKED_UP_MAX {
            let find = async {
                schemas::open(&self.shared, &self.admin)
                    .await
                    .ok()??
                    .decoder(id)
                    .await
                    .ok()
            };
            let found = timeout(PATIENCE, find).await.ok().flatten();
            self.known.insert(id, found);
        }
        let (decoder, value) = (self.known.get(&id)?.as_ref()?, content.slice(5..));
        let json = match decoder {
            Decoder::Avro(schema) => avro::text(schema, &datum::read(schema, value).ok()?, 8 * READ_MAX).0,
            Decoder::Json(_) => String::from_utf8(value.to_vec()).ok()?,
            Decoder::Protobuf(messages) => messages.json(&value).ok()?,
        };
        let schema_type = decoder.schema_type();
        Some(Decoded {
            id,
            schema_type,
            json,
        })
    }
}
