//! Any bytes as the body of a value. The property tests and the fuzzer run this.

use std::sync::LazyLock;

use klamm_formats::json::JsonConverter;
use klamm_formats::{Codec, ConverterOptions, SchemaType, csv};

const AVRO: &str = r#"{"type":"record","name":"R","fields":[{"name":"a","type":["null","R","string","long"]},
    {"name":"b","type":{"type":"array","items":["null",{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}]}},
    {"name":"c","type":{"type":"map","values":{"type":"enum","name":"E","symbols":["A","B"]}}}]}"#;

const PROTOBUF: &str = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/type/date.proto";
    import "confluent/type/decimal.proto"; import "google/type/timeofday.proto";
    message A { oneof by { A a = 1; uint64 n = 2; } map<sint32, string> m = 3; repeated google.protobuf.Timestamp at = 4;
                google.type.Date day = 5; confluent.type.Decimal d = 6; google.type.TimeOfDay t = 7; message B { bytes b = 1; } }"#;

const JSON: &str = r##"{"oneOf":[{"type":"integer"},{"type":"array","items":{"$ref":"#/definitions/o"}}],
    "definitions":{"o":{"properties":{"a":{"anyOf":[{"$ref":"#/definitions/o"},{"type":["number","null"]}]},"b":{}}}}}"##;

static CODECS: LazyLock<[Codec; 3]> = LazyLock::new(|| {
    [
        (SchemaType::Avro, AVRO),
        (SchemaType::Protobuf, PROTOBUF),
        (SchemaType::Json, JSON),
    ]
    .map(|(language, text)| {
        Codec::parse(language, text, &[], ConverterOptions::default()).expect("the schema is valid")
    })
});

/// No decoder panics, and what Avro or JSON Schema decodes can be encoded again.
pub(crate) fn value(bytes: &[u8]) {
    let body = bytes.to_vec().into();
    for codec in &*CODECS {
        let _ = codec.to_json(&body);
        let _ = codec.encode_json(&String::from_utf8_lossy(bytes), &mut Vec::new());
        if let Ok((_, value)) = codec.decode(&body)
            && codec.language() != SchemaType::Protobuf
        {
            assert_eq!(codec.encode(&value, &mut Vec::new()), Ok(()));
        }
    }
    let _ = JsonConverter::new(true).read(Some(bytes));
    let _ = csv::split(bytes, ',');
}
