//! The users of `klamm.users`.

use klamm_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion,
};
use klamm_security::sasl::ScramHash;

use super::Harness;

fn users(harness: &Harness) -> Vec<String> {
    let users = harness.state_machines.node.image().security.scram_users();
    users.map(|(name, ..)| name.to_string()).collect()
}

#[test]
fn a_deleted_first_user_stays_deleted_and_a_further_one_is_made() {
    let ann = "SCRAM-SHA-256=[name=ann,password=a]";
    let mut harness = Harness::new(&[("klamm.users", ann)]);
    assert_eq!(users(&harness), ["ann"]);
    let request = AlterUserScramCredentialsRequest {
        deletions: vec![ScramCredentialDeletion {
            name: "ann".into(),
            mechanism: ScramHash::Sha256 as i8,
        }],
        ..Default::default()
    };
    harness.call(0, &request);
    let both = format!("{ann};SCRAM-SHA-256=[name=bob,password=b]");
    harness.settings.push(("klamm.users".into(), both));
    let harness = harness.restart();
    assert_eq!(users(&harness), ["bob"]);
    assert!(harness.state_machines.node.is_registered());
}
