//! Incarnation ids that only the nodes of a cluster know.
//!
//! A broker registers its incarnation id in the metadata log, and no response to a client has it. If it comes from the
//! operating system's random numbers, it can be a key by which nodes recognize each other, with nothing to configure.

use klamm_protocol::Uuid;

/// The version of RFC 9562 for custom ids. Those of Kafka and of earlier releases have version 4, and can be guessed or are logged.
const SECRET_VERSION: u8 = 8;

/// An incarnation id that cannot be derived from the ids that clients see.
///
/// # Panics
/// If the operating system gives no random numbers.
pub fn secret_incarnation() -> Uuid {
    let mut bytes = [0; 16];
    // AWS-LC would first seed its generator from the jitter of the CPU, which takes longer than the rest of the start.
    getrandom::fill(&mut bytes).expect("the operating system gives random numbers");
    bytes[6] = bytes[6] & 0x0f | SECRET_VERSION << 4;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    Uuid(bytes)
}

/// Whether an id comes from [`secret_incarnation`].
pub fn is_secret_incarnation(id: Uuid) -> bool {
    id.0[6] >> 4 == SECRET_VERSION
}
