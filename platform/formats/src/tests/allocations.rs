//! Compares the charges of each decoder with the memory that it allocates. `KLAMM_SEED` chooses the values.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngSeed, TestRunner};

use crate::data::{Data, Kind, Schema, Value};
use crate::json::{JsonConverter, read_schemaless};
use crate::meter::ValueMeter;
use crate::{Codec, ConverterOptions, SchemaType, avro, csv};

/// The limit at which large values have to stop.
const LIMIT_BYTES: usize = 128 << 10;

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

thread_local! {
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

fn count_change(bytes: isize) {
    LIVE_BYTES.set(LIVE_BYTES.get() + bytes);
    PEAK_BYTES.set(PEAK_BYTES.get().max(LIVE_BYTES.get()));
}

// SAFETY: the system's allocator gets every call unchanged, and the counters allocate nothing.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_change(layout.size().cast_signed());
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count_change(-layout.size().cast_signed());
        // SAFETY: the caller has the same obligations.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count_change(bytes.cast_signed() - layout.size().cast_signed());
        // SAFETY: the caller has the same obligations.
        unsafe { System.realloc(block, layout, bytes) }
    }
}

/// The most memory that this thread has allocated during `work`.
fn peak_bytes(work: impl FnOnce()) -> usize {
    LIVE_BYTES.set(0);
    PEAK_BYTES.set(0);
    work();
    PEAK_BYTES.get().cast_unsigned()
}

struct ValueGenerator(TestRunner);

impl ValueGenerator {
    fn number_below(&mut self, end: usize) -> usize {
        (0..end).new_tree(&mut self.0).unwrap().current()
    }

    fn scalar_schema(&mut self) -> Schema {
        let kinds = [
            Kind::Boolean,
            Kind::Int32,
            Kind::Int64,
            Kind::Float64,
            Kind::String,
            Kind::Bytes,
        ];
        Schema::new(kinds[self.number_below(kinds.len())].clone())
    }

    fn row_schema(&mut self, width: usize) -> Schema {
        let prefix = "f".repeat(1 + self.number_below(60));
        let field = |index| {
            (
                format!("{prefix}{index}"),
                Arc::new(self.scalar_schema().optional(true)),
            )
        };
        Schema::of_fields((0..width).map(field))
    }

    /// Each list and map has `length` items, and one in `sparseness` optional fields is set.
    fn value_of(&mut self, schema: &Schema, length: usize, sparseness: usize) -> Value {
        if schema.optional && self.number_below(sparseness) > 0 {
            return Value::Null;
        }
        let number = self.number_below(100);
        let mut inner = |schema: &Schema| self.value_of(schema, length, sparseness);
        match &schema.kind {
            Kind::Boolean => Value::Boolean(number < 50),
            Kind::Float64 => Value::Float(number as f64 / 4.0),
            Kind::String => Value::text(&["", "a", "\"é\n"][number % 3].repeat(number / 10)),
            Kind::Bytes => Value::Bytes(vec![7; number / 10].into()),
            Kind::Array(items) => Value::Array((0..length).map(|_| inner(items)).collect()),
            Kind::Map(_, values) => Value::Map(
                (0..length)
                    .map(|key| (Value::text(&key.to_string()), inner(values)))
                    .collect(),
            ),
            Kind::Struct(fields) => Value::Struct(fields.iter().map(|field| inner(&field.schema)).collect()),
            _ => Value::Int(number as i64),
        }
    }

    /// A struct whose only field is a list or a map.
    fn collection_of(&mut self, items: Schema) -> Schema {
        let kind = match self.number_below(3) {
            0 => Kind::Map(Schema::new(Kind::String).into(), items.into()),
            _ => Kind::Array(items.into()),
        };
        Schema::of_fields([("items".to_owned(), Arc::new(Schema::new(kind)))])
    }

    fn example_of(&mut self, shape: ValueShape) -> Data {
        let mut schema = match shape {
            ValueShape::Wide | ValueShape::Sparse => {
                let width = 50 + self.number_below(150);
                self.row_schema(width)
            }
            ValueShape::Tiny | ValueShape::TinyRows | ValueShape::Nested => self.row_schema(1),
            ValueShape::TinyScalars => self.scalar_schema(),
        };
        let (depth, length) = match shape {
            ValueShape::Wide | ValueShape::Tiny => (0, 0),
            ValueShape::Sparse => (1, 20 + self.number_below(40)),
            ValueShape::Nested => (3 + self.number_below(3), 1 + self.number_below(3)),
            ValueShape::TinyRows | ValueShape::TinyScalars => (1, 1000 + self.number_below(4000)),
        };
        for _ in 0..depth {
            schema = self.collection_of(schema);
        }
        let sparseness = if matches!(shape, ValueShape::Sparse) {
            30
        } else {
            1 + self.number_below(2)
        };
        let value = self.value_of(&schema, length, sparseness);
        Data::new(schema.into(), value)
    }
}

#[derive(Clone, Copy, Debug)]
enum ValueShape {
    Wide,
    Sparse,
    Nested,
    Tiny,
    TinyRows,
    TinyScalars,
}

/// Calls `check` with each way to decode a value. A decoder returns whether it has the expected result.
fn for_each_decoder(data: &Data, mut check: impl FnMut(&str, &dyn Fn() -> bool)) {
    let options = ConverterOptions {
        declares_optionals: true,
        ..ConverterOptions::default()
    };
    for language in [SchemaType::Avro, SchemaType::Json, SchemaType::Protobuf] {
        let mut check =
            |name: &str, decode: &dyn Fn() -> bool| check(&format!("{language:?} {name}"), decode);
        let (writer, schema) = Codec::describe(language, data.schema.as_ref().unwrap(), options).unwrap();
        let mut body = Vec::new();
        writer.encode(&data.value, &mut body).unwrap();
        let body = Bytes::from(body);
        let codec = Codec::parse(language, &schema, &[], options).unwrap();
        let json = codec.to_json(&body).unwrap();
        check("to values", &|| codec.decode(&body).is_ok());
        check("to JSON", &|| codec.to_json(&body).is_ok());
        check("from JSON", &|| {
            codec.encode_validated_json(&json, &mut Vec::new()).is_ok()
        });
        if let Some(schema) = codec.avro() {
            let to_json = || {
                let mut json = Vec::new();
                avro::json::decode(schema, body.clone(), &mut json).map(|()| json)
            };
            let json = String::from_utf8(to_json().unwrap()).unwrap();
            check("to its own JSON", &|| to_json().is_ok());
            check("from its own JSON", &|| avro::json::encode(schema, &json).is_ok());
        }
        if let Some(messages) = codec.messages() {
            let json = String::from_utf8(messages.standard_json(&body).unwrap()).unwrap();
            let malformed = Bytes::from([&body[..], &[0xff]].concat());
            check("to its own JSON", &|| messages.standard_json(&body).is_ok());
            check("from its own JSON", &|| {
                messages.encode_standard_json(&json, &mut Vec::new()).is_ok()
            });
            check("malformed", &|| codec.decode(&malformed).is_err());
        }
    }
    let envelope = JsonConverter::new(true).write(data).unwrap().unwrap();
    let plain = JsonConverter::new(false).write(data).unwrap().unwrap();
    let line = String::from_utf8_lossy(&plain).replace(['"', 'f'], "");
    check("envelope", &|| {
        JsonConverter::new(true).read(Some(&envelope)).is_ok()
    });
    check("plain JSON", &|| read_schemaless(&plain).is_ok());
    check("malformed JSON", &|| {
        read_schemaless(&plain[..plain.len() - 1]).is_err()
    });
    check("CSV", &|| csv::split(line.as_bytes(), ',').is_ok());
}

fn check_limit(bytes: usize) -> Result<(), String> {
    (bytes < LIMIT_BYTES)
        .then_some(())
        .ok_or_else(|| "full".to_owned())
}

#[test]
fn a_decoder_allocates_at_most_twice_its_charges_and_stops_at_its_limit() {
    use ValueShape::{Nested, Sparse, Tiny, TinyRows, TinyScalars, Wide};
    let seed = std::env::var("KLAMM_SEED").map_or(1, |seed| seed.parse().unwrap());
    eprintln!("KLAMM_SEED={seed}");
    let mut generator = ValueGenerator(TestRunner::new(ProptestConfig {
        rng_seed: RngSeed::Fixed(seed),
        ..ProptestConfig::default()
    }));
    let mut faults = Vec::new();
    let mut refusals = 0;
    for shape in [Wide, Sparse, Nested, Tiny, TinyRows, TinyScalars] {
        for_each_decoder(&generator.example_of(shape), |name, decode| {
            // This also builds the parts of a schema that are made at its first use.
            assert!(decode(), "{shape:?}, {name}");
            let mut meter = ValueMeter::new(Some(|_| Ok(())));
            let allocated = peak_bytes(|| assert_eq!(meter.measure_call(decode), Ok(true)));
            let charged = meter.charged_bytes();
            if allocated > 2 * charged {
                faults.push(format!(
                    "{shape:?}, {name}: allocates {allocated}, charges {charged}"
                ));
            }
            if charged > 2 * LIMIT_BYTES {
                let mut meter = ValueMeter::new(Some(check_limit));
                let allocated = peak_bytes(|| assert_eq!(meter.measure_call(decode), Err("full".to_owned())));
                refusals += 1;
                if allocated > 3 * LIMIT_BYTES {
                    faults.push(format!(
                        "{shape:?}, {name}: allocates {allocated} before it stops"
                    ));
                }
            }
        });
    }
    assert!(faults.is_empty(), "{faults:#?}");
    assert!(refusals > 0);
}
