//! DELETE FROM: finds the key that the statement names, and decides whether its table can forget that key.

use crate::catalog::{Catalog, DataSource};
use crate::engine::Topology;
use crate::expression::EvalContext;
use crate::guards;
use crate::insert::{evaluate, values_context};
use crate::language::{Comparison, Expression, SourceKind, quoted};
use crate::metastore::{Metastore, PersistentQuery};
use crate::plan::PlanNode;
use crate::types::Type;
use crate::value::{Row, Value};

/// Returns the table of a DELETE, and the values of its key columns.
///
/// # Errors
/// If statements may not write to the table, or the condition does not name exactly one key.
pub(crate) fn target<'a>(
    catalog: &'a Catalog,
    name: &str,
    filter: Option<&Expression>,
    now_ms: i64,
) -> Result<(&'a DataSource, Row), String> {
    let table = catalog.get(name).ok_or_else(|| {
        format!(
            "Cannot delete from an unknown table: `{name}`{}",
            catalog.hint(name)
        )
    })?;
    if table.kind == SourceKind::Stream {
        return Err(format!(
            "Cannot delete from {name}: it is a stream, and only a table's rows can be deleted"
        ));
    }
    if table.read_only {
        return Err(format!(
            "Cannot delete from read-only table: {name}. Let the producer of its topic write a tombstone"
        ));
    }
    guards::check_writable(&table.topic, "delete from")?;
    let mut condition = KeyCondition {
        catalog,
        context: values_context(now_ms)?,
        table,
        equalities: Vec::new(),
    };
    let key = condition
        .key(filter)
        .map_err(|error| format!("Cannot delete from {name}: {error}"))?;
    Ok((table, key))
}

/// Returns the query that has a table's rows in its state, if there is one.
///
/// # Errors
/// If the query that writes the table's topic could bring deleted values back, or would compute wrong ones.
pub(crate) fn stateful_writer<'a>(
    metastore: &'a Metastore,
    table: &DataSource,
) -> Result<Option<&'a PersistentQuery>, String> {
    let refuse = |why: String| Err(format!("Cannot delete from {}: {why}", table.name));
    let mut writers = metastore
        .queries
        .values()
        .filter(|query| query.sink.topic == table.topic && query.plan.kind == SourceKind::Table);
    if writers.clone().any(|query| query.into != table.name) {
        return refuse("the query of another table writes its topic. Delete from that table".to_owned());
    }
    let Some(query) = writers.next() else {
        return Ok(None);
    };
    let id = &query.id;
    let has_state = match query.plan.root.result_node() {
        PlanNode::Aggregate(_, aggregation) if aggregation.from_table => {
            return refuse(format!(
                "{id} aggregates the rows of a table. Delete those rows from that table"
            ));
        }
        PlanNode::Aggregate(..) | PlanNode::Final(..) | PlanNode::MaterializeMatching(..) => true,
        PlanNode::Read(_) | PlanNode::Repartition(..) => false,
        _ => {
            return refuse(format!(
                "{id} joins the rows of other tables. Delete those rows from their tables"
            ));
        }
    };
    if Topology::new(&query.plan.root).traits(None).joins_streams {
        return refuse(format!(
            "{id} keeps the rows of a join between streams, which later rows could match. Terminate it first, or let a separate query do the join"
        ));
    }
    if query.paused {
        return refuse(format!("{id} is paused. Run RESUME {id}; first"));
    }
    Ok(has_state.then_some(query))
}

/// The WHERE clause of a DELETE.
struct KeyCondition<'a> {
    catalog: &'a Catalog,
    context: EvalContext,
    table: &'a DataSource,
    /// The comparisons that no part of the key has used yet: a column with the names of fields, and its value.
    equalities: Vec<(Vec<&'a str>, &'a Expression)>,
}

impl<'a> KeyCondition<'a> {
    fn key(&mut self, filter: Option<&'a Expression>) -> Result<Row, String> {
        let mut parts = Vec::from_iter(filter);
        while let Some(part) = parts.pop() {
            match part {
                Expression::And(left, right) => parts.extend([&**left, &**right]),
                Expression::Compare(Comparison::Equal, left, right)
                    if let Some(path) = self.path_of(left) =>
                {
                    self.equalities.push((path, right));
                }
                Expression::Compare(Comparison::Equal, left, right)
                    if let Some(path) = self.path_of(right) =>
                {
                    self.equalities.push((path, left));
                }
                _ => return Err(self.expected()),
            }
        }
        let mut key = Row::new();
        for column in &self.table.key {
            key.push(self.take_value(&[&column.name], &column.ty)?);
        }
        if !self.equalities.is_empty() {
            return Err(self.expected());
        }
        Ok(key)
    }

    fn path_of(&self, expression: &'a Expression) -> Option<Vec<&'a str>> {
        match expression {
            Expression::Column(column) if column.source.iter().all(|source| *source == self.table.name) => {
                Some(vec![&column.name])
            }
            Expression::Field(base, field) => Some([self.path_of(base)?, vec![field]].concat()),
            _ => None,
        }
    }

    /// The value of a key column or of a field in it. A STRUCT may be compared as a whole, or field by field.
    fn take_value(&mut self, path: &[&str], ty: &Type) -> Result<Value, String> {
        if let Some(at) = self.equalities.iter().position(|(known, _)| known == path) {
            let (_, expression) = self.equalities.swap_remove(at);
            let value = evaluate(expression, ty, self.catalog, &self.context)?;
            if value.is_null() {
                return Err(format!("the value for {} is NULL", path.join("->")));
            }
            return Ok(value);
        }
        match ty {
            Type::Struct(fields) if !fields.is_empty() => {
                let values = fields
                    .iter()
                    .map(|field| self.take_value(&[path, &[&field.name]].concat(), &field.ty));
                Ok(Value::Struct(values.collect::<Result<_, _>>()?))
            }
            _ => Err(self.expected()),
        }
    }

    fn expected(&self) -> String {
        let columns = self.table.key.iter();
        let columns = Vec::from_iter(columns.map(|column| format!("{} = ...", quoted(&column.name))));
        format!(
            "name one whole key and nothing else, as in WHERE {}",
            columns.join(" AND ")
        )
    }
}
