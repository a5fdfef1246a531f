//! What may help after an error of the cluster. The console and the commands both take their advice from here.
//!
//! Advice that depends on the operation belongs into that operation's error, as in [`Admin::delete_records`](klamm_client::Admin::delete_records).

use klamm_client::Error;
use klamm_client::connection::ConnectionError;
use klamm_protocol::ErrorCode;

/// Advice for an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advice {
    /// The likely cause or the remedy, in words that fit every tool.
    pub general: Option<&'static str>,
    /// The commands that help.
    pub commands: Option<&'static str>,
}

impl Advice {
    /// The advice for an error, if there is any.
    pub fn of(error: &Error) -> Option<Advice> {
        match error {
            Error::NoTopic { .. } => Advice::of_code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            Error::NoLeader { .. } => Some(Advice::both(
                "its broker may be down",
                "`klamm cluster` lists the active brokers",
            )),
            Error::Connection {
                reason: ConnectionError::Silent { .. },
                ..
            } => Some(Advice::general(
                "if this continues, the cluster may have no active controller: a majority of the voters must be running",
            )),
            Error::RecordTooLarge { .. } => {
                Some(Advice::general("split it, or keep the large part elsewhere"))
            }
            Error::TimedOut { last, .. } => Advice::of(last),
            error => Advice::of_code(error.code()?),
        }
    }

    /// All of it in one line, for a terminal.
    pub fn with_commands(self) -> String {
        Vec::from_iter(self.general.into_iter().chain(self.commands)).join(": ")
    }

    fn of_code(code: ErrorCode) -> Option<Advice> {
        Some(match code {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                Advice::commands("`klamm topic list` lists the topics, `klamm topic create` creates one")
            }
            ErrorCode::TOPIC_ALREADY_EXISTS => Advice::commands(
                "`klamm topic describe` shows it, `klamm topic alter` changes it; use --if-not-exists to ignore this",
            ),
            ErrorCode::INVALID_REPLICATION_FACTOR => Advice::both(
                "a partition has at least one replica, and at most one on each active broker",
                "`klamm cluster` shows them",
            ),
            ErrorCode::NON_EMPTY_GROUP
            | ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC
            | ErrorCode::UNKNOWN_MEMBER_ID => {
                Advice::both("stop its members first", "`klamm group describe` lists them")
            }
            ErrorCode::GROUP_ID_NOT_FOUND => Advice::commands("`klamm group list` lists the groups"),
            ErrorCode::INVALID_CONFIG => Advice::commands(
                "`klamm settings NAME` shows what a broker's setting takes, `klamm settings --topic NAME` a topic's; \
                 `klamm config get --group GROUP` lists a group's",
            ),
            ErrorCode::SECURITY_DISABLED => Advice::general(
                "set authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer and super.users for the broker",
            ),
            ErrorCode::MESSAGE_TOO_LARGE => Advice::both(
                "raise the topic's max.message.bytes",
                "`klamm config set --topic TOPIC max.message.bytes=BYTES`",
            ),
            _ => return None,
        })
    }

    fn general(general: &'static str) -> Advice {
        Advice {
            general: Some(general),
            commands: None,
        }
    }

    fn commands(commands: &'static str) -> Advice {
        Advice {
            general: None,
            commands: Some(commands),
        }
    }

    fn both(general: &'static str, commands: &'static str) -> Advice {
        Advice {
            general: Some(general),
            commands: Some(commands),
        }
    }
}
