//! Converts decimals of any size between text and the bytes of Connect's `Decimal`: all digits as one signed
//! big-endian number, in as few bytes as possible.

use bytes::Bytes;

/// How many digits a decimal may have; PostgreSQL's `numeric` has no more.
const DIGITS_MAX: usize = 150_000;

/// Converts text to unscaled bytes with `scale` digits after the point. `None` if that would lose digits, or
/// the text is not a decimal.
pub fn from_text(text: &str, scale: i32) -> Option<Bytes> {
    let (negative, text) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mut digits: Vec<u8> = [whole.as_bytes(), fraction.as_bytes()].concat();
    if digits.is_empty() || digits.len() > DIGITS_MAX || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    // How many zeros to append for the scale; if negative, how many to remove.
    let missing = scale
        .checked_add(exponent)?
        .checked_sub(i32::try_from(fraction.len()).ok()?)?;
    if missing >= 0 {
        let missing = usize::try_from(missing)
            .ok()
            .filter(|&missing| missing <= DIGITS_MAX)?;
        digits.resize(digits.len() + missing, b'0');
    } else {
        let surplus = usize::try_from(missing.unsigned_abs()).ok()?;
        let kept = digits.len().saturating_sub(surplus);
        if digits[kept..].iter().any(|&digit| digit != b'0') {
            return None;
        }
        digits.truncate(kept);
    }
    Some(signed_bytes(&digits, negative).into())
}

/// Converts unscaled bytes with `scale` digits after the point to text.
pub fn to_text(unscaled: &[u8], scale: i32) -> String {
    let negative = unscaled.first().is_some_and(|&byte| byte & 0x80 != 0);
    let mut magnitude = unscaled.to_vec();
    if negative {
        negate(&mut magnitude);
    }
    let mut digits = digits_of(&magnitude);
    match usize::try_from(scale) {
        Ok(0) => {}
        Ok(scale) => {
            if digits.len() <= scale {
                digits.insert_str(0, &"0".repeat(scale + 1 - digits.len()));
            }
            digits.insert(digits.len() - scale, '.');
        }
        Err(_) if digits == "0" => {}
        Err(_) => digits.push_str(&"0".repeat(scale.unsigned_abs() as usize)),
    }
    if negative {
        digits.insert(0, '-');
    }
    digits
}

fn signed_bytes(digits: &[u8], negative: bool) -> Vec<u8> {
    // Nearly all decimals fit into 128 bits; the others are converted digit by digit.
    let small = std::str::from_utf8(digits)
        .ok()
        .filter(|digits| digits.len() <= 38);
    let mut bytes = match small.and_then(|digits| {
        if digits.is_empty() {
            Some(0)
        } else {
            digits.parse::<i128>().ok()
        }
    }) {
        Some(value) => value.to_be_bytes().to_vec(),
        None => magnitude_of(digits),
    };
    if negative {
        negate(&mut bytes);
    }
    // Remove bytes that are not needed for the sign.
    let redundant = |pair: &[u8]| (pair[0] == 0 && pair[1] < 0x80) || (pair[0] == 0xff && pair[1] >= 0x80);
    let start = bytes.windows(2).take_while(|pair| redundant(pair)).count();
    bytes.drain(..start);
    bytes
}

/// The big-endian bytes of a number, with an extra byte for the sign in front.
fn magnitude_of(digits: &[u8]) -> Vec<u8> {
    // Little-endian words, computed from nine digits at a time.
    let mut words: Vec<u32> = Vec::with_capacity(digits.len() / 9 + 1);
    let first = digits.len() % 9;
    let (head, rest) = digits.split_at(first);
    for chunk in std::iter::once(head)
        .filter(|head| !head.is_empty())
        .chain(rest.chunks(9))
    {
        let mut carry = chunk
            .iter()
            .fold(0u64, |sum, digit| sum * 10 + u64::from(digit - b'0'));
        let factor = 10u64.pow(u32::try_from(chunk.len()).unwrap_or(9));
        for word in &mut words {
            let product = u64::from(*word) * factor + carry;
            *word = (product & 0xffff_ffff) as u32;
            carry = product >> 32;
        }
        if carry > 0 {
            words.push(u32::try_from(carry).expect("less than a word is carried"));
        }
    }
    let mut bytes = vec![0];
    bytes.extend(words.iter().rev().flat_map(|word| word.to_be_bytes()));
    bytes
}

fn digits_of(magnitude: &[u8]) -> String {
    if magnitude.len() <= 16 {
        let value = magnitude
            .iter()
            .fold(0u128, |sum, &byte| sum << 8 | u128::from(byte));
        return value.to_string();
    }
    // Little-endian groups of nine digits.
    let mut groups: Vec<u32> = vec![0];
    for &byte in magnitude {
        let mut carry = u64::from(byte);
        for group in &mut groups {
            let sum = u64::from(*group) * 256 + carry;
            *group = u32::try_from(sum % 1_000_000_000).expect("nine digits fit");
            carry = sum / 1_000_000_000;
        }
        if carry > 0 {
            groups.push(u32::try_from(carry).expect("less than a group is carried"));
        }
    }
    let mut digits = groups.pop().unwrap_or(0).to_string();
    for group in groups.iter().rev() {
        digits.push_str(&format!("{group:09}"));
    }
    digits
}

/// Negates a number in two's complement, in place.
fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        let (negated, overflowed) = (!*byte).overflowing_add(u8::from(carry));
        *byte = negated;
        carry = overflowed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_becomes_the_shortest_signed_bytes_and_comes_back() {
        for (text, scale, bytes) in [
            ("19.99", 2, vec![7, 207]),
            ("0", 2, vec![0]),
            ("0.00", 2, vec![0]),
            ("1.28", 2, vec![0, 128]),
            ("-1.28", 2, vec![128]),
            ("-1.29", 2, vec![255, 127]),
            ("5", 2, vec![1, 244]),
            ("1.20", 1, vec![12]),
        ] {
            assert_eq!(from_text(text, scale).unwrap(), bytes, "{text}");
        }
        for text in [
            "0.05",
            "-0.05",
            "123456789012345678901234567890123456789012345678901234567890.12",
            "-99.99",
        ] {
            assert_eq!(to_text(&from_text(text, 2).unwrap(), 2), text);
        }
        assert_eq!(to_text(&from_text("1.5e3", -2).unwrap(), -2), "1500");
    }

    #[test]
    fn digits_are_never_lost_in_silence() {
        assert_eq!(from_text("1.25", 1), None);
        for bad in ["", "NaN", "Infinity", "1.2.3", "--1", "1e999999999"] {
            assert_eq!(from_text(bad, 0), None, "{bad}");
        }
    }
}
