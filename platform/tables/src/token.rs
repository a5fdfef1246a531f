//! The catalog's access tokens. A token is a login and a time of expiry, encrypted with the key of the node that granted it.
//! The password is checked at each request, so a token also ends when that changes.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

pub(crate) type TokenKey = [u8; 32];

/// How long a token is valid.
pub(crate) const LIFETIME_MS: i64 = 3_600_000;

/// A login is padded to a multiple of this many bytes, so that a token does not show the length of its password.
const PADDING_BYTES: usize = 128;

fn cipher(key: &TokenKey) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has the cipher's length"))
}

/// A token for `login`, which is the value of an `Authorization` header.
pub(crate) fn seal(key: &TokenKey, login: &str, now_ms: i64) -> String {
    let mut content = format!("{} {login}", now_ms + LIFETIME_MS).into_bytes();
    content.resize(content.len().next_multiple_of(PADDING_BYTES), b' ');
    let nonce: [u8; NONCE_LEN] = rand::random();
    cipher(key)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut content)
        .expect("a login is far shorter than the cipher's limit");
    URL_SAFE_NO_PAD.encode([&nonce[..], &content].concat())
}

/// The login in a token; `None` if it has expired, or is not from this key.
pub(crate) fn open(key: &TokenKey, token: &str, now_ms: i64) -> Option<String> {
    let mut bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
    let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
    let content = cipher(key).open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed);
    let (expiry_ms, login) = std::str::from_utf8(content.ok()?).ok()?.split_once(' ')?;
    (now_ms < expiry_ms.parse::<i64>().ok()?).then(|| login.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_hides_its_login_and_expires() {
        let key = [1; 32];
        let login = "Basic YW5uOnNlY3JldA==";
        let token = seal(&key, login, 5);
        let bytes = URL_SAFE_NO_PAD.decode(&token).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("YW5uOnNl"));
        assert_eq!(token.len(), seal(&key, "Basic YTpi", 5).len());
        assert_eq!(open(&key, &token, LIFETIME_MS).as_deref(), Some(login));
        assert_eq!(open(&key, &token, 5 + LIFETIME_MS), None);
        assert_eq!(open(&[2; 32], &token, 5), None);
        assert_eq!(open(&key, &token[4..], 5), None);
    }
}
