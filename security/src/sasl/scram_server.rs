//! SCRAM, the server's side.
//!
//! | from | message |
//! |---|---|
//! | client | `n,[a=authorization id],n=name,r=nonce[,extension=value...]` |
//! | server | `r=nonce for_user both,s=salt,i=iterations` |
//! | client | `c=base64 for_user what stood before n=,r=nonce for_user both,p=proof` |
//! | server | `v=signature` |

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;

use super::scram::{ITERATIONS, ScramCredential, ScramHash, attribute, unescape};
use super::{CredentialStore, Login, LoginSource, Mechanism, SaslFailure, SaslStep};
use crate::identity::Identity;

/// The state before the client's proof.
#[derive(Debug)]
pub(super) struct AwaitingProof {
    hash: ScramHash,
    /// The expected `c=` of the last message: the client repeats its first header.
    binding: String,
    nonce: String,
    client_nonce: String,
    /// The messages so far, which the proof signs.
    messages: String,
    credential: ScramCredential,
    user: String,
    /// The result if the proof is valid, or why the login fails in any case.
    login: Result<Login, &'static str>,
}

/// Takes the first message and returns the response.
pub(super) fn begin(
    hash: ScramHash,
    nonce: &[u8],
    message: &[u8],
    accounts: &dyn CredentialStore,
) -> Result<(AwaitingProof, Vec<u8>), SaslFailure> {
    let refuse = |reason: &str| SaslFailure::with_generic_message(Mechanism::Scram(hash), reason);
    let first =
        ClientFirstMessage::parse(message).ok_or_else(|| refuse("the first message is not one of SCRAM"))?;
    // CVE-2017-12610: a user must not be able to log in as another one.
    if first
        .authorization_id
        .as_ref()
        .is_some_and(|id| *id != first.name)
    {
        return Err(refuse("the authorization id is not the user's name").for_user(&first.name));
    }
    let salt = &hash.hmac(accounts.decoy(), first.name.as_bytes())[..16];
    let (credential, login) = if first.by_token {
        match accounts.token(&first.name) {
            Some(token) => {
                let login = Login {
                    identity: token.owner.by_token(),
                    expires_ms: Some(token.expires_ms),
                    source: Some(LoginSource::DelegationToken(first.name.clone())),
                };
                let password = BASE64.encode(&token.hmac);
                (ScramCredential::new(hash, &password, salt, ITERATIONS), Ok(login))
            }
            None => (decoy(salt), Err("no such delegation token")),
        }
    } else {
        match accounts.scram(hash, &first.name) {
            Some(credential) => {
                let login = Login {
                    identity: Identity::user(&first.name),
                    expires_ms: None,
                    source: Some(LoginSource::ScramUser(first.name.clone())),
                };
                (credential, Ok(login))
            }
            None => (decoy(salt), Err("no such user")),
        }
    };
    let nonce = format!("{}{}", first.nonce, BASE64.encode(nonce));
    let salt = BASE64.encode(&credential.salt);
    let challenge = format!("r={nonce},s={salt},i={}", credential.iterations);
    let proof = AwaitingProof {
        hash,
        binding: BASE64.encode(first.header),
        messages: format!("{},{challenge}", first.bare),
        nonce,
        client_nonce: first.nonce.to_owned(),
        credential,
        user: first.name,
        login,
    };
    Ok((proof, challenge.into_bytes()))
}

/// A credential for an unknown user: looks like a real one, but no proof fits it.
fn decoy(salt: &[u8]) -> ScramCredential {
    ScramCredential {
        salt: salt.to_vec(),
        stored_key: Vec::new(),
        server_key: Vec::new(),
        iterations: ITERATIONS,
    }
}

struct ClientFirstMessage<'a> {
    /// `n,[a=authorization id],`
    header: &'a str,
    authorization_id: Option<String>,
    /// The rest, which is signed.
    bare: &'a str,
    name: String,
    nonce: &'a str,
    /// Kafka's extension `tokenauth=true`: the name is the id of a delegation token.
    by_token: bool,
}

impl ClientFirstMessage<'_> {
    fn parse(message: &[u8]) -> Option<ClientFirstMessage<'_>> {
        let text = std::str::from_utf8(message).ok()?;
        let mut parts = text.splitn(3, ',');
        // Channel binding (`y`, `p=...`) is not supported.
        let ("n", authorization_id, bare) = (parts.next()?, parts.next()?, parts.next()?) else {
            return None;
        };
        let authorization_id = match authorization_id {
            "" => None,
            id => Some(unescape(id.strip_prefix("a=")?)?),
        };
        let mut attributes = bare.split(',');
        let name = unescape(attribute(&mut attributes, 'n')?).filter(|name| !name.is_empty())?;
        let nonce = attribute(&mut attributes, 'r').filter(|nonce| !nonce.is_empty())?;
        let by_token = attributes.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true"));
        Some(ClientFirstMessage {
            header: &text[..text.len() - bare.len()],
            authorization_id,
            bare,
            name,
            nonce,
            by_token,
        })
    }
}

impl AwaitingProof {
    /// Takes the last message.
    pub(super) fn check(self, message: &[u8]) -> Result<SaslStep, SaslFailure> {
        let refuse = |reason: &str| {
            SaslFailure::with_generic_message(Mechanism::Scram(self.hash), reason).for_user(&self.user)
        };
        let malformed = || refuse("the last message is not one of SCRAM");
        let text = std::str::from_utf8(message).map_err(|_| malformed())?;
        let (unproved, proof) = text.rsplit_once(",p=").ok_or_else(malformed)?;
        let mut attributes = unproved.split(',');
        let binding = attribute(&mut attributes, 'c').ok_or_else(malformed)?;
        let nonce = attribute(&mut attributes, 'r').ok_or_else(malformed)?;
        let proof = BASE64.decode(proof).map_err(|_| malformed())?;
        if binding != self.binding {
            return Err(refuse("the client ends another login than it began"));
        }
        // CVE-2024-56128: the nonce must be the server's. librdkafka before 2.6.1 puts its own in front of it once
        // more, which Kafka accepts too.
        if nonce != self.nonce && nonce.strip_prefix(&self.client_nonce) != Some(&self.nonce) {
            return Err(refuse("the nonce is not the server's"));
        }
        let messages = format!("{},{unproved}", self.messages);
        let is_proved = self.credential.is_proved(self.hash, &proof, messages.as_bytes());
        let login = self.login.map_err(refuse)?;
        if !is_proved {
            return Err(refuse("wrong password"));
        }
        let signature = self.hash.hmac(&self.credential.server_key, messages.as_bytes());
        Ok(SaslStep::Done(
            format!("v={}", BASE64.encode(signature)).into_bytes(),
            login,
        ))
    }
}
