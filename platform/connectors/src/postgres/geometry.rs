//! Converts PostgreSQL's geometric types between their text and Debezium's structs. Pure.
//!
//! ```text
//! point                       x · y · wkb · srid
//! line                        a · b · c
//! circle                      center (a point) · radius
//! lseg, path, box, polygon    wkb · srid · extensions (the type, and whether a path is closed)
//!
//! wkb    1 (little-endian) · kind 4 · for a polygon: rings 4 · but for a point: count 4 · (x 8 · y 8)...
//! ```

use klamm_connect_runtime::data::Value;

use super::text_parser::oid;

/// The kinds of the well-known binary.
const POINT: u8 = 1;
const LINE_STRING: u8 = 2;
const POLYGON: u8 = 3;

/// A geometric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Point,
    Line,
    Circle,
    Segment,
    Path,
    Box,
    Polygon,
}

impl Shape {
    /// `None` for other types.
    pub(crate) fn for_oid(type_oid: u32) -> Option<Shape> {
        Some(match type_oid {
            oid::POINT => Shape::Point,
            oid::LINE => Shape::Line,
            oid::CIRCLE => Shape::Circle,
            oid::LSEG => Shape::Segment,
            oid::PATH => Shape::Path,
            oid::BOX => Shape::Box,
            oid::POLYGON => Shape::Polygon,
            _ => return None,
        })
    }

    /// The struct for a value in PostgreSQL's text.
    pub(crate) fn read(self, text: &str) -> Option<Value> {
        let words = text.split(|c| "()[]{}<>,".contains(c));
        let numbers = words
            .filter(|word| !word.is_empty())
            .map(|word| word.parse().ok());
        let numbers: Vec<f64> = numbers.collect::<Option<_>>()?;
        let point = |x, y| {
            let binary = Value::Bytes(binary(POINT, &[x, y]).into());
            Value::Struct(vec![Value::Float(x), Value::Float(y), binary, Value::Null])
        };
        let (kind, name, numbers) = match (self, &numbers[..]) {
            (Shape::Point, &[x, y]) => return Some(point(x, y)),
            (Shape::Line, &[a, b, c]) => return Some(Value::Struct([a, b, c].map(Value::Float).into())),
            (Shape::Circle, &[x, y, radius]) => {
                return Some(Value::Struct(vec![point(x, y), Value::Float(radius)]));
            }
            (Shape::Segment, all) => (LINE_STRING, "lseg", all.to_vec()),
            (Shape::Path, all) => (LINE_STRING, "path", all.to_vec()),
            (Shape::Box, &[x, y, u, v]) => (POLYGON, "box", vec![x, y, x, v, u, v, u, y, x, y]),
            (Shape::Polygon, all @ [x, y, ..]) => {
                let mut ring = all.to_vec();
                if !all.ends_with(&[*x, *y]) {
                    ring.extend([*x, *y]);
                }
                (POLYGON, "polygon", ring)
            }
            _ => return None,
        };
        let mut extensions = vec![(Value::text("type"), Value::text(name))];
        if self == Shape::Path {
            let is_closed = text.starts_with('(').to_string();
            extensions.push((Value::text("closed"), Value::text(&is_closed)));
        }
        let binary = Value::Bytes(binary(kind, &numbers).into());
        Some(Value::Struct(vec![binary, Value::Null, Value::Map(extensions)]))
    }

    /// PostgreSQL's text for the fields of a struct; `None` if they are of another shape.
    pub(crate) fn text(self, fields: &[Value]) -> Option<String> {
        use Value::Float;
        let (bytes, extensions) = match (self, fields) {
            (Shape::Point, [Float(x), Float(y), ..]) => return Some(format!("({x:?},{y:?})")),
            (Shape::Line, [Float(a), Float(b), Float(c)]) => return Some(format!("{{{a:?},{b:?},{c:?}}}")),
            (Shape::Circle, [Value::Struct(center), Float(radius)]) => {
                return Some(format!("<{},{radius:?}>", Shape::Point.text(center)?));
            }
            (_, [Value::Bytes(bytes), _, Value::Map(extensions)]) => (bytes, extensions),
            _ => return None,
        };
        let has = |name, value| extensions.contains(&(Value::text(name), Value::text(value)));
        let kind = match self {
            Shape::Box | Shape::Polygon => POLYGON,
            _ => LINE_STRING,
        };
        let (numbers, _) = bytes.get(binary(kind, &[]).len()..)?.as_chunks::<8>();
        let numbers: Vec<f64> = numbers.iter().map(|bytes| f64::from_le_bytes(*bytes)).collect();
        if binary(kind, &numbers) != *bytes {
            return None;
        }
        let (points, _) = numbers.as_chunks::<2>();
        let points: Vec<String> = points.iter().map(|[x, y]| format!("({x:?},{y:?})")).collect();
        Some(match (self, &points[..]) {
            (Shape::Box, [one, _, other, ..]) if has("type", "box") => format!("{one},{other}"),
            (Shape::Polygon, [first, .., last]) if first == last => {
                format!("({})", points[..points.len() - 1].join(","))
            }
            (Shape::Polygon, _) => format!("({})", points.join(",")),
            (Shape::Path, _) if has("closed", "true") => format!("({})", points.join(",")),
            (Shape::Path | Shape::Segment, _) => format!("[{}]", points.join(",")),
            _ => return None,
        })
    }
}

fn binary(kind: u8, numbers: &[f64]) -> Vec<u8> {
    let mut bytes = vec![1, kind, 0, 0, 0];
    if kind == POLYGON {
        bytes.extend(1u32.to_le_bytes());
    }
    if kind != POINT {
        // A value has at most 1 GiB.
        bytes.extend(u32::try_from(numbers.len() / 2).unwrap_or(u32::MAX).to_le_bytes());
    }
    bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shape_reads_back_from_its_struct_and_from_no_other() {
        let shapes = [
            (Shape::Point, "(1.0,NaN)"),
            (Shape::Line, "{1.0,-1.0,1e300}"),
            (Shape::Circle, "<(1.0,2.0),0.5>"),
            (Shape::Segment, "[(0.0,0.0),(1.0,2.0)]"),
            (Shape::Path, "((0.0,0.0),(1.0,2.0))"),
            (Shape::Box, "(2.0,3.0),(0.0,1.0)"),
            (Shape::Polygon, "((0.0,0.0),(1.0,2.0),(3.0,0.0))"),
        ];
        for (shape, text) in shapes {
            let Some(Value::Struct(fields)) = shape.read(text) else {
                panic!("{text}");
            };
            assert_eq!(shape.text(&fields).as_deref(), Some(text));
            assert_eq!(Shape::Box.text(&fields).is_some(), shape == Shape::Box);
        }
        let unavailable = [
            Value::Bytes("?".repeat(41).into()),
            Value::Null,
            Value::Map(Vec::new()),
        ];
        assert_eq!(Shape::Path.text(&unavailable), None);
    }
}
