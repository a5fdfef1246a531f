//! [`LinkReporter`]: joins what the activities of a link find into one [`MirrorProgress`].

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::access::{ClusterAccess, LinkError};
use crate::host::LinkHost;
use crate::journal::LinkJournal;
use crate::progress::{COPIED_AGAIN, MirrorProgress};

/// The most topics that a problem names.
const NAMED_MAX: usize = 20;

/// The activities of a link, each of which has its own problems and warnings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkActivity {
    Phase,
    Marks,
    Records,
    Upkeep,
    Expiry,
    Cuts,
    Journal,
    Receipts,
    Generations,
    Security,
    /// No activity: the stored cut tells this, so it holds while the activities are stopped.
    CopiedAgain,
}

struct ActivityFindings {
    problems: Vec<String>,
    warnings: Vec<String>,
}

pub(crate) struct LinkReporter<'a, H> {
    host: &'a H,
    pub progress: &'a RefCell<MirrorProgress>,
    findings: RefCell<BTreeMap<LinkActivity, ActivityFindings>>,
    /// The lines that were logged, and still apply.
    logged: RefCell<BTreeSet<String>>,
}

impl<'a, H: LinkHost> LinkReporter<'a, H> {
    pub(crate) fn new(host: &'a H, progress: &'a RefCell<MirrorProgress>) -> Self {
        LinkReporter {
            host,
            progress,
            findings: RefCell::default(),
            logged: RefCell::default(),
        }
    }

    /// Replaces the findings of an activity.
    pub(crate) fn report_findings(
        &self,
        activity: LinkActivity,
        problems: Vec<String>,
        warnings: Vec<String>,
    ) {
        let mut findings = self.findings.borrow_mut();
        findings.insert(activity, ActivityFindings { problems, warnings });
        let problems = BTreeSet::from_iter(findings.values().flat_map(|found| found.problems.clone()));
        let warnings = BTreeSet::from_iter(findings.values().flat_map(|found| found.warnings.clone()));
        let before = self.logged.replace(&problems | &warnings);
        for line in self.logged.borrow().difference(&before) {
            self.host.log_warning(line);
        }
        let mut progress = self.progress.borrow_mut();
        progress.problems = Vec::from_iter(problems);
        progress.warnings = Vec::from_iter(warnings);
    }

    pub(crate) fn report_error(&self, activity: LinkActivity, error: Option<LinkError>) {
        let problems = Vec::from_iter(error.map(|error| error.to_string()));
        self.report_findings(activity, problems, Vec::new());
    }

    /// Reports an error that holds nothing up, after what follows from it.
    pub(crate) fn report_warning(&self, activity: LinkActivity, consequence: &str, error: Option<LinkError>) {
        let warnings = Vec::from_iter(error.map(|error| format!("{consequence}: {error}")));
        self.report_findings(activity, Vec::new(), warnings);
    }

    /// Drops the problems of all activities, as they have stopped.
    pub(crate) fn forget_problems(&self) {
        let mut findings = self.findings.borrow_mut();
        let stopped = findings
            .iter_mut()
            .filter(|(activity, _)| **activity != LinkActivity::CopiedAgain);
        stopped.for_each(|(_, found)| found.problems.clear());
    }

    /// Reports the journal's phase, and the time of its cut.
    pub(crate) fn report_journal(&self, journal: &LinkJournal) {
        self.host.on_journal(journal);
        let state = &journal.state;
        let mut progress = self.progress.take();
        if !progress.follows() && !state.phase.is_primary() {
            progress = MirrorProgress::beginning_at(&state.peer_id, self.host.own_cluster().now_ms());
        }
        let is_new = progress.phase.as_deref() != Some(journal.phase_name());
        progress.phase = Some(journal.phase_name().to_owned());
        progress.cut_ms = state.cut.as_ref().map(|cut| cut.at_ms);
        progress.caught_up_ms = match progress.cut_ms {
            // A drill has taken the later records out of the mirrors.
            Some(cut_ms) if journal.state.notes.drill.is_some() => cut_ms,
            cut_ms => progress.caught_up_ms.max(cut_ms.unwrap_or(0)),
        };
        self.progress.replace(progress);
        if is_new {
            self.findings.borrow_mut().clear();
            self.report_error(LinkActivity::Phase, None);
        }
        self.report_findings(
            LinkActivity::CopiedAgain,
            Vec::from_iter(copied_again(journal)),
            Vec::new(),
        );
    }
}

fn copied_again(journal: &LinkJournal) -> Option<String> {
    let topics = journal
        .state
        .notes
        .absent
        .iter()
        .filter(|(_, topic)| topic.is_copied_again);
    let mut names = Vec::from_iter(topics.map(|(name, _)| name.clone()));
    if names.len() > NAMED_MAX {
        let left_out = names.split_off(NAMED_MAX).len();
        names.push(format!("and {left_out} more"));
    }
    (!names.is_empty() && !journal.state.phase.is_primary())
        .then(|| format!("{COPIED_AGAIN}: {}", names.join(", ")))
}
