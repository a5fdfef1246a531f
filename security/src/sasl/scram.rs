//! SCRAM (RFC 5802, RFC 7677): the part that client and server share.

use std::fmt;
use std::num::NonZeroU32;

use aws_lc_rs::{digest, hmac, pbkdf2};

use crate::secret;

/// The least iterations of a credential.
pub const ITERATIONS_MIN: u32 = 4096;
/// The most iterations of a credential: each login of a client computes them.
pub const ITERATIONS_MAX: u32 = 16_384;
/// The default iterations of a credential.
pub const ITERATIONS: u32 = 4096;

/// The hash function. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum ScramHash {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl ScramHash {
    /// The hash function with this number.
    pub fn from_number(number: i8) -> Option<ScramHash> {
        [ScramHash::Sha256, ScramHash::Sha512]
            .into_iter()
            .find(|hash| *hash as i8 == number)
    }

    fn algorithms(self) -> (hmac::Algorithm, &'static digest::Algorithm, pbkdf2::Algorithm) {
        match self {
            ScramHash::Sha256 => (hmac::HMAC_SHA256, &digest::SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            ScramHash::Sha512 => (hmac::HMAC_SHA512, &digest::SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    /// The salted password: `Hi(password, salt, iterations)`. Takes about a millisecond.
    pub fn salt(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let (_, digest, pbkdf2) = self.algorithms();
        let mut salted = vec![0; digest.output_len()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(pbkdf2, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }

    pub(super) fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        let key = hmac::Key::new(self.algorithms().0, key);
        hmac::sign(&key, message).as_ref().to_vec()
    }

    pub(super) fn hash(self, message: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().1, message).as_ref().to_vec()
    }

    /// The client key of a salted password. It is enough to log in.
    pub(super) fn client_key(self, salted: &[u8]) -> Vec<u8> {
        self.hmac(salted, b"Client Key")
    }

    pub(super) fn server_key(self, salted: &[u8]) -> Vec<u8> {
        self.hmac(salted, b"Server Key")
    }
}

/// The credential that a server stores for a password. It can check a login, but cannot be used to log in.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// The salt.
    pub salt: Vec<u8>,
    /// The hash of the client key.
    pub stored_key: Vec<u8>,
    /// The server key, which proves to the client that the server has the credential.
    pub server_key: Vec<u8>,
    /// The number of iterations.
    pub iterations: u32,
}

impl ScramCredential {
    /// Makes the credential for a password.
    pub fn new(hash: ScramHash, password: &str, salt: &[u8], iterations: u32) -> ScramCredential {
        let salted = hash.salt(password, salt, iterations);
        ScramCredential::of_salted(hash, &salted, salt, iterations)
    }

    /// Makes the credential for a salted password, as sent in AlterUserScramCredentials.
    pub fn of_salted(hash: ScramHash, salted: &[u8], salt: &[u8], iterations: u32) -> ScramCredential {
        ScramCredential {
            salt: salt.to_vec(),
            stored_key: hash.hash(&hash.client_key(salted)),
            server_key: hash.server_key(salted),
            iterations,
        }
    }

    /// Whether this is the credential for a password. Takes as long as [`ScramHash::salt`].
    pub fn is_for(&self, hash: ScramHash, password: &str) -> bool {
        let other = ScramCredential::new(hash, password, &self.salt, self.iterations);
        secret::equal(&other.stored_key, &self.stored_key)
    }

    /// Whether a proof shows that the client knows the password.
    pub(super) fn is_proved(&self, hash: ScramHash, proof: &[u8], messages: &[u8]) -> bool {
        let signature = hash.hmac(&self.stored_key, messages);
        if proof.len() != signature.len() {
            return false;
        }
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        secret::equal(&hash.hash(&client_key), &self.stored_key)
    }
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[hidden, {} iterations]", self.iterations)
    }
}

/// `=` and `,` have a meaning in messages.
pub(super) fn escape(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

/// `None` if a `=` is not part of a valid escape.
pub(super) fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (c, rest) = match part.as_bytes() {
            [b'3', b'D', ..] => ('=', &part[2..]),
            [b'2', b'C', ..] => (',', &part[2..]),
            _ => return None,
        };
        plain.push(c);
        plain.push_str(rest);
    }
    Some(plain)
}

/// The value of the next attribute, which must have this letter: `r=...`.
pub(super) fn attribute<'a>(parts: &mut impl Iterator<Item = &'a str>, letter: char) -> Option<&'a str> {
    parts.next()?.strip_prefix(letter)?.strip_prefix('=')
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::prelude::BASE64_STANDARD as BASE64;

    #[test]
    fn the_example_of_rfc_7677_holds() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let credential = ScramCredential::new(ScramHash::Sha256, "pencil", &salt, 4096);
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let messages = format!(
            "n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}"
        );
        let mut proof = BASE64
            .decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
            .unwrap();
        assert!(credential.is_proved(ScramHash::Sha256, &proof, messages.as_bytes()));
        proof[0] ^= 1;
        assert!(!credential.is_proved(ScramHash::Sha256, &proof, messages.as_bytes()));
        assert!(!credential.is_proved(ScramHash::Sha256, &proof[1..], messages.as_bytes()));
        let signature = ScramHash::Sha256.hmac(&credential.server_key, messages.as_bytes());
        assert_eq!(
            BASE64.encode(signature),
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
    }

    #[test]
    fn names_may_hold_commas_and_equal_signs() {
        let name = "CN=a, b=c,=2C";
        assert_eq!(escape(name), "CN=3Da=2C b=3Dc=2C=3D2C");
        assert_eq!(unescape(&escape(name)).as_deref(), Some(name));
        for wrong in ["a=", "a=2", "a=2c", "a=41", "a=ä"] {
            assert_eq!(unescape(wrong), None, "{wrong}");
        }
    }
}
