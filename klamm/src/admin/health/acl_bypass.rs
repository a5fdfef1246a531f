//! Reports the users of the HTTP ports who get round the ACLs, in the log and in `/health`.

use std::sync::OnceLock;

const ADVICE: &str = "Move monitoring to klamm.metrics.users. Then give the other users ACLs, or name them in super.users, \
                      and set klamm.http.acls=true.";

/// This is a static, because a process has only one broker.
static BYPASSES: OnceLock<Vec<AclBypass>> = OnceLock::new();

/// A setting with users who are no super users, and yet have all rights in Connect and SQL.
#[derive(Clone, Debug)]
pub(crate) struct AclBypass {
    pub setting: &'static str,
    pub users: Vec<String>,
}

impl AclBypass {
    fn description(&self, lacks_names: bool) -> String {
        let users = match lacks_names {
            true => "its users".to_owned(),
            false => self.users.join(", "),
        };
        let setting = self.setting;
        format!("{setting} gives {users} all rights in Connect and SQL, whatever the ACLs say.")
    }
}

/// Takes note of the broker's settings at its start.
pub(crate) fn publish(bypasses: Vec<AclBypass>) {
    for bypass in BYPASSES.get_or_init(|| bypasses) {
        tracing::warn!("{} {ADVICE}", bypass.description(false));
    }
}

pub(crate) fn report_problems(lacks_names: bool, report: &mut dyn FnMut(&'static str, String, &'static str)) {
    for bypass in BYPASSES.get().into_iter().flatten() {
        report("KlammLoginBypassesAcls", bypass.description(lacks_names), ADVICE);
    }
}

/// The number of settings that are reported.
pub(crate) fn count() -> usize {
    BYPASSES.get().map_or(0, Vec::len)
}
