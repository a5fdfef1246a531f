//! [`Template`]: how `klamm consume` writes a record, in the notation of kcat and rpk.

use std::io::{self, Write};

use klamm_client::consumer::ConsumedRecord;

use crate::binary::Encoding;
use crate::timestamps;

/// The help text of `--template`.
pub(crate) const HELP: &str = r"The text for each record, such as '%o %k=%v\n'.

%t topic, %p partition, %o offset, %k key, %v or %s value, %h headers as NAME=VALUE,...
%K, %V or %S: the length of key or value, -1 for none; %R the value's length in four bytes
%T or %d: milliseconds since 1970; %d{iso}: the time in UTC
{hex} or {base64} after %k, %v, %s or %h encodes the bytes
%% %{ %} \n \r \t \\ \xNN: these characters";

/// Text with the fields of a record in it.
#[derive(Clone, Debug)]
pub(crate) struct Template(Vec<TemplateToken>);

#[derive(Clone, Debug)]
enum TemplateToken {
    Text(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Key(Encoding),
    Value(Encoding),
    Headers(Encoding),
    KeyLength,
    ValueLength,
    BinaryValueLength,
    Milliseconds,
    Time,
}

impl Template {
    /// The value and a line end; with a separator, the key before them.
    pub(crate) fn plain(separator: Option<&str>) -> Template {
        let key = separator.map(|text| {
            [
                TemplateToken::Key(Encoding::Plain),
                TemplateToken::Text(text.into()),
            ]
        });
        let value = [
            TemplateToken::Value(Encoding::Plain),
            TemplateToken::Text(b"\n".into()),
        ];
        Template(key.into_iter().flatten().chain(value).collect())
    }

    /// # Errors
    /// The first field or escape that is unknown.
    pub(crate) fn parse(mut text: &str) -> Result<Template, String> {
        let mut tokens = Vec::new();
        while let Some(at) = text.find(['%', '\\']) {
            let (before, rest) = text.split_at(at);
            let mut letters = rest[1..].chars();
            let letter = letters.next().ok_or_else(|| format!("it ends with {rest}"))?;
            text = letters.as_str();
            let token = match rest.starts_with('%') {
                true => field(letter, &mut text)?,
                false => TemplateToken::Text(escape(letter, &mut text)?),
            };
            tokens.extend([TemplateToken::Text(before.into()), token]);
        }
        tokens.push(TemplateToken::Text(text.into()));
        Ok(Template(tokens))
    }

    /// Appends a record. `null` stands for a missing key or value.
    pub(crate) fn write(&self, record: &ConsumedRecord, null: &str, out: &mut Vec<u8>) -> io::Result<()> {
        let put = |encoding: &Encoding, bytes: Option<&[u8]>, out: &mut Vec<u8>| match bytes {
            Some(bytes) => encoding.write(bytes, out),
            None => out.extend_from_slice(null.as_bytes()),
        };
        let length =
            |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len().try_into().unwrap_or(i32::MAX));
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        for token in &self.0 {
            match token {
                TemplateToken::Text(text) => out.extend_from_slice(text),
                TemplateToken::Topic => out.extend_from_slice(record.topic.as_bytes()),
                TemplateToken::Partition => write!(out, "{}", record.partition)?,
                TemplateToken::Offset => write!(out, "{}", record.offset)?,
                TemplateToken::Key(encoding) => put(encoding, key, out),
                TemplateToken::Value(encoding) => put(encoding, value, out),
                TemplateToken::Headers(encoding) => {
                    for (index, (name, value)) in record.headers.iter().enumerate() {
                        write!(out, "{}{name}=", if index == 0 { "" } else { "," })?;
                        put(encoding, value.as_deref(), out);
                    }
                }
                TemplateToken::KeyLength => write!(out, "{}", length(key))?,
                TemplateToken::ValueLength => write!(out, "{}", length(value))?,
                TemplateToken::BinaryValueLength => out.extend(length(value).to_be_bytes()),
                TemplateToken::Milliseconds => write!(out, "{}", record.timestamp_ms)?,
                TemplateToken::Time => out.extend_from_slice(timestamps::iso(record.timestamp_ms).as_bytes()),
            }
        }
        Ok(())
    }
}

/// The field of a letter after `%`. Takes its modifier from `rest`.
fn field(letter: char, rest: &mut &str) -> Result<TemplateToken, String> {
    if matches!(letter, '%' | '{' | '}') {
        return Ok(TemplateToken::Text(letter.to_string().into()));
    }
    let mut modifier = None;
    if let Some(opened) = rest.strip_prefix('{') {
        let (inside, after) = opened
            .split_once('}')
            .ok_or("a { is not closed; %{ is the character")?;
        (modifier, *rest) = (Some(inside), after);
    }
    let encoding = match modifier {
        None => Some(Encoding::Plain),
        Some("hex") => Some(Encoding::Hex),
        Some("base64") => Some(Encoding::Base64),
        Some(_) => None,
    };
    Ok(match (letter, modifier, encoding) {
        ('k', _, Some(encoding)) => TemplateToken::Key(encoding),
        ('v' | 's', _, Some(encoding)) => TemplateToken::Value(encoding),
        ('h', _, Some(encoding)) => TemplateToken::Headers(encoding),
        ('t', None, _) => TemplateToken::Topic,
        ('p', None, _) => TemplateToken::Partition,
        ('o', None, _) => TemplateToken::Offset,
        ('K', None, _) => TemplateToken::KeyLength,
        ('V' | 'S', None, _) => TemplateToken::ValueLength,
        ('R', None, _) => TemplateToken::BinaryValueLength,
        ('T' | 'd', None, _) => TemplateToken::Milliseconds,
        ('T' | 'd', Some("iso"), _) => TemplateToken::Time,
        _ => {
            let modifier = modifier.map(|inside| format!("{{{inside}}}")).unwrap_or_default();
            return Err(format!(
                "there is no %{letter}{modifier}; --help lists the fields"
            ));
        }
    })
}

/// Replaces the escapes of a template in a separator. Any other backslash stands for itself.
///
/// # Errors
/// If the result is not UTF-8.
pub(crate) fn separator(mut text: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    while let Some((before, after)) = text.split_once('\\') {
        let mut letters = after.chars();
        let (letter, mut rest) = (letters.next(), letters.as_str());
        let byte = letter.and_then(|letter| escape(letter, &mut rest).ok());
        text = if byte.is_some() { rest } else { after };
        bytes.extend(before.bytes().chain(byte.unwrap_or_else(|| b"\\".into())));
    }
    bytes.extend(text.bytes());
    String::from_utf8(bytes).map_err(|_| "it is not UTF-8".to_owned())
}

/// The byte of a letter after `\`. Takes the digits of `\xNN` from `rest`.
fn escape(letter: char, rest: &mut &str) -> Result<Vec<u8>, String> {
    Ok(match letter {
        'n' => b"\n".into(),
        'r' => b"\r".into(),
        't' => b"\t".into(),
        '\\' => b"\\".into(),
        'x' => {
            let wrong = r"\x takes two hexadecimal digits";
            let digits;
            (digits, *rest) = rest.split_at_checked(2).ok_or(wrong)?;
            let byte = Encoding::Hex.read(digits.as_bytes()).ok();
            byte.filter(|byte| byte.len() == 1).ok_or(wrong)?
        }
        _ => return Err(format!("there is no \\{letter}; --help lists the escapes")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(template: &str) -> Result<String, String> {
        let record = ConsumedRecord {
            topic: "t".into(),
            partition: 1,
            offset: 22,
            timestamp_ms: 1_767_225_600_123,
            key: None,
            value: Some("abc".into()),
            headers: vec![("a".into(), Some("1".into())), ("b".into(), None)],
        };
        let mut out = Vec::new();
        Template::parse(template)?
            .write(&record, "NULL", &mut out)
            .unwrap();
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn a_separator_has_escapes_and_keeps_other_backslashes() {
        for (text, expected) in [
            (r"\t", "\t"),
            (r"a\x1fb", "a\x1fb"),
            (r"\\t", r"\t"),
            (r"\|\xz\", r"\|\xz\"),
        ] {
            assert_eq!(separator(text).unwrap(), expected);
        }
        assert!(separator(r"\xff").is_err());
    }

    #[test]
    fn fields_and_escapes_are_those_of_kcat_and_rpk() {
        for (template, expected) in [
            (
                r"Topic %t [%p] at offset %o: key %k: %s\n",
                "Topic t [1] at offset 22: key NULL: abc\n",
            ),
            ("%K %S %V %R", "-1 3 3 \0\0\0\u{3}"),
            (
                "%v{hex} %s{base64} %h %h{hex}",
                "616263 YWJj a=1,b=NULL a=31,b=NULL",
            ),
            (
                "%T %d %d{iso}",
                "1767225600123 1767225600123 2026-01-01T00:00:00.123Z",
            ),
            (r#"{"é":%o}%%%v%{\x41\t\\"#, "{\"é\":22}%abc{A\t\\"),
        ] {
            assert_eq!(written(template).unwrap(), expected);
        }
    }

    #[test]
    fn what_is_not_supported_is_refused_by_name() {
        for (template, problem) in [
            ("%e", "no %e"),
            ("%o{big64}", "no %o{big64}"),
            ("%€", "no %€"),
            ("%v{hex", "not closed"),
            ("100%", "ends with %"),
            (r"\q", r"no \q"),
            (r"\x€", "two hexadecimal digits"),
        ] {
            assert!(written(template).unwrap_err().contains(problem), "{template}");
        }
    }
}
