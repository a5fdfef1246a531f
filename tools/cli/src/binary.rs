//! [`Encoding`]: bytes as text.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

/// How bytes are written as text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Encoding {
    /// Raw bytes.
    #[default]
    Plain,
    /// Two hexadecimal digits for each byte.
    Hex,
    /// Base64, with padding.
    Base64,
}

impl Encoding {
    /// Appends the text of these bytes.
    pub(crate) fn write(self, bytes: &[u8], out: &mut Vec<u8>) {
        let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
        match self {
            Encoding::Plain => out.extend_from_slice(bytes),
            Encoding::Hex => out.extend(bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)])),
            Encoding::Base64 => out.extend_from_slice(BASE64.encode(bytes).as_bytes()),
        }
    }

    /// The bytes of a text. Blanks around hexadecimal digits and Base64 do not count.
    ///
    /// # Errors
    /// The end of a sentence about the text.
    pub(crate) fn read(self, text: &[u8]) -> Result<Vec<u8>, &'static str> {
        match self {
            Encoding::Plain => Ok(text.to_vec()),
            Encoding::Hex => {
                let digit = |digit: &u8| char::from(*digit).to_digit(16);
                let byte = |pair: &[u8]| u8::try_from(digit(pair.first()?)? * 16 + digit(pair.get(1)?)?).ok();
                let bytes: Option<_> = text.trim_ascii().chunks(2).map(byte).collect();
                bytes.ok_or("is not pairs of hexadecimal digits")
            }
            Encoding::Base64 => BASE64.decode(text.trim_ascii()).map_err(|_| "is not Base64"),
        }
    }
}
