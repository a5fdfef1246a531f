//! Where a worker runs, which decides whose connectors it can run. Pure.

use std::sync::Arc;

use klamm_http::BrokerAuth;

/// A worker's name in its group ends with the word for this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hosting {
    /// In a process of its own, which cannot act as a connector's owner.
    Separate,
    /// In a broker without an authorizer.
    Broker,
    /// In a broker where a connector without an owner has only the rights of `User:ANONYMOUS`.
    BrokerWithAcls,
}

impl Hosting {
    pub(crate) fn of(brokers: Option<&Arc<dyn BrokerAuth>>) -> Hosting {
        match brokers {
            None => Hosting::Separate,
            Some(brokers) if brokers.has_acls() => Hosting::BrokerWithAcls,
            Some(_) => Hosting::Broker,
        }
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Hosting::Separate => "(separate)",
            Hosting::Broker => "(broker)",
            Hosting::BrokerWithAcls => "(broker with ACLs)",
        }
    }

    fn in_name(worker: &str) -> Option<Hosting> {
        [Hosting::Separate, Hosting::Broker, Hosting::BrokerWithAcls]
            .into_iter()
            .find(|hosting| worker.ends_with(hosting.word()))
    }
}

/// The workers that share the tasks of a connector. If none suits it, all do, and its tasks fail with the reason.
///
/// Workers of release 0.6.0 do not tell where they run, and divide the tasks among all. While the group has one, the others have to
/// compute the same.
pub(crate) fn suitable_workers(workers: &[String], has_owner: bool) -> Vec<&str> {
    let unsuitable = if has_owner {
        Hosting::Separate
    } else {
        Hosting::BrokerWithAcls
    };
    let all = workers.iter().map(String::as_str);
    let suitable =
        Vec::from_iter((all.clone()).filter(|worker| Hosting::in_name(worker) != Some(unsuitable)));
    if suitable.is_empty() || all.clone().any(|worker| Hosting::in_name(worker).is_none()) {
        return all.collect();
    }
    suitable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connector_goes_to_the_workers_that_have_its_rights() {
        let [separate, open, locked, old] = ["a (separate)", "b (broker)", "c (broker with ACLs)", "d"];
        for (workers, has_owner, expected) in [
            (&[separate, locked][..], false, &[separate][..]),
            (&[separate, locked], true, &[locked]),
            (&[separate, open], false, &[separate, open]),
            (&[locked], false, &[locked]),
            (&[separate, locked, old], true, &[separate, locked, old]),
        ] {
            let workers = Vec::from_iter(workers.iter().map(ToString::to_string));
            assert_eq!(suitable_workers(&workers, has_owner), expected);
        }
    }
}
