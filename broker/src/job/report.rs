//! Reads what a client reports about itself (KIP-714): OpenTelemetry's `MetricsData` in protobuf, compressed.
//!
//! ```text
//! MetricsData   1 resource_metrics*  ──▶ 2 scope_metrics*  ──▶ 2 metrics*
//! Metric        1 name   5 gauge   7 sum                       others are left out
//! Gauge         1 data_points*
//! Sum           1 data_points*   2 aggregation_temporality (2: since the start)   3 is_monotonic
//! DataPoint     7 attributes*   4 as_double   6 as_int
//! Attribute     1 key   2 value ──▶ 1 string   2 bool   3 int
//! ```
//!
//! Messages are read where they lie and at most [`SAMPLES_MAX`] values are kept, so a report takes no more memory than
//! its bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_protocol::ErrorCode;
use klamm_protocol::record::{Compression, InflateError};

use crate::RequestId;

/// Most values that are kept of one report.
pub(crate) const SAMPLES_MAX: usize = 200;

/// Most bytes of a metric's name, and of its attributes. Values with longer ones are left out.
const TEXT_MAX: usize = 250;

/// A job that decodes the metrics that a client has pushed.
pub struct ReadReport {
    pub(crate) id: RequestId,
    pub(crate) compression: Compression,
    pub(crate) metrics: Bytes,
    /// Most bytes after decompression.
    pub(crate) bytes_max: usize,
}

/// The result of [`ReadReport`].
pub struct ReportDone {
    pub(crate) id: RequestId,
    pub(crate) samples: Result<Samples, ErrorCode>,
}

/// Values by the metric's name and attributes: `topic=orders,partition=0`, empty without any.
pub(crate) type Samples = BTreeMap<(Box<str>, Box<str>), Sample>;

/// One value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// The value.
    pub value: f64,
    /// Whether it only grows.
    pub is_counter: bool,
}

impl ReadReport {
    pub(super) fn read(self) -> ReportDone {
        let samples = match self.compression.decompress(self.metrics, self.bytes_max) {
            Ok(message) => samples(&message).ok_or(ErrorCode::INVALID_RECORD),
            Err(InflateError::TooLarge { .. }) => Err(ErrorCode::TELEMETRY_TOO_LARGE),
            Err(InflateError::Broken { .. }) => Err(ErrorCode::INVALID_RECORD),
        };
        ReportDone { id: self.id, samples }
    }
}

/// The values in a `MetricsData`; `None` if it is malformed.
fn samples(message: &[u8]) -> Option<Samples> {
    let mut samples = Samples::new();
    for resource in Fields(message).messages(1) {
        for scope in Fields(resource?).messages(2) {
            for metric in Fields(scope?).messages(2) {
                read_metric(metric?, &mut samples)?;
            }
        }
    }
    Some(samples)
}

fn read_metric(metric: &[u8], samples: &mut Samples) -> Option<()> {
    let (mut name, mut points, mut is_counter) = (&[][..], None, false);
    for field in Fields(metric) {
        match field? {
            (1, Value::Bytes(text)) => name = text,
            (5, Value::Bytes(gauge)) => points = Some(gauge),
            (7, Value::Bytes(sum)) => {
                is_counter = number(sum, 3)? == 1;
                // The client was asked for sums since its start. A delta is useless without the earlier ones.
                points = (number(sum, 2)? == 2).then_some(sum);
            }
            _ => {}
        }
    }
    let name = std::str::from_utf8(name).ok()?;
    for point in points.into_iter().flat_map(|points| Fields(points).messages(1)) {
        let (of, value) = read_point(point?)?;
        let fits = name.len() <= TEXT_MAX && of.len() <= TEXT_MAX && samples.len() < SAMPLES_MAX;
        // Clients report NaN for what they have not measured.
        if let Some(value) = value.filter(|value| fits && value.is_finite()) {
            samples.insert((name.into(), of.into()), Sample { value, is_counter });
        }
    }
    Some(())
}

/// The attributes and the value of a data point.
fn read_point(point: &[u8]) -> Option<(String, Option<f64>)> {
    let (mut of, mut value) = (String::new(), None);
    for field in Fields(point) {
        match field? {
            (4, Value::Number(bits)) => value = Some(f64::from_bits(bits)),
            (6, Value::Number(bits)) => value = Some(bits.cast_signed() as f64),
            // Another one would make it too long in any case.
            (7, Value::Bytes(attribute)) if of.len() <= TEXT_MAX => {
                if !of.is_empty() {
                    of.push(',');
                }
                read_attribute(attribute, &mut of)?;
            }
            _ => {}
        }
    }
    Some((of, value))
}

/// Writes an attribute as `key=value`.
fn read_attribute(attribute: &[u8], of: &mut String) -> Option<()> {
    let (mut key, mut value) = (&[][..], &[][..]);
    for field in Fields(attribute) {
        match field? {
            (1, Value::Bytes(text)) => key = text,
            (2, Value::Bytes(any)) => value = any,
            _ => {}
        }
    }
    of.push_str(std::str::from_utf8(key).ok()?);
    of.push('=');
    for field in Fields(value) {
        match field? {
            (1, Value::Bytes(text)) => of.push_str(std::str::from_utf8(text).ok()?),
            (2, Value::Number(0)) => of.push_str("false"),
            (2, Value::Number(_)) => of.push_str("true"),
            (3, Value::Number(number)) => of.push_str(&number.cast_signed().to_string()),
            _ => {}
        }
    }
    Some(())
}

/// A number of a message; 0 if it is missing, as protobuf leaves out zeros.
fn number(message: &[u8], requested: u64) -> Option<u64> {
    let mut found = 0;
    for field in Fields(message) {
        if let (number, Value::Number(value)) = field?
            && number == requested
        {
            found = value;
        }
    }
    Some(found)
}

/// The fields of a protobuf message, with their numbers. An item is `None` where the message is broken; it is the last.
struct Fields<'a>(&'a [u8]);

enum Value<'a> {
    /// Any number, as its bits.
    Number(u64),
    /// Text, bytes or a message.
    Bytes(&'a [u8]),
}

impl<'a> Fields<'a> {
    /// The messages in the fields with this number.
    fn messages(self, requested: u64) -> impl Iterator<Item = Option<&'a [u8]>> {
        self.filter_map(move |field| match field {
            Some((number, Value::Bytes(message))) if number == requested => Some(Some(message)),
            Some(_) => None,
            None => Some(None),
        })
    }

    fn read(&mut self) -> Option<(u64, Value<'a>)> {
        let key = self.varint()?;
        let value = match key & 7 {
            0 => Value::Number(self.varint()?),
            1 => Value::Number(u64::from_le_bytes(self.take(8)?.try_into().ok()?)),
            2 => {
                let length = usize::try_from(self.varint()?).ok()?;
                Value::Bytes(self.take(length)?)
            }
            5 => Value::Number(u32::from_le_bytes(self.take(4)?.try_into().ok()?).into()),
            _ => return None,
        };
        Some((key >> 3, value))
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Option<(u64, Value<'a>)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.read();
        if field.is_none() {
            self.0 = &[];
        }
        Some(field)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A field with bytes.
    fn bytes(number: u8, bytes: &[u8]) -> Vec<u8> {
        assert!(bytes.len() < 1 << 14);
        let length = [(bytes.len() & 0x7f) as u8 | 0x80, (bytes.len() >> 7) as u8];
        [&[number << 3 | 2], &length[..], bytes].concat()
    }

    /// A metric with one value.
    fn metric(name: &str, is_sum: bool, of: &[(&str, &str)], value: f64) -> Vec<u8> {
        let mut point = vec![4 << 3 | 1];
        point.extend(value.to_le_bytes());
        for (key, text) in of {
            let pair = [bytes(1, key.as_bytes()), bytes(2, &bytes(1, text.as_bytes()))];
            point.extend(bytes(7, &pair.concat()));
        }
        let mut data = bytes(1, &point);
        if is_sum {
            data.extend([2 << 3, 2, 3 << 3, 1]);
        }
        [
            bytes(1, name.as_bytes()),
            bytes(if is_sum { 7 } else { 5 }, &data),
        ]
        .concat()
    }

    /// A report with one counter and one gauge.
    pub(crate) fn report() -> Vec<u8> {
        let metrics = [
            bytes(2, &metric("sent.total", true, &[("topic", "t"), ("n", "1")], 7.0)),
            bytes(2, &metric("latency.avg", false, &[], 1.5)),
        ];
        bytes(1, &bytes(2, &metrics.concat()))
    }

    #[test]
    fn counters_and_gauges_are_read_with_their_attributes() {
        let samples = samples(&report()).unwrap();
        let read: Vec<_> = samples
            .iter()
            .map(|((name, of), sample)| (&**name, &**of, sample.value, sample.is_counter))
            .collect();
        let expected = [
            ("latency.avg", "", 1.5, false),
            ("sent.total", "topic=t,n=1", 7.0, true),
        ];
        assert_eq!(read, expected);
    }

    #[test]
    fn a_report_with_very_many_or_very_long_names_keeps_few_of_them() {
        let many: Vec<u8> = (0..1_000)
            .flat_map(|n| {
                bytes(
                    1,
                    &bytes(2, &bytes(2, &metric(&format!("m{n}"), false, &[], 1.0))),
                )
            })
            .collect();
        assert_eq!(samples(&many).unwrap().len(), SAMPLES_MAX);
        let long = metric(&"x".repeat(TEXT_MAX + 1), false, &[], 1.0);
        assert_eq!(samples(&bytes(1, &bytes(2, &bytes(2, &long)))).unwrap().len(), 0);
    }

    #[test]
    fn an_oversized_or_broken_report_gets_its_error_code() {
        let read = |metrics: Vec<u8>, bytes_max| {
            let job = ReadReport {
                id: RequestId {
                    connection: crate::ConnectionId(1),
                    sequence: 1,
                },
                compression: Compression::Zstd,
                metrics: metrics.into(),
                bytes_max,
            };
            job.read().samples
        };
        let zeros = Compression::Zstd.compress(&vec![0; 100_000]);
        assert_eq!(read(zeros, 99_999), Err(ErrorCode::TELEMETRY_TOO_LARGE));
        let report = Compression::Zstd.compress(&report());
        assert_eq!(read(report.clone(), 1_000).unwrap().len(), 2);
        assert_eq!(read(report[1..].to_vec(), 1_000), Err(ErrorCode::INVALID_RECORD));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(any in any::<Vec<u8>>(), from in 0usize..200, to in any::<u8>()) {
            let _ = samples(&any);
            let mut message = report();
            let at = from % message.len();
            message[at] = to;
            let _ = samples(&message);
        }
    }
}
