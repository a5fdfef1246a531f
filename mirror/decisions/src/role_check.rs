//! [`RoleCheck`]: decides when a broker of a linked primary trusts that role.
//!
//! The standby may have taken over while the primary was away, and the old primary's connectors would then write old rows over
//! new ones. So a broker that returns sets [`CONFIRMED`] to false, and waits until it is true again. A broker that has kept running
//! sets it, and so do the standby's link and an operator. Only a change that the broker has seen since its return counts.
//!
//! After a short outage the wait has a deadline. The broker then goes on and sets [`ASSUMED`], but [`CONFIRMED`] stays false.

use klamm_protocol::standby::{PEER, STANDBY, SWITCH_STEP};

/// The cluster-wide setting that is false while a broker waits for the confirmation of its role. The broker's gate knows this name too.
pub const CONFIRMED: &str = "klamm.standby.confirmed";

/// The cluster-wide setting that is true once a broker has stopped waiting for the confirmation. The gate knows this name too.
pub const ASSUMED: &str = "klamm.standby.assumed";

/// A broker that was paused, or had no controller, for longer than this returns like one that starts. Elections take far less.
const AWAY_MS: i64 = 10_000;

/// What the settings of a cluster say about its role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredRole {
    /// It has no other cluster.
    Unlinked,
    /// It follows the other cluster, or has been told to.
    Standby,
    /// It is a primary that is read-only for a switch.
    Fenced,
    /// It is a primary without a value for [`CONFIRMED`].
    Primary,
    /// It is a primary, and a broker waits for a confirmation.
    Unconfirmed,
    /// It is a primary, and was confirmed at some time.
    Confirmed,
    /// It is a primary that has stopped waiting, and runs without a confirmation.
    Assumed,
}

impl StoredRole {
    pub(crate) const SETTINGS: [&str; 5] = [STANDBY, SWITCH_STEP, PEER, CONFIRMED, ASSUMED];

    /// `setting` returns the value that is set for all brokers.
    pub fn from_settings<'a>(setting: impl Fn(&str) -> Option<&'a str>) -> StoredRole {
        let value = |name| setting(name).map(str::trim).filter(|value| !value.is_empty());
        let flag = |name| value(name).map(|value| value.eq_ignore_ascii_case("true"));
        match flag(CONFIRMED) {
            _ if flag(STANDBY) == Some(true) && value(SWITCH_STEP).is_some() => StoredRole::Fenced,
            _ if flag(STANDBY) == Some(true) => StoredRole::Standby,
            _ if value(PEER).is_none() => StoredRole::Unlinked,
            None => StoredRole::Primary,
            Some(false) if flag(ASSUMED) == Some(true) => StoredRole::Assumed,
            Some(false) => StoredRole::Unconfirmed,
            Some(true) => StoredRole::Confirmed,
        }
    }

    /// Whether the cluster takes records, and has a standby that could have taken over.
    pub fn is_linked_primary(self) -> bool {
        matches!(self, StoredRole::Primary | StoredRole::Confirmed) || self.lacks_confirmation()
    }

    /// Whether a broker has asked for a confirmation, and none has come.
    pub fn lacks_confirmation(self) -> bool {
        matches!(self, StoredRole::Unconfirmed | StoredRole::Assumed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckStage {
    /// The broker has no session yet, so its metadata may be old.
    Returning,
    Waiting {
        /// When it goes on without a confirmation.
        deadline_ms: Option<i64>,
    },
    /// It goes on without a confirmation.
    Assumed,
    Confirmed,
}

/// The trust of one broker's process in its cluster's role. Times are in milliseconds since 1970: a monotonic clock may stand
/// still while a machine is suspended.
#[derive(Debug)]
pub struct RoleCheck {
    short_outage_ms: i64,
    stage: CheckStage,
    /// Whether it has seen [`StoredRole::Unconfirmed`] since its return.
    has_asked: bool,
    /// When this broker last ran its connectors and tables as a linked primary, also in an earlier process.
    confirmed_ms: Option<i64>,
    /// When it last had a session, if its cluster was a linked primary then.
    session_ms: Option<i64>,
}

impl RoleCheck {
    /// After an outage shorter than `short_outage_ms`, the broker waits at most that long. `confirmed_ms` is the last value of
    /// [`RoleCheck::confirmed_ms`] in an earlier process.
    pub fn new(short_outage_ms: i64, confirmed_ms: Option<i64>) -> RoleCheck {
        RoleCheck {
            short_outage_ms,
            stage: CheckStage::Returning,
            has_asked: false,
            confirmed_ms,
            session_ms: None,
        }
    }

    /// Call this at least once a second while the broker has a session with the controller, and after each change of the
    /// metadata. Returns the value that the broker has to give [`CONFIRMED`]. That change also removes [`ASSUMED`].
    pub fn on_session(&mut self, now_ms: i64, role: StoredRole) -> Option<bool> {
        if !role.is_linked_primary() {
            // From here, only a link or a command makes the cluster a linked primary.
            self.stage = CheckStage::Confirmed;
            self.session_ms = None;
            return None;
        }
        self.on_metadata(now_ms);
        self.session_ms = Some(now_ms);
        if self.stage == CheckStage::Returning {
            let outage_ms = self.confirmed_ms.map(|since_ms| now_ms.saturating_sub(since_ms));
            let is_short = outage_ms.is_some_and(|outage_ms| (0..self.short_outage_ms).contains(&outage_ms));
            self.has_asked = false;
            self.stage = CheckStage::Waiting {
                deadline_ms: is_short.then(|| now_ms.saturating_add(self.short_outage_ms)),
            };
        }
        self.has_asked |= role == StoredRole::Unconfirmed;
        if self.has_asked && role == StoredRole::Confirmed {
            self.stage = CheckStage::Confirmed;
        }
        if let CheckStage::Waiting { deadline_ms } = self.stage {
            let is_overdue = deadline_ms.is_some_and(|deadline_ms| now_ms >= deadline_ms);
            if !(is_overdue || self.has_asked && role == StoredRole::Assumed) {
                return (role != StoredRole::Unconfirmed).then_some(false);
            }
            self.stage = CheckStage::Assumed;
        }
        self.confirmed_ms = Some(now_ms);
        match self.stage {
            CheckStage::Confirmed => role.lacks_confirmation().then_some(true),
            _ => {
                debug_assert!(self.is_assumed(), "a broker that still waits has returned above");
                self.has_asked |= role == StoredRole::Assumed;
                (!role.lacks_confirmation()).then_some(false)
            }
        }
    }

    /// Call this when metadata arrives while the broker has no session. After an outage, that precedes the return of partitions.
    /// Until then the broker goes on, as Kafka's connectors do without a controller.
    pub fn on_metadata(&mut self, now_ms: i64) {
        if (self.session_ms).is_some_and(|since_ms| now_ms.saturating_sub(since_ms) > AWAY_MS) {
            self.stage = CheckStage::Returning;
        }
    }

    /// Confirms the role, as the broker has found other proof of it since its return.
    pub fn confirm(&mut self) {
        if self.is_waiting() || self.is_assumed() {
            self.stage = CheckStage::Confirmed;
        }
    }

    /// Whether the broker of a linked primary may write outside its cluster: its role is confirmed, or assumed.
    pub fn is_confirmed(&self) -> bool {
        matches!(self.stage, CheckStage::Confirmed | CheckStage::Assumed)
    }

    /// Whether the broker goes on without a confirmation. It has to set [`ASSUMED`] whenever the role is
    /// [`StoredRole::Unconfirmed`], so that the other brokers and the workers of Connect go on too.
    pub fn is_assumed(&self) -> bool {
        self.stage == CheckStage::Assumed
    }

    /// Whether the broker has returned to its cluster, and lacks only the confirmation.
    pub fn is_waiting(&self) -> bool {
        matches!(self.stage, CheckStage::Waiting { .. })
    }

    /// When this broker last ran as a confirmed or an assumed primary.
    pub fn confirmed_ms(&self) -> Option<i64> {
        self.confirmed_ms
    }
}

#[cfg(test)]
mod tests {
    use super::StoredRole::{Assumed, Confirmed, Fenced, Primary, Standby, Unconfirmed, Unlinked};
    use super::*;

    const SHORT_MS: i64 = 300_000;

    /// A broker that has been confirmed at the time 0.
    fn running() -> RoleCheck {
        let mut check = RoleCheck::new(SHORT_MS, None);
        check.on_session(0, Unconfirmed);
        check.on_session(0, Confirmed);
        assert!(check.is_confirmed());
        check
    }

    /// How long a broker waits that returns at this time and gets no response; `None` for more than a day.
    fn wait_ms(check: &mut RoleCheck, return_ms: i64) -> Option<i64> {
        (0..86_400).map(|seconds| 1_000 * seconds).find(|waited_ms| {
            check.on_session(return_ms + waited_ms, Unconfirmed);
            check.is_confirmed()
        })
    }

    #[test]
    fn a_confirmation_from_before_the_start_does_not_count() {
        let mut check = RoleCheck::new(SHORT_MS, None);
        assert!(!check.is_confirmed());
        for role in [Confirmed, Primary, Confirmed] {
            assert_eq!(check.on_session(0, role), Some(false));
        }
        assert_eq!(check.on_session(0, Unconfirmed), None);
        // A tool that replaces all settings removes this one by accident.
        assert_eq!(check.on_session(0, Primary), Some(false));
        assert_eq!((check.is_confirmed(), check.confirmed_ms()), (false, None));
        assert_eq!(check.on_session(5, Confirmed), None);
        assert_eq!((check.is_confirmed(), check.confirmed_ms()), (true, Some(5)));
    }

    #[test]
    fn only_a_broker_that_has_kept_running_confirms_another() {
        assert_eq!(running().on_session(AWAY_MS, Unconfirmed), Some(true));
        let mut paused = running();
        assert_eq!(paused.on_session(AWAY_MS + 1, Unconfirmed), None);
        assert!(paused.is_waiting());
    }

    #[test]
    fn a_broker_without_a_controller_stops_when_its_cluster_returns() {
        let mut check = running();
        check.on_metadata(AWAY_MS);
        assert!(check.is_confirmed());
        check.on_metadata(AWAY_MS + 1);
        check.confirm();
        assert!(!check.is_confirmed());
        assert_eq!(check.on_session(AWAY_MS + 2, Confirmed), Some(false));
    }

    #[test]
    fn only_a_short_outage_bounds_the_wait() {
        let after = |limit_ms, confirmed_ms| wait_ms(&mut RoleCheck::new(limit_ms, confirmed_ms), SHORT_MS);
        assert_eq!(after(SHORT_MS, Some(1)), Some(SHORT_MS));
        assert_eq!(after(SHORT_MS, Some(0)), None);
        assert_eq!(after(SHORT_MS, None), None);
        assert_eq!(after(SHORT_MS, Some(SHORT_MS + 1)), None, "the clock is behind");
        assert_eq!(after(0, Some(SHORT_MS)), None);
    }

    #[test]
    fn a_wait_that_has_timed_out_confirms_nothing() {
        let mut check = RoleCheck::new(SHORT_MS, Some(0));
        let now_ms = wait_ms(&mut check, 0).unwrap();
        for role in [Unconfirmed, Assumed] {
            assert_eq!(check.on_session(now_ms, role), None);
            assert!(check.is_assumed());
        }
        assert_eq!(check.on_session(now_ms, Primary), Some(false));
        assert_eq!(check.on_session(now_ms, Confirmed), None);
        assert!(check.is_confirmed() && !check.is_assumed());
    }

    #[test]
    fn a_broker_shares_only_an_assumption_that_is_made_after_its_return() {
        let mut check = RoleCheck::new(SHORT_MS, None);
        assert_eq!(check.on_session(0, Assumed), Some(false));
        assert_eq!(check.on_session(0, Unconfirmed), None);
        assert!(check.is_waiting());
        assert_eq!(check.on_session(0, Assumed), None);
        assert!(check.is_assumed());
        check.confirm();
        assert_eq!(check.on_session(0, Assumed), Some(true));
    }

    #[test]
    fn a_clock_that_is_set_after_the_start_shows_the_real_outage() {
        let mut check = RoleCheck::new(SHORT_MS, Some(0));
        check.on_session(1_000, Unconfirmed);
        assert_eq!(wait_ms(&mut check, 10 * SHORT_MS), None);
    }

    #[test]
    fn a_cluster_that_becomes_a_linked_primary_while_it_runs_does_not_wait() {
        for before in [Unlinked, Standby, Fenced] {
            let mut check = RoleCheck::new(SHORT_MS, None);
            check.on_session(0, Unconfirmed);
            assert_eq!(check.on_session(0, before), None);
            assert_eq!(check.on_session(10 * SHORT_MS, Unconfirmed), Some(true));
        }
    }

    #[test]
    fn the_settings_tell_a_standby_from_a_primary_that_is_fenced() {
        let role = |settings: &[(&str, &'static str)]| {
            StoredRole::from_settings(|name| Some(settings.iter().find(|(known, _)| *known == name)?.1))
        };
        let (peer, step) = ((PEER, "other"), (SWITCH_STEP, "7"));
        assert_eq!(role(&[(CONFIRMED, "false")]), Unlinked);
        assert_eq!(role(&[peer, step]), Primary);
        assert_eq!(role(&[peer, step, (CONFIRMED, "false")]), Unconfirmed);
        assert_eq!(role(&[peer, (CONFIRMED, "false"), (ASSUMED, "true")]), Assumed);
        assert_eq!(role(&[peer, (CONFIRMED, " TRUE"), (ASSUMED, "true")]), Confirmed);
        assert_eq!(role(&[peer, (STANDBY, "true"), (CONFIRMED, "false")]), Standby);
        assert_eq!(role(&[peer, step, (STANDBY, "true")]), Fenced);
    }
}
