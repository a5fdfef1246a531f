//! `org.apache.kafka.connect.file.FileStreamSinkConnector`: appends each value to a file, as Java prints it.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;

use chrono::DateTime;
use klamm_connect_runtime::connector::{Batch, Sink};
use klamm_connect_runtime::data::{Kind, Record, Schema, Value, logical, time_schema};
use klamm_connect_runtime::names::NameRule;
use klamm_connect_runtime::placeholder::PlaceholderHandling;
use klamm_connect_runtime::settings::{Setting, Settings, Type};
use klamm_connect_runtime::{ConnectError, java_text};

use super::directories::AllowedDirectories;
use super::disk::{blocking, failed};

/// A sink task that appends lines to a file.
pub(crate) struct FileSink {
    name: String,
    file: Arc<File>,
}

impl Sink for FileSink {
    const CLASS: &'static str = "org.apache.kafka.connect.file.FileStreamSinkConnector";
    const SETTINGS: &'static [Setting] = &[Setting::required(
        "file",
        Type::Text,
        "A file within the worker's CONNECT_FILE_DIRECTORIES.",
    )];
    const NAMES: &'static [NameRule] = &[];
    const TAKES_BARE_TIMES: bool = true;
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::Rejects;

    async fn start(settings: &Settings) -> Result<FileSink, ConnectError> {
        let name = settings.text("file").to_owned();
        blocking(move || {
            let file = Arc::new(AllowedDirectories::of_worker()?.append(&name)?);
            Ok(FileSink { name, file })
        })
        .await
    }

    async fn put(&mut self, records: &[Record], _: Option<&Batch>) -> Result<(), ConnectError> {
        let mut lines = Vec::new();
        for record in records {
            print(record.value.schema.as_deref(), &record.value.value, &mut lines)
                .map_err(ConnectError::Record)?;
            lines.push(b'\n');
        }
        let (name, file) = (self.name.clone(), Arc::clone(&self.file));
        blocking(move || append(&file, &lines).map_err(|error| failed(&name, error))).await
    }
}

fn append(mut file: &File, lines: &[u8]) -> io::Result<()> {
    // The other tasks of the connector write to the same file.
    file.lock()?;
    let mut write = || {
        // A crash or a full disk may have cut the last line short. It must not spoil the next one.
        let mut last = *b"\n";
        if let Some(end) = file.metadata()?.len().checked_sub(1) {
            file.read_exact_at(&mut last, end)?;
        }
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        file.write_all(lines)
    };
    let written = write();
    file.unlock()?;
    written.and_then(|()| file.sync_data())?;
    if file.metadata()?.nlink() == 0 {
        let reason = "it has been deleted. Restart the task to go on in a new file";
        return Err(io::Error::new(io::ErrorKind::NotFound, reason));
    }
    Ok(())
}

/// Java's `toString`, but bytes are written as they are: Java prints their address.
fn print(schema: Option<&Schema>, value: &Value, out: &mut Vec<u8>) -> Result<(), String> {
    let kind = schema.map(|schema| &schema.kind);
    let name = schema.and_then(|schema| schema.name.as_deref()).unwrap_or("");
    let text = match (value, name) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Boolean(value), _) => value.to_string(),
        (Value::Int(days), logical::DATE) => date(days.saturating_mul(86_400_000)),
        (Value::Int(ms), logical::TIME | logical::TIMESTAMP) => date(*ms),
        (Value::Int(number), _) => number.to_string(),
        (Value::Float(number), _) => java_text::float(*number, kind == Some(&Kind::Float32)),
        (Value::Bytes(bytes), logical::DECIMAL) => {
            klamm_formats::decimal::checked_text(bytes, schema.and_then(Schema::scale).unwrap_or(0))?
        }
        (Value::Bytes(bytes), _) => {
            out.extend_from_slice(bytes);
            return Ok(());
        }
        (Value::String(text), _) => text.to_string(),
        (Value::Array(items), _) => {
            let schema = if let Some(Kind::Array(items)) = kind {
                Some(&**items)
            } else {
                None
            };
            return join(["[", ", ", "]"], items, out, |item, out| print(schema, item, out));
        }
        (Value::Map(entries), _) => {
            let (keys, values) = match kind {
                Some(Kind::Map(keys, values)) => (Some(&**keys), Some(&**values)),
                _ => (None, None),
            };
            return join(["{", ", ", "}"], entries, out, |(key, value), out| {
                print(keys, key, out)?;
                out.push(b'=');
                print(values, value, out)
            });
        }
        (Value::BigNumber(number), _) => number.to_string(),
        (Value::Time(kind, number), _) => return print(Some(&time_schema(*kind)), &Value::Int(*number), out),
        (Value::Struct(values), _) => {
            let fields = schema.map_or(&[][..], Schema::fields).iter().zip(values);
            let present = fields.filter(|(_, value)| !value.is_null());
            return join(["Struct{", ",", "}"], present, out, |(field, value), out| {
                out.extend(field.name.bytes().chain(*b"="));
                print(Some(&field.schema), value, out)
            });
        }
    };
    out.extend_from_slice(text.as_bytes());
    Ok(())
}

fn join<T>(
    [open, between, close]: [&str; 3],
    items: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    print: impl Fn(T, &mut Vec<u8>) -> Result<(), String>,
) -> Result<(), String> {
    out.extend(open.bytes());
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.extend(between.bytes());
        }
        print(item, out)?;
    }
    out.extend(close.bytes());
    Ok(())
}

fn date(ms: i64) -> String {
    let time = DateTime::from_timestamp_millis(ms);
    time.map_or_else(
        || ms.to_string(),
        |time| time.format("%a %b %d %H:%M:%S UTC %Y").to_string(),
    )
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::convert::json::JsonConverter;
    use serde_json::json;

    use super::*;

    #[test]
    fn values_look_as_in_java() {
        let fields = json!([
            {"field": "a", "type": "string"},
            {"field": "b", "type": "int32", "optional": true},
            {"field": "c", "type": "array", "items": {"type": "double"}},
            {"field": "d", "type": "map", "keys": {"type": "string"}, "values": {"type": "float", "optional": true}},
            {"field": "e", "type": "bytes", "name": logical::DECIMAL, "parameters": {"scale": "2"}},
            {"field": "f", "type": "int32", "name": logical::DATE},
        ]);
        let payload = json!({"a": "x y", "b": null, "c": [1.0, 1e7, 1.5e-4], "d": {"k": 0.1, "l": null}, "e": "ew==", "f": 1});
        let text = json!({"schema": {"type": "struct", "fields": fields}, "payload": payload}).to_string();
        let data = JsonConverter::new(true).read(Some(text.as_bytes())).unwrap();
        let mut out = Vec::new();
        print(data.schema.as_deref(), &data.value, &mut out).unwrap();
        let expected =
            "Struct{a=x y,c=[1.0, 1.0E7, 1.5E-4],d={k=0.1, l=null},e=1.23,f=Fri Jan 02 00:00:00 UTC 1970}";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn a_line_that_was_cut_short_is_ended_first() {
        let directory = tempfile::tempdir().unwrap();
        let allowed = AllowedDirectories::from_list(directory.path().to_str().unwrap()).unwrap();
        for lines in ["a\nb", "bc\n", "d\n"] {
            append(&allowed.append("f").unwrap(), lines.as_bytes()).unwrap();
        }
        assert_eq!(
            std::fs::read(directory.path().join("f")).unwrap(),
            b"a\nb\nbc\nd\n"
        );
    }

    #[test]
    fn lines_in_a_deleted_file_do_not_count_as_written() {
        let directory = tempfile::tempdir().unwrap();
        let allowed = AllowedDirectories::from_list(directory.path().to_str().unwrap()).unwrap();
        let file = allowed.append("f").unwrap();
        std::fs::remove_file(directory.path().join("f")).unwrap();
        let error = failed("f", append(&file, b"a\n").unwrap_err());
        assert!(matches!(error, ConnectError::Refused(reason) if reason.contains("deleted")));
    }
}
