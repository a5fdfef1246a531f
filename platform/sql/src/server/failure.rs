//! Errors of the SQL server.

use std::fmt::{self, Display, Formatter};

/// Why an operation failed.
#[derive(Debug)]
pub enum Failure {
    Client(klamm_client::Error),
    /// A service that the query needs is unavailable for now.
    Away(String),
    /// A message for the user.
    Said(String),
}

impl From<klamm_client::Error> for Failure {
    fn from(error: klamm_client::Error) -> Failure {
        Failure::Client(error)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure::Away(format!("its state cannot be kept on the disk: {error}"))
    }
}

impl From<String> for Failure {
    fn from(said: String) -> Failure {
        Failure::Said(said)
    }
}

impl Display for Failure {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Client(error) => write!(out, "{error}"),
            Failure::Said(said) | Failure::Away(said) => out.write_str(said),
        }
    }
}
