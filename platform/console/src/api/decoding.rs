//! [`SchemaDecoder`]: keys and values as JSON, by the registry's schemas, for one response of the API.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::Admin;
use klamm_formats::Codec;
use klamm_formats::frame::{self, KEY_HEADER, SchemaKey, VALUE_HEADER};
use klamm_formats::json::JsonConverter;
use klamm_formats::meter::ValueMeter;
use klamm_protocol::record::Record;
use klamm_registry::{DecodedValue, Schemas};
use klamm_support::memory::value_check;
use tokio::time::{Instant, timeout};

use super::state::ApiState;
use super::{dates, schemas};

/// The largest key or value that is decoded, in bytes: the decoded form takes many times as much.
pub(crate) const READ_MAX: usize = 1 << 20;

/// How long the registry may take to find all schemas. After that, the response has bytes.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How many schemas may be missing before no more are looked up. Each costs a request, and every record of a binary
/// topic may seem to name another one.
const MISSING_MAX: usize = 50;

/// The decoded key and value of a record. Each is `None` unless it names a schema and fits it.
#[derive(Default)]
pub(crate) struct DecodedRecord {
    pub key: Option<DecodedValue>,
    pub value: Option<DecodedValue>,
    /// The JSON of the key and of the value with their dates and times as text, if they have any.
    pub dated: [Option<String>; 2],
    /// Why there is no memory to decode the record.
    pub problem: Option<String>,
}

impl DecodedRecord {
    /// Forgets the key and the value that a decoder has replaced; a header may still name their schema.
    pub(crate) fn forget(&mut self, are_replaced: [bool; 2]) {
        let parts = [&mut self.key, &mut self.value].into_iter().zip(&mut self.dated);
        for ((decoded, dated), _) in parts.zip(are_replaced).filter(|(_, is_replaced)| *is_replaced) {
            (*decoded, *dated) = (None, None);
        }
    }
}

/// Decodes records with the registry's schemas, if the visitor may see them.
pub(crate) struct SchemaDecoder {
    shared: ApiState,
    admin: Admin,
    /// The registry, once the visitor's right to it was checked.
    schemas: Option<Schemas>,
    found: BTreeMap<SchemaKey, Option<(i32, Arc<Codec>)>>,
    missing: usize,
    envelopes: JsonConverter,
    /// The time that look-ups have taken.
    pub waited: Duration,
}

impl SchemaDecoder {
    pub(crate) fn new(shared: ApiState, admin: Admin) -> SchemaDecoder {
        SchemaDecoder {
            shared,
            admin,
            schemas: None,
            found: BTreeMap::new(),
            missing: 0,
            envelopes: JsonConverter::new(true),
            waited: Duration::ZERO,
        }
    }

    pub(crate) async fn record(&mut self, record: &Record) -> DecodedRecord {
        let mut meter = ValueMeter::new(value_check());
        let decoded = meter.measure_future(pin!(self.key_and_value(record))).await;
        decoded.unwrap_or_else(|problem| DecodedRecord {
            problem: Some(problem),
            ..DecodedRecord::default()
        })
    }

    async fn key_and_value(&mut self, record: &Record) -> DecodedRecord {
        let header = |name| frame::header(&record.headers, name);
        let (key, dated_key) = self.content(record.key.as_ref(), header(KEY_HEADER)).await;
        let (value, dated_value) = self.content(record.value.as_ref(), header(VALUE_HEADER)).await;
        let dated = [dated_key, dated_value];
        DecodedRecord {
            key,
            value,
            dated,
            problem: None,
        }
    }

    async fn content(
        &mut self,
        content: Option<&Bytes>,
        header: Option<&[u8]>,
    ) -> (Option<DecodedValue>, Option<String>) {
        let Some(content) = content.filter(|content| content.len() <= READ_MAX) else {
            return (None, None);
        };
        match self.by_schema(content, header).await {
            Some((decoded, dated)) => (Some(decoded), dated),
            None => (None, dates::of_envelope(&self.envelopes, content)),
        }
    }

    /// `None` also for bytes that do not fit their schema, as they may only look like an id.
    async fn by_schema(
        &mut self,
        content: &Bytes,
        header: Option<&[u8]>,
    ) -> Option<(DecodedValue, Option<String>)> {
        let (key, body) = frame::split(content, header)?;
        if !self.found.contains_key(&key) && self.missing < MISSING_MAX {
            let began = Instant::now();
            let found = timeout(TIMEOUT.saturating_sub(self.waited), self.look_up(key)).await;
            self.waited += began.elapsed();
            match (&found, &self.schemas) {
                (Ok(Some(_)), _) => {}
                (Ok(None), Some(_)) => self.missing += 1,
                // The registry is closed to this visitor, or does not respond.
                _ => self.missing = MISSING_MAX,
            }
            self.found.insert(key, found.ok().flatten());
        }
        let (id, codec) = self.found.get(&key)?.as_ref()?;
        let decoded = DecodedValue {
            id: *id,
            schema_type: codec.language(),
            json: codec.to_json(&body).ok()?,
        };
        let dated = dates::of_schema(codec, &body, &decoded.json);
        Some((decoded, dated))
    }

    async fn look_up(&mut self, key: SchemaKey) -> Option<(i32, Arc<Codec>)> {
        if self.schemas.is_none() {
            self.schemas = schemas::open(&self.shared, &self.admin).await.ok()?.cloned();
        }
        self.schemas.as_ref()?.codec(key).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use klamm_formats::avro::datum::{self, Datum};
    use klamm_formats::avro::parse;

    use super::*;

    const SCHEMA: &str = r#"{"type":"record","name":"R","fields":[
        {"name":"id","type":"long"},{"name":"name","type":["null","string"]},
        {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}},
        {"name":"kind","type":{"type":"enum","name":"E","symbols":["A","B"]}},
        {"name":"tags","type":{"type":"map","values":"double"}}]}"#;

    /// Programs read this text from the API.
    #[test]
    fn a_value_is_json_with_every_digit() {
        let schema = parse(SCHEMA, &[], true).unwrap();
        let value = Datum::Record(vec![
            Datum::Whole(i64::MAX),
            Datum::Union(1, Box::new(Datum::Text("a \"b\"".into()))),
            Datum::Bytes(vec![0xff, 0x85].into()),
            Datum::Whole(1),
            Datum::Map(vec![
                ("x".into(), Datum::Real(0.5)),
                ("y".into(), Datum::Real(f64::INFINITY)),
            ]),
        ]);
        let bytes = datum::write(&schema, &value).unwrap();
        let expected = r#"{"id":9223372036854775807,"name":"a \"b\"","price":"-1.23","kind":"B","tags":{"x":0.5,"y":"Infinity"}}"#;
        assert_eq!(Codec::of_avro(schema).to_json(&bytes.into()).unwrap(), expected);
    }
}
