//! [`SessionTable`]: the console's sessions, as a pure state machine, and the records that change it.
//!
//! An end is final: no order or repetition of records brings a session back. A record's value in the topic is
//!
//! ```text
//! 1 byte     format, 1
//! 12 bytes   random nonce
//! the rest   a SessionRecord as JSON, encrypted with AES-256-GCM
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::hmac;
use klamm_security::Secret;
use serde::{Deserialize, Serialize};

use super::config::{AGE_MS_MAX, SignOnConfig};

/// A user's further session ends the oldest one. Sessions that have ended count until they expire.
const SESSIONS_PER_USER_MAX: usize = 50;

/// With this many sessions, a node lets no further user sign in.
const SESSIONS_MAX: usize = 20_000;

/// The most sessions, and the most users, in a table. Nodes that begin sessions at the same time stay far below it.
const ENTRIES_MAX: usize = 2 * SESSIONS_MAX;

const FORMAT: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SignOnSession {
    /// The hash of the cookie's value. The value itself is stored nowhere.
    pub id: String,
    pub user: String,
    pub groups: Vec<String>,
    /// Whether the user may be in further groups.
    #[serde(default)]
    pub lacks_groups: bool,
    /// The provider's ID token, which only serves to sign out there.
    #[serde(default)]
    pub id_token: Option<String>,
    pub began_ms: i64,
    pub expires_ms: i64,
    pub has_ended: bool,
    /// `None` for a session that began with a password.
    #[serde(default)]
    pub grant: Option<ProviderGrant>,
}

impl SignOnSession {
    /// Whether the identity provider, if the session has one, still vouches for the user.
    pub(super) fn is_granted(&self, now_ms: i64) -> bool {
        self.grant.as_ref().is_none_or(|grant| now_ms < grant.expires_ms)
    }

    /// The refresh token, if it is time to use it.
    pub(super) fn due_refresh_token(&self, now_ms: i64) -> Option<&str> {
        let grant = self.grant.as_ref().filter(|grant| now_ms >= grant.renew_at_ms)?;
        grant.refresh_token.as_deref()
    }

    /// It grows with each renewal.
    fn granted_until_ms(&self) -> Option<i64> {
        self.grant.as_ref().map(|grant| grant.expires_ms)
    }
}

/// The lifetime of the identity provider's latest token for a session. A user who is disabled there gets no further one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProviderGrant {
    expires_ms: i64,
    renew_at_ms: i64,
    refresh_token: Option<String>,
}

impl ProviderGrant {
    /// The last quarter of the lifetime is left for the renewal.
    pub(super) fn new(now_ms: i64, expires_ms: i64, refresh_token: Option<&str>) -> ProviderGrant {
        ProviderGrant {
            expires_ms,
            renew_at_ms: expires_ms - (expires_ms - now_ms).max(0) / 4,
            refresh_token: refresh_token.map(str::to_owned),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SessionRecord {
    /// A session has begun, was renewed, or has ended.
    Session(SignOnSession),
    /// All sessions that a user has begun up to this time have ended.
    UserEnded { user: String, up_to_ms: i64 },
}

#[derive(Debug)]
pub(super) struct SessionTable {
    /// It also shortens the sessions that began with a greater setting.
    max_age_ms: i64,
    sessions: BTreeMap<String, Arc<SignOnSession>>,
    users: BTreeMap<String, UserSessions>,
}

#[derive(Debug, Default)]
struct UserSessions {
    /// The beginning and id of each of the user's entries in `sessions`. All are after `ended_up_to_ms`.
    by_age: BTreeSet<(i64, String)>,
    ended_up_to_ms: i64,
}

impl SessionTable {
    pub(super) fn new(max_age_ms: i64) -> SessionTable {
        SessionTable {
            max_age_ms,
            sessions: BTreeMap::new(),
            users: BTreeMap::new(),
        }
    }

    /// A session, unless it has ended or expired. Its grant may need a renewal.
    pub(super) fn find(&self, id: &str, now_ms: i64) -> Option<&Arc<SignOnSession>> {
        self.sessions
            .get(id)
            .filter(|session| !session.has_ended && now_ms < session.expires_ms)
    }

    /// The valid sessions, by user and age.
    pub(super) fn list(&self, now_ms: i64) -> Vec<Arc<SignOnSession>> {
        let entries = self.users.values().flat_map(|user| &user.by_age);
        entries
            .filter_map(|(_, id)| self.find(id, now_ms).cloned())
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// The record that begins a session, with its times filled in; `None` if there are too many.
    pub(super) fn begin(&self, new: SignOnSession, now_ms: i64) -> Option<SessionRecord> {
        // The clock of the node that has ended the user's sessions may be ahead.
        let ended_up_to_ms = self.users.get(&new.user).map_or(0, |user| user.ended_up_to_ms);
        let last_grant = new.grant.as_ref().filter(|grant| grant.refresh_token.is_none());
        let granted_until_ms = last_grant.map_or(i64::MAX, |grant| grant.expires_ms);
        let session = SignOnSession {
            began_ms: now_ms.max(ended_up_to_ms + 1),
            expires_ms: granted_until_ms.min(now_ms + self.max_age_ms),
            ..new
        };
        (self.sessions.len() < SESSIONS_MAX).then_some(SessionRecord::Session(session))
    }

    /// The record that ends a session; `None` if it is not valid.
    pub(super) fn end(&self, id: &str, now_ms: i64) -> Option<SessionRecord> {
        let session = self.find(id, now_ms)?;
        Some(SessionRecord::Session(SignOnSession {
            groups: Vec::new(),
            id_token: None,
            grant: None,
            // Another node may have a greater longest age, now or later.
            expires_ms: session.began_ms + AGE_MS_MAX,
            has_ended: true,
            ..SignOnSession::clone(session)
        }))
    }

    /// The record that ends all sessions of a user, also those from a node whose clock is ahead.
    pub(super) fn end_user(&self, user: &str, now_ms: i64) -> SessionRecord {
        let latest = self.users.get(user).and_then(|user| user.by_age.last());
        SessionRecord::UserEnded {
            user: user.to_owned(),
            up_to_ms: latest.map_or(now_ms, |(began_ms, _)| now_ms.max(*began_ms)),
        }
    }

    /// Without a key, any writer of the topic can make records. They must neither fill the memory nor lock a user out for good.
    pub(super) fn apply(&mut self, record: SessionRecord, now_ms: i64) {
        let (user, time_ms, is_new) = match &record {
            SessionRecord::Session(session) => (
                &session.user,
                session.began_ms,
                !self.sessions.contains_key(&session.id),
            ),
            SessionRecord::UserEnded { user, up_to_ms } => (user, *up_to_ms, false),
        };
        let is_full = (is_new && self.sessions.len() >= ENTRIES_MAX)
            || (!self.users.contains_key(user) && self.users.len() >= ENTRIES_MAX);
        if is_full || time_ms > now_ms + AGE_MS_MAX {
            return;
        }
        match record {
            SessionRecord::Session(session) => self.insert(session, now_ms),
            SessionRecord::UserEnded { user, up_to_ms } => self.end_up_to(user, up_to_ms),
        }
    }

    fn insert(&mut self, mut session: SignOnSession, now_ms: i64) {
        session.expires_ms = session.expires_ms.min(session.began_ms + self.max_age_ms);
        let is_outdated = self.sessions.get(&session.id).is_some_and(|known| {
            known.has_ended || (!session.has_ended && session.granted_until_ms() < known.granted_until_ms())
        });
        if is_outdated || session.expires_ms <= now_ms {
            return;
        }
        let name = session.user.clone();
        let user = self.users.entry(name.clone()).or_default();
        if session.began_ms <= user.ended_up_to_ms {
            return;
        }
        user.by_age.insert((session.began_ms, session.id.clone()));
        let excess = user
            .by_age
            .first()
            .filter(|_| user.by_age.len() > SESSIONS_PER_USER_MAX);
        let excess_ms = excess.map(|(began_ms, _)| *began_ms);
        self.sessions.insert(session.id.clone(), Arc::new(session));
        if let Some(up_to_ms) = excess_ms {
            self.end_up_to(name, up_to_ms);
        }
    }

    fn end_up_to(&mut self, user: String, up_to_ms: i64) {
        let user = self.users.entry(user).or_default();
        user.ended_up_to_ms = user.ended_up_to_ms.max(up_to_ms);
        let later = user.by_age.split_off(&(up_to_ms + 1, String::new()));
        for (_, id) in std::mem::replace(&mut user.by_age, later) {
            self.sessions.remove(&id);
        }
    }

    /// Frees the memory of expired sessions.
    pub(super) fn expire(&mut self, now_ms: i64) {
        self.sessions.retain(|_, session| now_ms < session.expires_ms);
        self.users.retain(|_, user| {
            user.by_age.retain(|(_, id)| self.sessions.contains_key(id));
            !user.by_age.is_empty() || now_ms < user.ended_up_to_ms + self.max_age_ms
        });
    }
}

/// Encrypts and authenticates records. A right to the sessions' topic thus gives no session, and shows no user.
pub(super) struct RecordCipher(RandomizedNonceKey);

impl RecordCipher {
    pub(super) fn new(config: &SignOnConfig) -> RecordCipher {
        // A session must not outlast a change of the provider or the client.
        let purpose = format!("klamm console sessions\n{}\n{}", config.issuer, config.client_id);
        RecordCipher::derive(&config.session_key, &purpose)
    }

    pub(super) fn derive(secret: &Secret, purpose: &str) -> RecordCipher {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, secret.reveal().as_bytes());
        let key = RandomizedNonceKey::new(&AES_256_GCM, hmac::sign(&secret, purpose.as_bytes()).as_ref());
        RecordCipher(key.expect("SHA-256 has the length of a key for AES-256"))
    }

    pub(super) fn seal(&self, record: &SessionRecord) -> Vec<u8> {
        let mut bytes = serde_json::to_vec(record).expect("a record has only texts and numbers");
        let nonce = self.0.seal_in_place_append_tag(Aad::from([FORMAT]), &mut bytes);
        let nonce = nonce.expect("a record is far below the limit of AES-GCM");
        let nonce: &[u8; NONCE_LEN] = nonce.as_ref();
        [&[FORMAT][..], &nonce[..], &bytes[..]].concat()
    }

    /// `None` for a value that was not sealed with this key.
    pub(super) fn open(&self, value: &[u8]) -> Option<SessionRecord> {
        let (nonce, sealed) = value.strip_prefix(&[FORMAT])?.split_first_chunk::<NONCE_LEN>()?;
        let mut bytes = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        serde_json::from_slice(
            self.0
                .open_in_place(nonce, Aad::from([FORMAT]), &mut bytes)
                .ok()?,
        )
        .ok()
    }
}
