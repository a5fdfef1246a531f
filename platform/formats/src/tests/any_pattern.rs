//! Any bytes as a regular expression and a text. The property tests and the fuzzer run this.

use klamm_formats::java_regex::{JavaRegex, LiteralIndex, StepLimit};

/// About 20 ms of work. The fuzzer's timeout and memory limit find work that is not charged.
const STEPS_MAX: usize = 20 << 20;

/// The first line is the pattern, and the rest is a text. Nothing panics, a whole match is also found by a search, and
/// the index never hides a pattern that matches.
pub(crate) fn pattern(bytes: &[u8]) {
    let input = String::from_utf8_lossy(bytes);
    let (pattern, text) = input.split_once('\n').unwrap_or((&input, "aAb"));
    let limit = StepLimit::new(STEPS_MAX);
    let charge = |steps| limit.charge(steps);
    let Ok(regex) = JavaRegex::new(pattern, &charge) else {
        return;
    };
    if regex.matches(text, &charge) == Ok(true) {
        assert_ne!(regex.search(text, &charge).find(), Ok(None), "{input:?}");
        let index = LiteralIndex::new([&regex].into_iter());
        assert_eq!(index.candidates(text), [0], "{input:?}");
    }
    if let Ok(replacement) = regex.replacement(text, &charge) {
        let _ = regex.replace_first(text, &replacement, &charge);
    }
    let _ = regex.split(text, &charge, &mut |part| {
        assert!(text.get(part).is_some(), "{input:?}");
        Ok(())
    });
}
