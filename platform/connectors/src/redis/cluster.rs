//! Redis Cluster: the slot of a key, the masters of the slots, and redirects. Pure.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use klamm_connect_runtime::http::host_port_text;

use super::resp::RespValue;

const ALL_SLOTS: RangeInclusive<u16> = 0..=16383;

/// A node's view of its cluster. Each node is a `HOST:PORT`.
#[derive(Debug, Default)]
pub(crate) struct SlotMap {
    masters: Vec<(RangeInclusive<u16>, String)>,
    /// Masters and replicas.
    pub nodes: Vec<String>,
    pub node_ids: BTreeSet<String>,
}

impl SlotMap {
    /// Reads the response to CLUSTER SLOTS: each entry has the first and last slot, the master, and its replicas. It names
    /// the nodes as `cluster-preferred-endpoint-type` says, and so as their certificates do.
    pub(crate) fn from_slots(response: &RespValue, queried: &str) -> SlotMap {
        let address = |node: &RespValue| match node.items() {
            [host, port, ..] => endpoint(host.text(), port.text(), queried),
            _ => None,
        };
        let mut map = SlotMap::default();
        for entry in response.items() {
            if let [first, last, nodes @ ..] = entry.items() {
                map.masters
                    .extend(slot_range(first.text(), last.text()).zip(nodes.first().and_then(address)));
                map.nodes.extend(nodes.iter().filter_map(address));
                let ids = nodes.iter().filter_map(|node| node.items().get(2));
                map.node_ids.extend(ids.map(|id| id.text().to_owned()));
            }
        }
        map
    }

    /// Reads the response to CLUSTER NODES. A line has id, `IP:PORT@BUS`, six more words, and a master's slots.
    pub(crate) fn from_nodes(response: &str, queried: &str) -> SlotMap {
        let mut map = SlotMap::default();
        for line in response.lines() {
            let mut words = line.split(' ');
            map.node_ids.extend(words.next().map(str::to_owned));
            let address = words
                .next()
                .and_then(|word| word.split('@').next()?.rsplit_once(':'));
            let Some(node) = address.and_then(|(host, port)| endpoint(host, port, queried)) else {
                continue;
            };
            for word in words.skip(6) {
                let (first, last) = word.split_once('-').unwrap_or((word, word));
                map.masters
                    .extend(slot_range(first, last).map(|slots| (slots, node.clone())));
            }
            map.nodes.push(node);
        }
        map
    }

    /// Adds the nodes in the response to CLUSTER NODES. CLUSTER SLOTS leaves out replicas that have copied no write yet.
    pub(crate) fn add_nodes(&mut self, response: &str, queried: &str) {
        let mut by_ip = Vec::new();
        let mut by_name = Vec::new();
        // Each is `IP:PORT@BUS,HOSTNAME`. A node without an address has the port 0.
        for address in response.lines().filter_map(|line| line.split(' ').nth(1)) {
            let ip_and_port = address.split('@').next().and_then(|text| text.rsplit_once(':'));
            if let Some((ip, port)) = ip_and_port.filter(|(_, port)| *port != "0") {
                by_ip.extend(endpoint(ip, port, queried));
                let name = address.split(',').nth(1).filter(|name| !name.is_empty());
                by_name.extend(name.map(|name| host_port_text(name, port)));
            }
        }
        // Name the nodes as CLUSTER SLOTS did, by host name or by IP address.
        let prefers_names = by_name.iter().any(|node| self.nodes.contains(node));
        self.nodes.extend(if prefers_names { by_name } else { by_ip });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.masters.is_empty()
    }

    pub(crate) fn master(&self, slot: u16) -> Option<&str> {
        let (_, master) = self.masters.iter().find(|(slots, _)| slots.contains(&slot))?;
        Some(master)
    }
}

/// A node's reply that another node takes a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Redirect {
    pub host_port: String,
    /// ASK: the slot is still migrating, and its new node takes only commands that follow ASKING. Otherwise MOVED.
    pub is_ask: bool,
}

impl Redirect {
    /// Reads `MOVED SLOT HOST:PORT` or `ASK SLOT HOST:PORT`.
    pub(crate) fn parse(reason: &str, queried: &str) -> Option<Redirect> {
        let mut words = reason.split(' ');
        let code = words.next().filter(|code| matches!(*code, "MOVED" | "ASK"))?;
        let (host, port) = words.nth(1)?.rsplit_once(':')?;
        Some(Redirect {
            host_port: endpoint(host, port, queried)?,
            is_ask: code == "ASK",
        })
    }
}

/// The `HOST:PORT` of a node that a response names. `queried` is the `HOST:PORT` of the node that has
/// responded.
fn endpoint(host: &str, port: &str, queried: &str) -> Option<String> {
    match host {
        // The node lacks the host name by which it should be reached.
        "?" => None,
        // The node does not know its address, and has the host of the one that responds.
        "" => Some(host_port_text(queried.rsplit_once(':')?.0, port)),
        host => Some(host_port_text(host, port)),
    }
}

fn slot_range(first: &str, last: &str) -> Option<RangeInclusive<u16>> {
    Some(first.parse().ok()?..=last.parse().ok()?)
}

/// The CRC-16 (XMODEM) of a key, or of its part in braces, decides its slot.
pub(crate) fn slot(key: &[u8]) -> u16 {
    let tag = key.splitn(2, |&byte| byte == b'{').nth(1);
    let tag = tag.and_then(|rest| rest.get(..rest.iter().position(|&byte| byte == b'}')?));
    let step = |crc: u16, _| {
        if crc & 0x8000 == 0 {
            crc << 1
        } else {
            (crc << 1) ^ 0x1021
        }
    };
    let bytes = tag.filter(|tag| !tag.is_empty()).unwrap_or(key).iter();
    bytes.fold(0, |crc, &byte| (0..8).fold(crc ^ (u16::from(byte) << 8), step)) & ALL_SLOTS.end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_replica_is_named_as_the_masters_are() {
        let nodes = "a 127.0.0.1:1@9,one master\nb 127.0.0.2:2@9,two slave\nc :0@0 noaddr\n";
        for (master, replica) in [("one:1", "two:2"), ("127.0.0.1:1", "127.0.0.2:2")] {
            let mut map = SlotMap::default();
            map.nodes.push(master.to_owned());
            map.add_nodes(nodes, master);
            assert_eq!(map.nodes.last().unwrap(), replica);
        }
    }

    #[test]
    fn a_redirect_names_a_node_or_only_its_port() {
        for (reason, expected) in [
            ("MOVED 3999 cache-2:6381", Some(("cache-2:6381", false))),
            ("ASK 3999 ::1:6381", Some(("[::1]:6381", true))),
            ("MOVED 3999 :6381", Some(("h:6381", false))),
            ("MOVED 3999 ?:6381", None),
            ("ERR at h:1", None),
        ] {
            let redirect = Redirect::parse(reason, "h:1");
            assert_eq!(
                redirect.as_ref().map(|to| (to.host_port.as_str(), to.is_ask)),
                expected
            );
        }
    }

    #[test]
    fn a_key_has_the_slot_that_redis_computes() {
        assert_eq!(
            [&b"123456789"[..], b"a{123456789}{b}", b"foo"].map(slot),
            [0x31c3, 0x31c3, 12182]
        );
        assert_ne!(slot(b"a{}b"), slot(b""));
        let nodes = "a :1@2 myself,master - 0 0 1 connected 0-9 12 [13->-b]\nb ::1:3@4,b master - 0 0 1 connected 13\n";
        let expected = [(0..=9, "h:1"), (12..=12, "h:1"), (13..=13, "[::1]:3")];
        assert_eq!(
            SlotMap::from_nodes(nodes, "h:1").masters,
            expected.map(|(slots, host_port)| (slots, host_port.to_owned()))
        );
    }
}
