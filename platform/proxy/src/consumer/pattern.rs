//! [`TopicPattern`]: the `topic_pattern` of a subscription. It is a regular expression of Java, with a bounded cost.

use std::sync::Arc;

use klamm_formats::java_regex::{JavaRegex, StepLimit};
use klamm_protocol::Str;

use crate::failure::ProxyError;
use crate::request::wrong;

/// The work for compiling a pattern: about 5,000 letters. It also keeps a compiled pattern below 1 MiB.
const COMPILING_STEPS_MAX: usize = 2 << 20;

/// The work for matching all topics is a base, and a share for each topic that is ten times an ordinary pattern's.
const MATCHING_STEPS_BASE: usize = 4 << 20;
const MATCHING_STEPS_PER_TOPIC: usize = 30_000;

#[derive(Clone)]
pub(crate) struct TopicPattern(Arc<JavaRegex>);

impl TopicPattern {
    pub(crate) fn new(text: &str) -> Result<TopicPattern, ProxyError> {
        let limit = StepLimit::new(COMPILING_STEPS_MAX);
        let regex = JavaRegex::new(text, &|steps| limit.charge(steps)).map_err(invalid)?;
        Ok(TopicPattern(Arc::new(regex)))
    }

    /// The names that it matches as a whole.
    pub(crate) fn select(&self, names: Vec<Str>) -> Result<Vec<Str>, ProxyError> {
        let all = StepLimit::new(MATCHING_STEPS_BASE + MATCHING_STEPS_PER_TOPIC * names.len());
        let mut selected = Vec::new();
        for name in names {
            let one = StepLimit::new(MATCHING_STEPS_BASE);
            let charge = |steps| one.charge(steps).and_then(|()| all.charge(steps));
            if self.0.matches(&name, &charge).map_err(invalid)? {
                selected.push(name);
            }
        }
        Ok(selected)
    }
}

fn invalid(reason: String) -> ProxyError {
    wrong("topic_pattern", &format!("a regular expression: {reason}"))
}
