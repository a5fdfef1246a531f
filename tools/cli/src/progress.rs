//! [`ProgressBar`]: the progress of long work, in one line of a terminal.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// Work that ends sooner shows no bar.
const FIRST_AFTER: Duration = Duration::from_millis(500);
const REDRAW_AFTER: Duration = Duration::from_millis(100);
const WIDTH: usize = 24;

/// The escape sequence that goes to the start of the line, and clears it.
const CLEAR: &str = "\r\x1b[K";

/// A bar on standard error, if that is a terminal. Dropping it clears its line.
pub struct ProgressBar {
    /// `None` if it is never drawn.
    next: Option<Instant>,
    is_drawn: bool,
}

impl ProgressBar {
    /// Creates a bar. `is_wanted` is false if the user types or reads records on the same terminal.
    pub fn new(is_wanted: bool) -> ProgressBar {
        let is_capable =
            io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
        ProgressBar {
            next: (is_wanted && is_capable).then(|| Instant::now() + FIRST_AFTER),
            is_drawn: false,
        }
    }

    /// Whether there is a terminal for it.
    pub fn is_visible(&self) -> bool {
        self.next.is_some()
    }

    /// Shows how much of `all` is done. If that is not known, only the text is shown.
    pub fn show(&mut self, done: u64, all: Option<u64>, text: impl FnOnce() -> String) {
        if self.next.is_some_and(|next| next <= Instant::now()) {
            self.next = Some(Instant::now() + REDRAW_AFTER);
            self.is_drawn = true;
            // The work goes on without its terminal.
            let _ = io::stderr().write_all(format!("{CLEAR}{}", line(done, all, &text())).as_bytes());
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.is_drawn {
            let _ = io::stderr().write_all(CLEAR.as_bytes());
        }
    }
}

/// Shows how much of a time has passed, until it is cancelled.
pub(crate) async fn show_elapsed(all: Duration) -> Infallible {
    let (mut bar, began) = (ProgressBar::new(true), Instant::now());
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    while bar.is_visible() {
        bar.show(ms(began.elapsed()), Some(ms(all)), String::new);
        tokio::time::sleep(REDRAW_AFTER).await;
    }
    std::future::pending().await
}

fn line(done: u64, all: Option<u64>, text: &str) -> String {
    let Some(all) = all.filter(|all| *all > 0) else {
        return text.to_owned();
    };
    let percent = usize::try_from(u128::from(done.min(all)) * 100 / u128::from(all)).unwrap_or(100);
    format!(
        "[{:<WIDTH$}] {percent:>3}% {text}",
        "=".repeat(percent * WIDTH / 100)
    )
}

/// The size of a standard stream in bytes, if it is a file.
pub(crate) fn file_size(stream: impl AsFd) -> Option<u64> {
    let found = File::from(stream.as_fd().try_clone_to_owned().ok()?)
        .metadata()
        .ok()?;
    found.is_file().then_some(found.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_never_runs_over_and_is_left_out_without_a_total() {
        assert_eq!(line(1, Some(2), "a"), "[============            ]  50% a");
        assert_eq!(line(u64::MAX, Some(2), "a"), "[========================] 100% a");
        assert_eq!([line(1, None, "a"), line(1, Some(0), "a")], ["a", "a"]);
    }
}
