//! The log, on standard error: one line per event, whatever clients choose as names and however often they send
//! requests.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use klamm_broker::loggers::{LogLevel, Loggers};
use klamm_broker::server::ApplyLoggers;
use klamm_security::redact;
use klamm_support::sync::lock;
use serde_json::Value;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::filter::{FilterExt, LevelFilter, Targets, dynamic_filter_fn};
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::layer::{Context, Filter, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, reload};

use super::audit;

/// The burst of lines that one call site may log, and how many more it may log after each [`PAUSE`].
#[derive(Clone, Copy)]
struct RateLimit {
    burst: u32,
    refill: u32,
}

const PAUSE: Duration = Duration::from_secs(1);

const DEFAULT_LIMIT: RateLimit = RateLimit {
    burst: 100,
    refill: 1,
};

/// The limit for the levels debug and trace, which are only on while an operator investigates a problem.
const DEBUG_LIMIT: RateLimit = RateLimit {
    burst: 1_000,
    refill: 1_000,
};

/// The target of lines about permissions, as in Kafka.
const AUTHORIZER: &str = "kafka.authorizer.logger";

/// The target of lines about changes by clients.
const CHANGES: &str = "klamm.audit";

/// The longest line in the text format, in bytes.
const LINE_BYTES_MAX: usize = 2_000;

/// The longest text within a longer line in JSON, in bytes.
const JSON_TEXT_BYTES_MAX: usize = 1_000;

/// The format of log lines.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts logging. Returns the levels, and a function that changes them.
///
/// # Errors
/// If `KLAMM_LOG` is invalid.
pub(crate) fn start_logging(format: LogFormat) -> Result<(Loggers, ApplyLoggers), String> {
    let wanted = std::env::var("KLAMM_LOG").unwrap_or_default();
    let loggers = Loggers::parse(&wanted).ok_or_else(|| {
        format!(
            "environment variable KLAMM_LOG: {wanted} is not a valid value; allowed: error, warn, info, debug or \
             trace, also for a module alone, as in info,klamm_storage=debug"
        )
    })?;
    let (filter, changes) = reload::Layer::new(targets(&loggers));
    let budgets = Arc::new(CallSiteBudgets::default());
    let filter = filter.and(RateLimitFilter(Arc::clone(&budgets)));
    let lines = fmt::layer().with_writer(LineWriter(budgets));
    let lines = match format {
        LogFormat::Text => lines
            .with_target(false)
            .with_ansi(has_colours())
            .with_filter(filter)
            .boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_filter(filter).boxed(),
    };
    let is_audited = |event: &Metadata<'_>| {
        matches!(event.target(), AUTHORIZER | CHANGES) && *event.level() <= Level::INFO
    };
    let audited = fmt::layer()
        .json()
        .flatten_event(true)
        .with_writer(audit::Lines)
        .with_filter(
            dynamic_filter_fn(move |event, _| is_audited(event) && audit::is_open())
                .with_max_level_hint(LevelFilter::INFO)
                .with_callsite_filter(move |event| match is_audited(event) {
                    true => Interest::sometimes(),
                    false => Interest::never(),
                }),
        );
    tracing_subscriber::registry().with(lines).with(audited).init();
    let apply = move |loggers: &Loggers| {
        // It cannot fail: this subscriber lives as long as the process.
        let _ = changes.reload(targets(loggers));
    };
    Ok((loggers, Box::new(apply)))
}

fn has_colours() -> bool {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stderr().is_terminal());
    *IS_TERMINAL
}

fn targets(loggers: &Loggers) -> Targets {
    let filter = |level| match level {
        LogLevel::Fatal => LevelFilter::OFF,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    let levels = loggers.levels().map(|(name, level)| (name, filter(level)));
    Targets::new()
        // It would log each checkpoint of an SQL query.
        .with_target("lsm_tree", filter(loggers.root().min(LogLevel::Warn)))
        .with_targets(levels)
        .with_default(filter(loggers.root()))
}

/// The remaining log budget of each call site, so that a client cannot fill the disk.
#[derive(Default)]
struct CallSiteBudgets(Mutex<BTreeMap<usize, Budget>>);

/// How many lines a call site may still log.
struct Budget {
    lines: u32,
    since: Instant,
    dropped: u64,
}

impl CallSiteBudgets {
    fn budgets(&self) -> MutexGuard<'_, BTreeMap<usize, Budget>> {
        lock(&self.0)
    }

    /// Whether a call site may log a line now.
    fn admit(&self, limit: RateLimit, call_site: usize, now: Instant) -> bool {
        let mut budgets = self.budgets();
        let budget = budgets.entry(call_site).or_insert(Budget {
            lines: limit.burst,
            since: now,
            dropped: 0,
        });
        let pauses = now.duration_since(budget.since).as_secs() / PAUSE.as_secs();
        if pauses > 0 {
            let earned = u32::try_from(pauses)
                .unwrap_or(u32::MAX)
                .saturating_mul(limit.refill);
            budget.lines = budget.lines.saturating_add(earned).min(limit.burst);
            budget.since = now;
        }
        if budget.lines == 0 {
            budget.dropped += 1;
            return false;
        }
        budget.lines -= 1;
        true
    }

    /// How many lines of a call site were dropped since the last call.
    fn dropped(&self, call_site: usize) -> u64 {
        let mut budgets = self.budgets();
        budgets
            .get_mut(&call_site)
            .map_or(0, |budget| std::mem::take(&mut budget.dropped))
    }
}

/// Each call site has its own static description, whose address identifies it.
fn call_site(event: &Metadata<'_>) -> usize {
    std::ptr::from_ref(event).addr()
}

/// Drops repeated lines before they are formatted, because formatting costs more than most of the logged
/// events.
struct RateLimitFilter(Arc<CallSiteBudgets>);

impl<S> Filter<S> for RateLimitFilter {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        let event = event.metadata();
        let limit = match *event.level() {
            // Denied requests are limited elsewhere, with a message about dropped ones.
            Level::INFO if event.target() == AUTHORIZER => return true,
            // Logins are only for the audit log. A failed one has its own warning here.
            Level::INFO if event.target() == CHANGES && event.fields().field("mechanism").is_some() => {
                return false;
            }
            Level::DEBUG | Level::TRACE => DEBUG_LIMIT,
            _ => DEFAULT_LIMIT,
        };
        self.0.admit(limit, call_site(event), Instant::now())
    }
}

/// Creates the writer of each log line.
struct LineWriter(Arc<CallSiteBudgets>);

impl<'a> MakeWriter<'a> for LineWriter {
    type Writer = Line;

    fn make_writer(&'a self) -> Line {
        Line { dropped: 0 }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Line {
        Line {
            dropped: self.0.dropped(call_site(event)),
        }
    }
}

/// One log line, with the number of lines that were dropped before it.
struct Line {
    dropped: u64,
}

impl Write for Line {
    /// Receives a whole formatted event.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = one_line(&redact::message(&text), self.dropped, has_colours());
        io::stderr().write_all(line.as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Escapes line feeds and other control characters from clients, and shortens long text.
fn one_line(event: &str, dropped: u64, has_colours: bool) -> String {
    let event = event.strip_suffix('\n').unwrap_or(event);
    if event.starts_with('{') {
        return short_json(event).map_or_else(|| format!("{event}\n"), |short| format!("{short}\n"));
    }
    let mut line = String::with_capacity(event.len() + 1);
    for (at, letter) in event.char_indices() {
        match letter {
            '\t' => line.push(letter),
            '\u{1b}' if has_colours && is_colour(&event[at + 1..]) => line.push(letter),
            letter if letter.is_control() => line.extend(letter.escape_default()),
            letter => line.push(letter),
        }
        if line.len() > LINE_BYTES_MAX {
            line.push_str("...");
            break;
        }
    }
    if dropped > 0 {
        line.push_str(&format!(" ({dropped} similar lines were suppressed)"));
    }
    line.push('\n');
    line
}

/// Whether the text after an escape character chooses a colour, and does nothing else to the terminal.
fn is_colour(text: &str) -> bool {
    let number = text.strip_prefix('[');
    number.is_some_and(|rest| {
        rest.trim_start_matches(|letter: char| letter.is_ascii_digit())
            .starts_with('m')
    })
}

/// A long line in JSON with its long texts cut; `None` if it is short. JSON has no control characters.
fn short_json(event: &str) -> Option<Value> {
    let event = Some(event).filter(|event| event.len() > LINE_BYTES_MAX)?;
    let mut event: Value = serde_json::from_str(event).ok()?;
    for value in event.as_object_mut()?.values_mut() {
        if let Value::String(text) = value
            && text.len() > JSON_TEXT_BYTES_MAX
        {
            text.truncate(text.floor_char_boundary(JSON_TEXT_BYTES_MAX));
            text.push_str("...");
        }
    }
    Some(event)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn a_client_can_neither_forge_a_line_nor_write_a_long_one() {
        assert_eq!(
            one_line("topic a\n2026 ERROR all is lost\n", 0, false),
            "topic a\\n2026 ERROR all is lost\n"
        );
        assert!(one_line(&"x".repeat(30_000), 0, false).len() < LINE_BYTES_MAX + 10);
        assert_eq!(one_line("{\"a\":1}\n", 3, false), "{\"a\":1}\n");
        let long = serde_json::json!({"group": "x".repeat(30_000)}).to_string();
        let short: Value = serde_json::from_str(&one_line(&long, 0, false)).unwrap();
        assert_eq!(short["group"].as_str().unwrap().len(), JSON_TEXT_BYTES_MAX + 3);
        assert_eq!(one_line("\x1b[3m\x1b[2J", 0, true), "\x1b[3m\\u{1b}[2J\n");
        assert_eq!(one_line("\x1b[3m", 0, false), "\\u{1b}[3m\n");
    }

    #[test]
    fn a_place_that_says_very_much_is_cut_short_and_what_was_left_out_is_counted() {
        let (budgets, start) = (CallSiteBudgets::default(), Instant::now());
        let (one, other) = (1, 2);
        let admit = |call_site, now| budgets.admit(DEFAULT_LIMIT, call_site, now);
        let admitted = (0..1_000).filter(|_| admit(one, start)).count();
        assert_eq!(admitted, DEFAULT_LIMIT.burst as usize);
        assert!(admit(other, start) && budgets.dropped(other) == 0);
        assert!(admit(one, start + PAUSE) && budgets.dropped(one) == 900);
        assert!(!admit(one, start + PAUSE));
        let detailed = |now| (0..3_000).filter(|_| budgets.admit(DEBUG_LIMIT, 3, now)).count();
        assert_eq!([start, start + PAUSE].map(detailed), [1_000, 1_000]);
    }

    #[test]
    fn lines_that_are_left_out_are_not_formatted() {
        struct Counted<'a>(&'a AtomicUsize);
        impl std::fmt::Display for Counted<'_> {
            fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fetch_add(1, Ordering::Relaxed);
                out.write_str("a name")
            }
        }
        let budgets = Arc::new(CallSiteBudgets::default());
        let lines = fmt::layer()
            .with_writer(io::sink)
            .with_filter(RateLimitFilter(budgets));
        let formatted = AtomicUsize::new(0);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), || {
            for _ in 0..1_000 {
                tracing::info!(name = %Counted(&formatted), "not changed");
            }
        });
        assert_eq!(formatted.into_inner(), DEFAULT_LIMIT.burst as usize);
    }
}
