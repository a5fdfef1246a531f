//! Plans JOIN: determines the join keys, and which sides need repartitioning.

use std::collections::BTreeMap;

use super::node::{ForeignKeyJoin, JoinLayout, PlanNode, Repartition, StreamJoin};
use super::relation::{KeyPart, Relation, materialize, qualify};
use crate::catalog::WindowKind;
use crate::expression::{CheckError, CompiledExpr, Scope, ScopeColumn, TypeChecker, TypedExpr};
use crate::format::{Column, Format, FormatKind};
use crate::language::{ColumnName, Comparison, Expression, Join, JoinKind, SourceKind, WithinClause};
use crate::settings::Settings;
use crate::types::Type;

/// One side of `a = b`, with the streams and tables that it uses.
struct JoinOperand {
    expression: Expression,
    sources: Vec<String>,
}

fn resolve_operand(expression: &Expression, scope: &Scope) -> Result<JoinOperand, String> {
    let expression = qualify(expression, scope)?;
    let mut sources = Vec::new();
    expression.visit(&mut |part| {
        if let Expression::Column(ColumnName {
            source: Some(source), ..
        }) = part
            && !sources.contains(source)
        {
            sources.push(source.clone());
        }
    });
    Ok(JoinOperand { expression, sources })
}

fn unknown_source(on: &Expression, scope: &Scope) -> Option<String> {
    let mut unknown = None;
    on.visit(&mut |part| {
        if let Expression::Column(ColumnName {
            source: Some(source), ..
        }) = part
            && !scope.columns.iter().any(|column| column.source == *source)
        {
            unknown.get_or_insert_with(|| format!("'{source}' is not a valid stream/table name or alias."));
        }
    });
    unknown
}

/// The two sides of a join condition.
pub(crate) struct JoinOperands {
    left: Expression,
    right: Expression,
    /// Whether the right side was written first.
    flipped: bool,
}

impl JoinOperands {
    /// # Errors
    /// If the condition is not an equation between the two sides of the join.
    pub(crate) fn new(join: &Join, both: &Scope) -> Result<JoinOperands, String> {
        if let Some(unknown) = unknown_source(&join.on, both) {
            return Err(unknown);
        }
        let Expression::Compare(Comparison::Equal, a, b) = &join.on else {
            if matches!(join.on, Expression::And(..)) {
                let on = qualify(&join.on, both)?;
                return Err(format!(
                    "Invalid join condition: joins on multiple conditions are not yet supported. Got {on}."
                ));
            }
            return Err(format!("Unsupported join expression: {}", join.on));
        };
        let (a, b) = (resolve_operand(a, both)?, resolve_operand(b, both)?);
        for one in [&a, &b] {
            if one.sources.len() != 1 {
                return Err(format!(
                    "Invalid comparison expression '{}' in join '({} = {})'. Each side of the join comparision must contain references from exactly one source.",
                    one.expression, a.expression, b.expression
                ));
            }
        }
        let right_name = &join.right.alias;
        if a.sources == b.sources {
            return Err(format!(
                "Each side of the join must reference exactly one source and not the same source. Left side references `{}` and right references `{}`",
                a.sources[0], b.sources[0]
            ));
        }
        if !a.sources.contains(right_name) && !b.sources.contains(right_name) {
            return Err(format!(
                "A join criteria is expected to reference the source (`{right_name}`) in the FROM clause, instead the right source references `{}` and the left source references `{}`",
                b.sources[0], a.sources[0]
            ));
        }
        let flipped = a.sources.contains(right_name);
        let (left, right) = if flipped { (b, a) } else { (a, b) };
        Ok(JoinOperands {
            left: left.expression,
            right: right.expression,
            flipped,
        })
    }

    /// Joins two relations; `more` is the number of joins that follow.
    pub(crate) fn join(
        self,
        left: Relation,
        right: Relation,
        join: &Join,
        types: &BTreeMap<String, Type>,
        settings: &Settings,
        more: usize,
    ) -> Result<Relation, String> {
        let check = |relation: &Relation, side: &Expression| {
            let scope = Scope {
                columns: relation.columns.clone(),
            };
            let checked = TypeChecker::new(&scope, "JOIN ON", types).check(side);
            checked.map_err(CheckError::message)
        };
        let condition = JoinCondition {
            left: check(&left, &self.left)?,
            right: check(&right, &self.right)?,
            left_shown: self.left.to_string(),
            right_shown: self.right.to_string(),
            written: if self.flipped {
                format!("{} = {}", self.right, self.left)
            } else {
                format!("{} = {}", self.left, self.right)
            },
            // The same prefix as in ksqlDB's names for nested joins.
            prefix: "L_".repeat(more),
        };
        condition.combine(left, right, join, settings)
    }
}

/// A checked join condition.
struct JoinCondition {
    left: TypedExpr,
    right: TypedExpr,
    left_shown: String,
    right_shown: String,
    written: String,
    prefix: String,
}

fn join_keyword(kind: JoinKind) -> &'static str {
    match kind {
        JoinKind::Inner => "[INNER] JOIN",
        JoinKind::Left => "LEFT [OUTER] JOIN",
        JoinKind::Right => "RIGHT [OUTER] JOIN",
        JoinKind::Full => "[FULL] OUTER JOIN",
    }
}

fn name(relation: &Relation) -> &str {
    relation
        .columns
        .first()
        .map_or("", |column| column.source.as_str())
}

fn check_windows(left: &Relation, right: &Relation) -> Result<(), String> {
    let shown = |relation: &Relation| match relation.window {
        Some(window) => format!("`{}` is {} windowed", name(relation), window.name()),
        None => format!("`{}` is not windowed", name(relation)),
    };
    let session = |window: Option<WindowKind>| window == Some(WindowKind::Session);
    match (left.window, right.window) {
        (Some(_), None) | (None, Some(_)) => Err(format!(
            "Can not join windowed source to non-windowed source.\n{}\n{}",
            shown(left),
            shown(right)
        )),
        (Some(a), Some(b)) if session(left.window) != session(right.window) => Err(format!(
            "Incompatible windowed sources.\nLeft source: {}\nRight source: {}\nSession windowed sources can only be joined to other session windowed sources, and may still not result in expected behaviour as session bounds must be an exact match for the join to work\nHopping and tumbling windowed sources can only be joined to other hopping and tumbling windowed sources",
            a.name(),
            b.name()
        )),
        _ => Ok(()),
    }
}

impl JoinCondition {
    fn combine(
        self,
        left: Relation,
        right: Relation,
        join: &Join,
        settings: &Settings,
    ) -> Result<Relation, String> {
        let types = (self.left.ty.clone(), self.right.ty.clone());
        let (Some(left_type), Some(right_type)) = types else {
            return Err(format!(
                "Invalid join condition: a side is NULL. Got {}.",
                self.written
            ));
        };
        if left_type != right_type {
            return Err(format!(
                "Invalid join condition: types don't match. Got {}{{{left_type}}} = {}{{{right_type}}}.",
                self.left_shown, self.right_shown
            ));
        }
        let words = format!(
            "Got {} {} {}.",
            name(&left),
            join_keyword(join.kind),
            name(&right)
        );
        match (left.kind, right.kind) {
            (SourceKind::Table, SourceKind::Stream) => Err(format!(
                "Invalid join order: table-stream joins are not supported; only stream-table joins. {words}"
            )),
            (SourceKind::Stream, SourceKind::Table)
                if matches!(join.kind, JoinKind::Full | JoinKind::Right) =>
            {
                let kind = if join.kind == JoinKind::Full {
                    "full-outer"
                } else {
                    "right-outer"
                };
                Err(format!(
                    "Invalid join type: {kind} join not supported for stream-table join. {words}"
                ))
            }
            (_, SourceKind::Table) if join.within.is_some() => {
                let kind = if left.kind == SourceKind::Table {
                    "Table-Table"
                } else {
                    "Stream-Table"
                };
                Err(format!(
                    "A window definition was provided for a {kind} join. These joins are not windowed. Please drop the window definition (ie. the WITHIN clause) and try to execute your join again."
                ))
            }
            (SourceKind::Stream, SourceKind::Stream) => self.streams(left, right, join, settings),
            (SourceKind::Stream, SourceKind::Table) => self.lookup(left, right, join),
            (SourceKind::Table, SourceKind::Table) => self.tables(left, right, join),
        }
    }

    /// Whether a side of the condition is the key of the relation's records.
    fn is_key(relation: &Relation, code: &CompiledExpr) -> bool {
        matches!(&relation.key[..], [only] if only.equal.contains(code))
    }

    /// Whether a relation can be joined on this key without repartitioning. A key with a registry schema cannot: the
    /// bytes of equal keys differ with the schema's id, and so may their partitions.
    fn is_copartitioned(&self, relation: &Relation, key: &CompiledExpr) -> bool {
        Self::is_key(relation, key) && !relation.key_format.kind.has_schema()
    }

    fn right_table(&self, right: &Relation, format: &Format) -> Result<PlanNode, String> {
        let is_copartitioned = self.is_copartitioned(right, &self.right.code) && right.key_format == *format;
        self.repartition_if_needed(
            right,
            &self.right.code,
            is_copartitioned,
            format,
            "RightSourceKeyed-SelectKey",
        )
    }

    fn repartition_error(&self) -> String {
        format!(
            "Implicit repartitioning of windowed sources is not supported. See https://github.com/confluentinc/ksql/issues/4385. Got {}.",
            self.written
        )
    }

    fn streams(
        self,
        left: Relation,
        right: Relation,
        join: &Join,
        settings: &Settings,
    ) -> Result<Relation, String> {
        let within = join.within.ok_or(
            "Stream-Stream joins must have a WITHIN clause specified. None was provided. To learn about how to specify a WITHIN clause with a stream-stream join, please visit: https://docs.confluent.io/current/ksql/docs/syntax-reference.html#create-stream-as-select",
        )?;
        check_windows(&left, &right)?;
        let size = |relation: &Relation| relation.window.and_then(WindowKind::size_ms);
        if size(&left) != size(&right) {
            return Err(self.repartition_error());
        }
        let keyed = (
            self.is_copartitioned(&left, &self.left.code),
            self.is_copartitioned(&right, &self.right.code),
        );
        // The side that is not repartitioned determines the format of keys.
        let format = match keyed {
            (true, _) => left.key_format.clone(),
            (false, true) => right.key_format.clone(),
            (false, false) => repartition_key_format(&left.key_format, &right.key_format),
        };
        let same = right.key_format == format;
        let left_node = self.repartition_if_needed(&left, &self.left.code, keyed.0, &format, "Join-left")?;
        let right_node =
            self.repartition_if_needed(&right, &self.right.code, keyed.1 && same, &format, "Join-right")?;
        let WithinClause {
            before_ms,
            after_ms,
            grace_ms,
        } = within;
        let layout = self.layout(&left, &right, join.kind);
        let spread = StreamJoin {
            layout,
            before_ms,
            after_ms,
            grace_ms: grace_ms.unwrap_or(settings.default_grace_ms(before_ms.saturating_mul(2), false)),
            waits: grace_ms.is_some(),
        };
        let node = PlanNode::JoinStreams(Box::new(left_node), Box::new(right_node), spread);
        Ok(self.result(left, right, layout, node, format))
    }

    fn lookup(self, left: Relation, right: Relation, join: &Join) -> Result<Relation, String> {
        if !Self::is_key(&right, &self.right.code) {
            return Err(format!(
                "Invalid join condition: stream-table joins require to join on the table's primary key. Got {}.",
                self.written
            ));
        }
        check_windows(&left, &right)?;
        let format = right.key_format.clone();
        let keyed = self.is_copartitioned(&left, &self.left.code) && left.key_format == format;
        let left_node = self.repartition_if_needed(&left, &self.left.code, keyed, &format, "Join")?;
        let right_node = self.right_table(&right, &format)?;
        let layout = self.layout(&left, &right, join.kind);
        let node = PlanNode::Lookup(Box::new(left_node), materialize(right_node), layout);
        Ok(self.result(left, right, layout, node, format))
    }

    fn tables(self, left: Relation, right: Relation, join: &Join) -> Result<Relation, String> {
        if !Self::is_key(&right, &self.right.code) {
            return Err(format!(
                "Invalid join condition: table-table joins require to join on the primary key of the right input table. Got {}.",
                self.written
            ));
        }
        let layout = self.layout(&left, &right, join.kind);
        if !Self::is_key(&left, &self.left.code) {
            return self.foreign(left, right, layout);
        }
        check_windows(&left, &right)?;
        let format = left.key_format.clone();
        let is_copartitioned = self.is_copartitioned(&left, &self.left.code);
        let left_node = self.repartition_if_needed(
            &left,
            &self.left.code,
            is_copartitioned,
            &format,
            "LeftSourceKeyed-SelectKey",
        )?;
        let right_node = self.right_table(&right, &format)?;
        let node = PlanNode::JoinTables(materialize(left_node), materialize(right_node), layout);
        Ok(self.result(left, right, layout, node, format))
    }

    fn foreign(self, left: Relation, right: Relation, layout: JoinLayout) -> Result<Relation, String> {
        if left.joined {
            return Err(format!(
                "Invalid join condition: foreign-key table-table joins are not supported as part of n-way joins. Got {}.",
                self.written
            ));
        }
        if matches!(layout.kind, JoinKind::Right | JoinKind::Full) {
            let kind = if layout.kind == JoinKind::Right {
                "RIGHT"
            } else {
                "FULL"
            };
            return Err(format!("{kind} OUTER JOIN on a foreign key is not supported"));
        }
        if left.window.is_some() || right.window.is_some() {
            return Err("Foreign-key joins of windowed tables are not supported".to_owned());
        }
        let layout = JoinLayout {
            with_key: false,
            ..layout
        };
        let way = |name: &str, to: &Relation| Repartition {
            name: format!("KTABLE-FK-JOIN-{}-topic", name.to_uppercase()),
            keeps_windows: false,
            format: to.key_format.clone(),
            key: to
                .key
                .iter()
                .map(|part| Column::new(&part.name, part.ty.clone()))
                .collect(),
        };
        let join = ForeignKeyJoin {
            layout,
            foreign: self.left.code.clone(),
            subscription: way("subscription-registration", &right),
            response: way("subscription-response", &left),
        };
        // The partition of a key with a schema depends on the schema's id, which subscriptions and responses do not have.
        let placed = |name: &str, table: &Relation| match table.key_format.kind.has_schema() {
            true => materialize(PlanNode::Repartition(
                Box::new(table.node.clone()),
                way(name, table),
            )),
            false => materialize(table.node.clone()),
        };
        let node = PlanNode::JoinForeign(placed("left", &left), placed("right", &right), join);
        let source = name(&left).to_owned();
        let key = left.key.clone().into_iter().map(|part| KeyPart {
            shown: vec![format!("{source}.{}", part.name)],
            ..part
        });
        let key: Vec<_> = key.collect();
        let format = left.key_format.clone();
        let mut found = self.result(left, right, layout, node, format);
        found.key = key;
        found.key_term = "foreign";
        found.foreign_left = Some(source);
        Ok(found)
    }

    /// The relation's node, repartitioned if necessary, so that equal keys of both sides meet in one task.
    fn repartition_if_needed(
        &self,
        relation: &Relation,
        key: &CompiledExpr,
        in_place: bool,
        format: &Format,
        step: &str,
    ) -> Result<PlanNode, String> {
        if in_place {
            return Ok(relation.node.clone());
        }
        if relation.window.is_some() {
            return Err(self.repartition_error());
        }
        let ty = self.left.ty.clone().unwrap_or(Type::String);
        let column = Column::new("ROWKEY", ty);
        let rekeyed = PlanNode::Rekey(Box::new(relation.node.clone()), vec![key.clone()]);
        let repartition = Repartition {
            name: format!("{}{step}-repartition", self.prefix),
            keeps_windows: false,
            format: format.clone(),
            key: vec![column],
        };
        Ok(PlanNode::Repartition(Box::new(rekeyed), repartition))
    }

    /// Returns the left relation's key if this join uses it, so that the expressions known to equal that key carry
    /// over.
    fn before<'a>(&self, left: &'a Relation) -> Option<&'a KeyPart> {
        let key = left.key.first().filter(|_| left.joined)?;
        (!key.synthetic && (key.equal.contains(&self.left.code) || key.codes.contains(&self.left.code)))
            .then_some(key)
    }

    fn layout(&self, left: &Relation, right: &Relation, kind: JoinKind) -> JoinLayout {
        let column = |code: &CompiledExpr| matches!(code, CompiledExpr::Column(_));
        let any = column(&self.left.code)
            || column(&self.right.code)
            || self.before(left).is_some_and(|key| !key.codes.is_empty());
        JoinLayout {
            kind,
            left: left.columns.len(),
            right: right.columns.len(),
            with_key: kind == JoinKind::Full || !any,
        }
    }

    fn result(
        self,
        left: Relation,
        right: Relation,
        layout: JoinLayout,
        node: PlanNode,
        key_format: Format,
    ) -> Relation {
        let offset = left.columns.len();
        let part = self.key(&left, &right, layout);
        let mut columns = left.columns;
        let mut star = left.star;
        // Drop the key column of an earlier join, as this join has its own.
        if let Some(index) = columns.iter().position(|column| column.source.is_empty()) {
            columns[index].name.clear();
            star.retain(|&known| known != index);
        }
        columns.extend(right.columns);
        star.extend(right.star.iter().map(|index| index + offset));
        if layout.with_key {
            star.insert(0, columns.len());
            columns.push(ScopeColumn {
                source: String::new(),
                name: part.name.clone(),
                ty: part.ty.clone(),
            });
        }
        Relation {
            node,
            columns,
            key: vec![part],
            kind: left.kind,
            window: left.window,
            key_format,
            value_format: left.value_format,
            star,
            key_term: "join expression",
            joined: true,
            foreign_left: None,
        }
    }

    /// The key of the result.
    fn key(&self, left: &Relation, right: &Relation, layout: JoinLayout) -> KeyPart {
        let offset = left.columns.len();
        let mut part = KeyPart {
            codes: Vec::new(),
            equal: Vec::new(),
            shown: Vec::new(),
            name: String::new(),
            ty: self.left.ty.clone().unwrap_or(Type::String),
            synthetic: layout.with_key,
        };
        let right_code = shift_columns(&self.right.code, offset);
        // If a side can be missing, its column may be NULL although the key is not.
        if matches!(layout.kind, JoinKind::Inner | JoinKind::Left) {
            part.equal.push(self.left.code.clone());
            part.equal
                .extend(self.before(left).into_iter().flat_map(|key| key.equal.clone()));
        }
        if matches!(layout.kind, JoinKind::Inner | JoinKind::Right) {
            part.equal.push(right_code.clone());
        }
        if layout.with_key {
            let own = CompiledExpr::Column(offset + right.columns.len());
            part.name = free_name(left, right);
            part.shown.push(part.name.clone());
            part.codes.push(own.clone());
            part.equal.push(own);
            return part;
        }
        if let Some(before) = self.before(left) {
            part.codes.clone_from(&before.codes);
            part.shown.clone_from(&before.shown);
        }
        let sides = [
            (&self.left.code, &self.left_shown),
            (&right_code, &self.right_shown),
        ];
        for (code, shown) in sides {
            if matches!(code, CompiledExpr::Column(_)) && !part.codes.contains(code) {
                part.codes.push(code.clone());
                part.shown.push(shown.clone());
            }
        }
        part
    }
}

/// Shifts all column indexes in an expression by an offset.
fn shift_columns(code: &CompiledExpr, by: usize) -> CompiledExpr {
    let moved = code.replaced(&mut |part| {
        Ok::<_, std::convert::Infallible>(match part {
            CompiledExpr::Column(index) => Some(CompiledExpr::Column(index + by)),
            _ => None,
        })
    });
    match moved {
        Ok(moved) => moved,
    }
}

/// Chooses the key format for the repartition topics when neither side is already keyed by the join key.
fn repartition_key_format(left: &Format, right: &Format) -> Format {
    let known = [left, right]
        .into_iter()
        .find(|format| format.kind != FormatKind::None);
    known.cloned().unwrap_or_else(|| Format::new(FormatKind::Kafka))
}

/// ROWKEY, with a number appended if the name is taken.
fn free_name(left: &Relation, right: &Relation) -> String {
    let columns = left.columns.iter().chain(&right.columns);
    let known: Vec<_> = columns.filter(|column| !column.source.is_empty()).collect();
    let mut name = "ROWKEY".to_owned();
    let mut number = 0;
    while known.iter().any(|column| column.name == name) {
        number += 1;
        name = format!("ROWKEY_{number}");
    }
    name
}
