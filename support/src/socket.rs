//! Bounds the bytes that the kernel holds for a slow reader. cgroups v2 charge them to the container, at up to 4 MiB for
//! each socket.
//!
//! A smaller send buffer would also bound the bytes in flight, and so the rate over a distance. `TCP_NOTSENT_LOWAT`
//! bounds only those that wait for the reader's window.

use std::io;
use std::os::fd::AsRawFd;

use tokio::net::TcpStream;

use crate::memory;

/// Under a memory limit, a socket takes no more bytes while it has this many that it has not sent.
pub const UNSENT_BYTES_MAX: usize = 128 << 10;

/// The `libc` crate lacks this option on some systems.
const TCP_NOTSENT_LOWAT: libc::c_int = if cfg!(target_vendor = "apple") { 0x201 } else { 25 };

/// Applies [`UNSENT_BYTES_MAX`] to a server's socket, if the process has a memory limit.
pub fn bound_unsent_bytes(stream: &TcpStream) {
    if memory::limit_bytes().is_some()
        && let Err(error) = set_unsent_bytes_max(stream)
    {
        // A sandbox may lack the option. The connection works without it.
        tracing::debug!("a socket's unsent bytes are not bounded: {error}");
    }
}

fn set_unsent_bytes_max(stream: &TcpStream) -> io::Result<()> {
    let bytes = UNSENT_BYTES_MAX as libc::c_int;
    // SAFETY: the descriptor is open, and the call reads only `bytes`, whose size it gets.
    let result = unsafe {
        libc::setsockopt(
            stream.as_raw_fd(),
            libc::IPPROTO_TCP,
            TCP_NOTSENT_LOWAT,
            (&raw const bytes).cast(),
            size_of_val(&bytes) as libc::socklen_t,
        )
    };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write;

    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_socket_takes_little_for_a_client_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(32 << 10).unwrap();
        let _client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        set_unsent_bytes_max(&stream).unwrap();
        let mut stream = stream.into_std().unwrap();
        let taken: usize = std::iter::from_fn(|| stream.write(&[0; 8 << 10]).ok()).sum();
        assert!((1..3 * UNSENT_BYTES_MAX).contains(&taken), "{taken}");
    }
}
