//! Calls to the file system, and their errors.

use std::io;

use klamm_connect_runtime::ConnectError;

/// Runs work with a file away from the threads that serve connections.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ConnectError> + Send + 'static,
) -> Result<T, ConnectError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| ConnectError::Unavailable(error.to_string()))?
}

/// Classifies an I/O error. A full or failing disk may recover, so it is retriable; wrong permissions and paths are
/// not.
pub(crate) fn failed(name: &str, error: impl Into<io::Error>) -> ConnectError {
    use io::ErrorKind::{
        InvalidFilename, InvalidInput, IsADirectory, NotADirectory, NotFound, PermissionDenied,
    };
    let error: io::Error = error.into();
    match error.kind() {
        InvalidFilename | InvalidInput | IsADirectory | NotADirectory | NotFound | PermissionDenied => {
            ConnectError::Refused(format!("{name}: {error}"))
        }
        _ => ConnectError::Unavailable(format!("{name}: {error}")),
    }
}
