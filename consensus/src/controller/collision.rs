//! The message about two topics whose names differ only in `.` and `_`.

/// Kafka's words before the name of the topic that a new one collides with.
pub(super) const COLLISION: &str = "collides with existing topic: ";

/// Removes the existing topic's name from the message about a collision, unless the client may see that topic. Returns
/// `None` if the message can stay.
pub fn hide_colliding_topic(message: &str, may_see: impl FnOnce(&str) -> bool) -> Option<String> {
    let (beginning, other) = message.split_once(COLLISION)?;
    (!may_see(other))
        .then(|| format!("{beginning}collides with an existing topic, since '.' and '_' count as equal."))
}
