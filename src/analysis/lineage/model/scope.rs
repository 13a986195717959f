//! The rows of a query, and the names by which its expressions refer to them.

use std::rc::Rc;

use sqlite3_parser::ast::{Expr, LikeOperator};

use super::super::syntax::{operands, unquoted};
use super::expression::{lineage_of, passes_collation_on};
use super::part::Part;
use super::scalars::Scalars;
use super::value::{Collation, Lineage, Value};
use crate::db::ROWID;
use crate::lineage::index_types::ObjectId;
use crate::text::name::SqlName;

/// The rows of a table or a query.
#[derive(Clone, Debug, Default)]
pub(crate) struct Relation {
    pub names: Vec<SqlName>,
    pub parts: Vec<Part>,
    /// `None` unless these are the rows of a stored table.
    pub object: Option<ObjectId>,
    pub has_rowid: bool,
}

impl Relation {
    pub fn new(names: Vec<SqlName>, parts: Vec<Part>) -> Self {
        Self { names, parts, ..Self::default() }
    }
}

/// The result columns of one arm of a query.
#[derive(Default)]
pub(crate) struct ResultColumns {
    pub names: Vec<SqlName>,
    pub values: Vec<Value>,
}

/// One table of a `FROM` clause.
#[derive(Clone, Debug, Default)]
pub(crate) struct Binding {
    /// Empty for the row of a trigger, whose names are `new.x` and `old.x`.
    pub alias: SqlName,
    pub names: Vec<SqlName>,
    /// One for each name; then one for the rowid, if it has one.
    pub values: Vec<Value>,
    /// The columns that `USING` has merged into earlier ones.
    pub merged: Vec<SqlName>,
    pub object: Option<ObjectId>,
    pub relative: Relative,
    /// Further names of its last value, which `*` leaves out.
    pub hidden: &'static [&'static str],
}

/// How the rows of a table relate to the row that a statement writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Relative {
    #[default]
    Other,
    /// They are all rows that share some values with it.
    Group,
    Own,
}

impl Binding {
    pub fn position(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|other| other == name)
    }

    fn find(&self, table: Option<&str>, name: &SqlName) -> Option<usize> {
        match table {
            Some(table) if self.alias.is_empty() => self.position(&format!("{table}.{name}")),
            Some(table) if table != self.alias => None,
            _ => self.position(name).or_else(|| {
                let is_rowid = ROWID.iter().chain(self.hidden).any(|one| one == name);
                (is_rowid && self.values.len() > self.names.len()).then_some(self.names.len())
            }),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Scope<'s> {
    pub bindings: Vec<Binding>,
    /// The aliases of result columns.
    pub aliases: Vec<(SqlName, Value)>,
    pub outer: Option<&'s Scope<'s>>,
    /// Whether `LIKE` is known to ignore case, as it does where a lineage is evaluated.
    pub has_usual_like: bool,
    pub scalars: Option<Rc<Scalars>>,
    /// Conditions over the root row, without which a row does not matter to the query.
    pub conditions: Vec<String>,
}

/// What a name stands for.
pub(crate) enum Found<'f> {
    Column(&'f Binding, usize),
    Alias(&'f Value),
}

impl Scope<'_> {
    /// `None` if `expr` is no name; `Some(None)` if it is an unknown one.
    #[expect(clippy::option_option, reason = "see above")]
    pub fn resolve(&self, expr: &Expr<'_>) -> Option<Option<Found<'_>>> {
        let (table, name) = match expr {
            Expr::Id(id) => (None, id.0),
            Expr::Name(name) => (None, name.0),
            Expr::Qualified(table, name) | Expr::DoublyQualified(_, table, name) => {
                (Some(unquoted(table.0)), name.0)
            }
            _ => return None,
        };
        let found = self.find(table.as_deref(), &unquoted(name));
        let is_boolean = ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(name));
        (found.is_some() || !is_boolean).then_some(found)
    }

    fn find(&self, table: Option<&str>, name: &SqlName) -> Option<Found<'_>> {
        let columns = self.bindings.iter().filter_map(|one| Some((one, one.find(table, name)?)));
        // A column wins over the rowid of another table.
        let column = columns.min_by_key(|(binding, at)| *at == binding.names.len());
        let alias = || {
            let is_named = |(alias, _): &&(SqlName, Value)| alias == name;
            self.aliases.iter().find(is_named).filter(|_| table.is_none())
        };
        column
            .map(|(binding, at)| Found::Column(binding, at))
            .or_else(|| alias().map(|(_, value)| Found::Alias(value)))
            .or_else(|| self.outer?.find(table, name))
    }

    /// The number of the column that `expr` names, if that belongs to binding number `table`.
    pub fn column_of(&self, table: usize, expr: &Expr<'_>) -> Option<usize> {
        let Found::Column(binding, at) = self.resolve(expr)?? else { return None };
        std::ptr::eq(binding, self.bindings.get(table)?).then_some(at)
    }

    /// Whether it is inside a query of the row that a statement writes.
    pub fn has_own_row(&self) -> bool {
        self.bindings.iter().any(|one| one.relative == Relative::Own)
            || self.outer.is_some_and(Scope::has_own_row)
    }

    /// Whether an aggregate of `arguments` is sure to combine the rows of this query. It combines those of an outer query
    /// if it reads only that one's columns.
    pub fn owns_aggregate(&self, arguments: Vec<&Expr<'_>>) -> bool {
        let (mut waiting, mut is_constant) = (arguments, true);
        while let Some(expr) = waiting.pop() {
            let found = self.resolve(expr);
            if let Some(Some(Found::Column(binding, _))) = found
                && self.bindings.iter().any(|own| std::ptr::eq(own, binding))
            {
                return true;
            }
            let is_query =
                matches!(expr, Expr::Exists(_) | Expr::Subquery(_) | Expr::InSelect { .. });
            is_constant &= found.is_none() && !is_query;
            waiting.extend(operands(expr));
        }
        is_constant || self.outer.is_none()
    }

    /// What is known of the value of `expr`.
    pub fn value(&self, expr: &Expr<'_>) -> Value {
        match (self.resolve(expr), expr) {
            (Some(Some(Found::Column(binding, at))), _) => binding.values[at].clone(),
            (Some(Some(Found::Alias(value))), _) => value.clone(),
            (Some(None), _) => Value::default(),
            (None, Expr::Parenthesized(inner)) if inner.len() == 1 => self.value(&inner[0]),
            (None, Expr::Collate(inner, name)) => {
                let (mut value, name) = (self.value(inner), unquoted(name).to_ascii_uppercase());
                value.lineage.iter_mut().for_each(|lineage| lineage.is_pure = false);
                Value { collation: Collation::Explicit(name), ..value }
            }
            (None, _) => {
                let operands: Vec<Value> =
                    operands(expr).into_iter().map(|one| self.value(one)).collect();
                let inherits = passes_collation_on(expr);
                let mut collations = operands.iter().map(|operand| &operand.collation);
                let collation =
                    collations.find(|one| inherits || matches!(one, Collation::Explicit(_)));
                let collation = collation.cloned().unwrap_or_default();
                // The text of a lineage has no COLLATE.
                let is_pure = !matches!(collation, Collation::Explicit(_));
                let lineage = lineage_of(expr, &operands, self.scalars.as_deref())
                    .filter(|_| self.is_same_in_lineage(expr))
                    .map(|one| Lineage { is_pure: is_pure && one.is_pure, ..one });
                Value { lineage, collation, ..Value::default() }
            }
        }
    }

    /// `value` for use as a key: it does not fail for a root row that the queries around it leave out.
    pub fn guard(&self, value: &Value) -> Value {
        let scopes = std::iter::successors(Some(self), |scope| scope.outer);
        let conditions: Vec<String> = scopes.flat_map(|scope| scope.conditions.clone()).collect();
        let guard = |lineage: Lineage| {
            if lineage.node == Some(0) { lineage.guarded(&conditions, "NULL") } else { lineage }
        };
        Value { lineage: value.lineage.clone().map(guard), ..value.clone() }
    }

    /// Whether the outermost operator or function of `expr` does the same where a lineage is evaluated.
    fn is_same_in_lineage(&self, expr: &Expr<'_>) -> bool {
        match expr {
            Expr::Like { op: LikeOperator::Like, .. } => self.has_usual_like,
            Expr::FunctionCall { name, .. } => {
                let name = unquoted(name.0).to_ascii_lowercase();
                let scalars = self.scalars.as_ref();
                let function = scalars.and_then(|all| all.find(&name, operands(expr).len()));
                (name != "like" || self.has_usual_like)
                    && function.is_some_and(|call| !call.reads_subtypes || !self.names_result(expr))
            }
            _ => true,
        }
    }

    /// Whether `expr` names a computed column. Its value may have a subtype in a lineage, and none where it was stored.
    fn names_result(&self, expr: &Expr<'_>) -> bool {
        if self.resolve(expr).is_none() {
            return operands(expr).into_iter().any(|operand| self.names_result(operand));
        }
        let is_computed = |lineage: &Lineage| lineage.node.is_some() || lineage.sql.contains('(');
        self.value(expr).lineage.is_some_and(|lineage| !lineage.is_column && is_computed(&lineage))
    }
}
