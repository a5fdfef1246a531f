//! Ends the nodes of `klamm dev` with their supervisor, also if that is killed.

use std::process::Command;

/// Tells a node that its standard input is a pipe from its supervisor.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
const SUPERVISED: &str = "KLAMM_DEV_SUPERVISED";

/// Lets the kernel kill the node, which works even while the node is paused.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) fn end_with_this_process(command: &mut Command) {
    use std::os::unix::process::CommandExt;

    use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

    let supervisor = getpid();
    let end_with_supervisor = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // If the supervisor has ended before the signal was set, the signal never comes. The node must not start then.
        match getppid() == Some(supervisor) {
            true => Ok(()),
            false => Err(std::io::ErrorKind::Interrupted.into()),
        }
    };
    // SAFETY: the closure makes two system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(end_with_supervisor) };
}

/// Gives the node a pipe that closes with this process.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub fn end_with_this_process(command: &mut Command) {
    command
        .stdin(std::process::Stdio::piped())
        .env(SUPERVISED, "true");
}

/// In a node whose standard input is a pipe from its supervisor, starts a thread that ends the process once the pipe
/// closes. Otherwise it does nothing.
pub(crate) fn watch_supervisor() {
    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    if std::env::var_os(SUPERVISED).is_some() {
        std::thread::spawn(|| {
            // An error also means that the supervisor is gone.
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            std::process::exit(1);
        });
    }
}
