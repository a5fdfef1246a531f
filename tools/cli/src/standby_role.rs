//! Asks whether a cluster is a standby, for commands that must not use one. A cluster that does not tell counts as none.

use klamm_client::Admin;
use klamm_client::admin::ConfigResource;
use klamm_protocol::Str;
use klamm_protocol::standby::{DRILL, DrillMode, STANDBY};

pub(crate) async fn is_standby(admin: &Admin) -> bool {
    has_setting(admin, STANDBY, &["true"]).await
}

pub(crate) async fn has_drill(admin: &Admin) -> bool {
    let modes = [DrillMode::Preparing, DrillMode::Open, DrillMode::Discarding].map(DrillMode::as_str);
    has_setting(admin, DRILL, &modes).await
}

async fn has_setting(admin: &Admin, name: &'static str, values: &[&str]) -> bool {
    let names = [Str::from_static(name)];
    let described = admin
        .configs(&ConfigResource::AllBrokers, Some(&names), false)
        .await;
    let mut entries = described.iter().flatten();
    entries.any(|entry| values.contains(&entry.value.as_deref().unwrap_or_default()))
}
