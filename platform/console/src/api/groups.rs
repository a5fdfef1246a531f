//! Consumer groups: the list, members and lag of one group, and resetting its offsets.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Json, Path, Query};
use klamm_client::admin::{GroupListing, Target, TimeSpec};
use klamm_client::{Admin, Error};
use klamm_protocol::Str;
use serde::Deserialize;
use serde_json::{Value, json};

use super::page::Page;
use crate::access::Visitor;
use crate::failure::Failure;

/// How many groups are searched for those that read a topic.
const SEARCHED_MAX: usize = 200;

/// Groups whose members share records (KIP-932).
const SHARE: &str = "share";

type Place = (Str, i32);

/// How far a group is in a partition.
struct Position {
    /// The committed offset; in a share group, the first record that is not processed.
    offset: i64,
    /// The lag as the coordinator counts it. It does so for share groups, which also process records after the offset.
    lag: Option<i64>,
}

impl Position {
    fn lag(&self, end: Option<i64>) -> Option<i64> {
        self.lag.or_else(|| Some((end? - self.offset).max(0)))
    }
}

/// The positions of a group of any kind.
async fn positions(admin: &Admin, group: &Str, kind: &str) -> Result<BTreeMap<Place, Position>, Error> {
    if kind == SHARE {
        let positions = admin.share_positions(group).await?.into_iter();
        let positions = positions.map(|(place, at)| {
            let (offset, lag) = (at.start_offset, at.lag);
            (place, Position { offset, lag })
        });
        return Ok(positions.collect());
    }
    let committed = admin.committed(group).await?.into_iter();
    let positions = committed.map(|(place, committed)| {
        let offset = committed.offset;
        (place, Position { offset, lag: None })
    });
    Ok(positions.collect())
}

pub async fn list(visitor: Visitor, Query(page): Query<Page>) -> Result<Json<Value>, Failure> {
    let admin = &visitor.admin;
    let mut groups = admin.groups().await?;
    groups.retain(|group| page.has(&group.group));
    let count = groups.len();
    let groups: Vec<GroupListing> = page.of(groups).collect();
    let lags = lags(admin, &groups).await?;
    let rows = groups.iter().zip(&lags).map(|(group, lag)| {
        let topics = lag.iter().flatten().map(|row| &*row.place.0);
        json!({
            "group": &*group.group,
            "state": &*group.state,
            "kind": &*group.kind,
            "topics": topics.collect::<BTreeSet<&str>>(),
            "lag": lag.as_deref().map(total),
        })
    });
    let rows: Vec<Value> = rows.collect();
    Ok(Json(
        json!({ "groups": rows, "count": count, "rows": page.rows() }),
    ))
}

/// The lag in a partition; `None` while its end is unknown.
struct Lag {
    place: Place,
    records: Option<i64>,
}

fn total(lag: &[Lag]) -> i64 {
    lag.iter().filter_map(|row| row.records).sum()
}

/// The lag of each group; `None` where the visitor may not see it.
async fn lags(admin: &Admin, groups: &[GroupListing]) -> Result<Vec<Option<Vec<Lag>>>, Error> {
    let mut all = Vec::new();
    for group in groups {
        all.push(positions(admin, &group.group, &group.kind).await.ok());
    }
    let places = all.iter().flatten().flat_map(BTreeMap::keys).cloned();
    let ends = ends(admin, places.collect()).await?;
    let lags = all
        .iter()
        .map(|positions| Some(behind(positions.as_ref()?, &ends)));
    Ok(lags.collect())
}

/// The end offsets of those of these partitions that still exist; `None` while an end is unknown.
async fn ends(admin: &Admin, places: BTreeSet<Place>) -> Result<BTreeMap<Place, Option<i64>>, Error> {
    let there = admin.still_there(places).await?;
    let metadata = admin.cluster().metadata();
    let led = there
        .iter()
        .filter(|place| metadata.leader(&place.0, place.1).is_some());
    let wanted = led.map(|place| (place.clone(), TimeSpec::Latest));
    let found = admin.offsets(&wanted.collect()).await.unwrap_or_default();
    let end = |place: Place| {
        let end = found.get(&place).and_then(|found| found.offset);
        (place, end)
    };
    Ok(there.into_iter().map(end).collect())
}

fn behind(positions: &BTreeMap<Place, Position>, ends: &BTreeMap<Place, Option<i64>>) -> Vec<Lag> {
    let lag = |(place, position): (&Place, &Position)| {
        let records = position.lag(*ends.get(place)?);
        let place = place.clone();
        Some(Lag { place, records })
    };
    positions.iter().filter_map(lag).collect()
}

pub async fn tell(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, Failure> {
    let (admin, group) = (&visitor.admin, Str::from(name));
    let described = admin.group(&group).await?;
    let described = described.ok_or_else(|| Failure::missing(format!("there is no group {group}")))?;
    let positions = positions(admin, &group, &described.kind).await?;
    let mut readers = BTreeMap::new();
    for member in &described.members {
        for (topic, partitions) in &member.partitions {
            let places = partitions.iter().map(|partition| (topic.clone(), *partition));
            readers.extend(places.map(|place| (place, &*member.member)));
        }
    }
    let places = positions.keys().chain(readers.keys()).cloned();
    let ends = ends(admin, places.collect()).await?;
    let members = described.members.iter().map(|member| {
        json!({
            "member": &*member.member,
            "instance": member.instance.as_deref(),
            "client": &*member.client_id,
            "host": &*member.host,
            "partitions": member.partitions.values().map(Vec::len).sum::<usize>(),
        })
    });
    let partitions = ends.iter().map(|(place, end)| {
        let position = positions.get(place);
        json!({
            "topic": &*place.0,
            "partition": place.1,
            "committed": position.map(|position| position.offset),
            "end": end,
            "lag": position.and_then(|position| position.lag(*end)),
            "member": readers.get(place),
        })
    });
    let partitions: Vec<Value> = partitions.collect();
    Ok(Json(json!({
        "group": &*described.group,
        "state": &*described.state,
        "kind": &*described.kind,
        "assignor": &*described.assignor,
        "coordinator": described.coordinator,
        "members": members.collect::<Vec<_>>(),
        "partitions": partitions,
        "lag": total(&behind(&positions, &ends)),
    })))
}

/// Groups with committed offsets for a topic.
pub async fn of_topic(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, Failure> {
    let (admin, topic) = (&visitor.admin, Str::from(name));
    admin.topic(&topic).await?;
    let mut groups = admin.groups().await?;
    let left_out = groups.len().saturating_sub(SEARCHED_MAX);
    groups.truncate(SEARCHED_MAX);
    let lags = lags(admin, &groups).await?;
    let rows = groups.iter().zip(lags).filter_map(|(group, lag)| {
        let mut lag = lag?;
        lag.retain(|row| row.place.0 == topic);
        let row = json!({ "group": &*group.group, "state": &*group.state, "lag": total(&lag) });
        (!lag.is_empty()).then_some(row)
    });
    let rows: Vec<Value> = rows.collect();
    Ok(Json(json!({ "groups": rows, "left_out": left_out })))
}

/// A new position for a group: exactly one of the first three, for one topic or all that it has read.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Reset {
    to: Option<String>,
    to_offset: Option<i64>,
    to_time: Option<i64>,
    topic: Option<String>,
}

impl Reset {
    fn target(&self) -> Result<Target, Failure> {
        match (self.to.as_deref(), self.to_offset, self.to_time) {
            (Some("start"), None, None) => Ok(Target::Time(TimeSpec::Earliest)),
            (Some("end"), None, None) => Ok(Target::Time(TimeSpec::Latest)),
            (None, Some(offset @ 0..), None) => Ok(Target::Offset(offset)),
            (None, None, Some(ms @ 0..)) => Ok(Target::Time(TimeSpec::Since(ms))),
            _ => {
                let sentence = "it takes one of to (start or end), to_offset and to_time";
                Err(Failure::wrong(sentence))
            }
        }
    }
}

/// The result that a reset would have.
pub async fn plan_reset(
    visitor: Visitor,
    Path(name): Path<String>,
    Query(reset): Query<Reset>,
) -> Result<Json<Value>, Failure> {
    let (admin, group) = (&visitor.admin, Str::from(name));
    let (before, after) = moves(admin, &group, &kind(admin, &group).await?, &reset).await?;
    Ok(told(&before, &after))
}

pub async fn reset(
    visitor: Visitor,
    Path(name): Path<String>,
    Json(reset): Json<Reset>,
) -> Result<Json<Value>, Failure> {
    let (admin, group) = (&visitor.admin, Str::from(name));
    let kind = kind(admin, &group).await?;
    let (before, after) = moves(admin, &group, &kind, &reset).await?;
    match &*kind {
        SHARE => admin.begin_share_group(&group, &after).await?,
        _ => admin.commit(&group, &after).await?,
    }
    Ok(told(&before, &after))
}

type Offsets = BTreeMap<Place, i64>;

/// The kind of a group; empty if it does not exist yet.
async fn kind(admin: &Admin, group: &Str) -> Result<Str, Error> {
    let described = admin.group(group).await?;
    Ok(described.map(|described| described.kind).unwrap_or_default())
}

/// The offsets before and after.
async fn moves(admin: &Admin, group: &Str, kind: &str, reset: &Reset) -> Result<(Offsets, Offsets), Failure> {
    let target = reset.target()?;
    let positions = positions(admin, group, kind).await?.into_iter();
    let before: Offsets = positions.map(|(place, at)| (place, at.offset)).collect();
    let places = match &reset.topic {
        None => admin.still_there(before.keys().cloned().collect()).await?,
        Some(topic) => {
            let name = Str::from(topic.as_str());
            let partitions = admin.topic(&name).await?.partitions;
            let place = |partition| (name.clone(), partition);
            partitions.into_keys().map(place).collect()
        }
    };
    if places.is_empty() {
        let sentence = format!("group {group} has committed nothing: name a topic");
        return Err(Failure::missing(sentence));
    }
    let after = admin.targets(&places, target).await?;
    Ok((before, after))
}

fn told(before: &Offsets, after: &Offsets) -> Json<Value> {
    let rows = after.iter().map(|(place, after)| {
        json!({ "topic": &*place.0, "partition": place.1, "before": before.get(place), "after": after })
    });
    Json(json!({ "partitions": rows.collect::<Vec<_>>() }))
}

pub async fn delete(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, Failure> {
    visitor.admin.delete_group(&name.as_str().into()).await?;
    Ok(Json(json!({ "group": name })))
}
