//! The names that an expression can use, and the lineage of an expression without subqueries.

use sqlite3_parser::ast::{Expr, Literal, Operator, UnaryOperator};

use super::value::{Class, Collation, Lineage, Value};
use crate::db::Affinity;
use crate::db::quote::{ident, list};
use crate::script::cutover::index_types::ObjectId;

/// The names of a rowid.
pub(super) const ROWID: [&str; 3] = ["rowid", "oid", "_rowid_"];

/// Functions of their arguments alone that return text, and never fail.
pub(crate) const SAFE_TEXT: &str = "lower upper trim ltrim rtrim";
/// Functions that return one of their arguments.
const CHOOSING: &str = "coalesce ifnull iif nullif";
/// Further functions of their arguments alone.
const OTHER: &str = "abs hex instr json_extract length replace round substr substring typeof unicode \
                     date datetime strftime time unixepoch _dotfill_now";

/// A name without its quotes.
pub(super) fn unquoted(name: &str) -> String {
    let inner = name.get(1..name.len().saturating_sub(1)).unwrap_or_default();
    match name.chars().next() {
        Some('[') => inner.to_owned(),
        Some(quote @ ('"' | '`' | '\'')) => {
            inner.replace(&format!("{quote}{quote}"), &quote.to_string())
        }
        _ => name.to_owned(),
    }
}

/// One table of a `FROM` clause.
#[derive(Clone, Debug, Default)]
pub(super) struct Binding {
    /// Empty for the row of a trigger, whose names are `new.x` and `old.x`.
    pub alias: String,
    pub names: Vec<String>,
    /// One for each name; then one for the rowid, if it has one.
    pub values: Vec<Value>,
    /// The columns that `USING` has merged into earlier ones.
    pub merged: Vec<String>,
    pub object: Option<ObjectId>,
    pub relative: Relative,
    /// Further names of its last value, which `*` leaves out.
    pub hidden: &'static [&'static str],
}

/// How the rows of a table relate to the row that a statement writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Relative {
    #[default]
    Other,
    /// They are all rows that share some values with it.
    Group,
    Own,
}

impl Binding {
    pub fn position(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|other| other.eq_ignore_ascii_case(name))
    }

    fn find(&self, table: Option<&str>, name: &str) -> Option<usize> {
        match table {
            Some(table) if self.alias.is_empty() => self.position(&format!("{table}.{name}")),
            Some(table) if !table.eq_ignore_ascii_case(&self.alias) => None,
            _ => self.position(name).or_else(|| {
                let is_rowid =
                    ROWID.iter().chain(self.hidden).any(|one| one.eq_ignore_ascii_case(name));
                (is_rowid && self.values.len() > self.names.len()).then_some(self.names.len())
            }),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Scope<'s> {
    pub bindings: Vec<Binding>,
    /// The aliases of result columns.
    pub aliases: Vec<(String, Value)>,
    pub outer: Option<&'s Scope<'s>>,
}

/// What a name stands for.
pub(super) enum Found<'f> {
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

    fn find(&self, table: Option<&str>, name: &str) -> Option<Found<'_>> {
        let columns = self.bindings.iter().filter_map(|one| Some((one, one.find(table, name)?)));
        // A column wins over the rowid of another table.
        let column = columns.min_by_key(|(binding, at)| *at == binding.names.len());
        let alias = || {
            let is_named = |(alias, _): &&(String, Value)| alias.eq_ignore_ascii_case(name);
            self.aliases.iter().find(is_named).filter(|_| table.is_none())
        };
        column
            .map(|(binding, at)| Found::Column(binding, at))
            .or_else(|| alias().map(|(_, value)| Found::Alias(value)))
            .or_else(|| self.outer?.find(table, name))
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
                let inherits =
                    matches!(expr, Expr::Cast { .. } | Expr::Unary(UnaryOperator::Positive, _));
                let mut collations = operands.iter().map(|operand| &operand.collation);
                let collation =
                    collations.find(|one| inherits || matches!(one, Collation::Explicit(_)));
                let collation = collation.cloned().unwrap_or_default();
                // The text of a lineage has no COLLATE.
                let is_pure = !matches!(collation, Collation::Explicit(_));
                let lineage = composed(expr, &operands).map(|one| Lineage { is_pure, ..one });
                Value { lineage, collation, ..Value::default() }
            }
        }
    }
}

/// The expressions that `expr` is made of, outside of subqueries and windows.
pub(super) fn operands<'e, 'a>(expr: &'e Expr<'a>) -> Vec<&'e Expr<'a>> {
    match expr {
        Expr::Between { lhs, start, end, .. } => vec![*lhs, *start, *end],
        Expr::Binary(left, _, right) => vec![*left, *right],
        Expr::Case { base, when_then_pairs, else_expr } => {
            let pairs = when_then_pairs.iter().flat_map(|(when, then)| [when, then]);
            base.iter().copied().chain(pairs).chain(*else_expr).collect()
        }
        Expr::Cast { expr: one, .. }
        | Expr::Collate(one, _)
        | Expr::InSelect { lhs: one, .. }
        | Expr::InTable { lhs: one, .. }
        | Expr::IsNull(one)
        | Expr::NotNull(one)
        | Expr::Unary(_, one) => vec![*one],
        Expr::FunctionCall { args, .. } => args.iter().flat_map(|args| args.iter()).collect(),
        Expr::InList { lhs, rhs, .. } => {
            std::iter::once(*lhs).chain(rhs.iter().flat_map(|list| list.iter())).collect()
        }
        Expr::Like { lhs, rhs, escape, .. } => [*lhs, *rhs].into_iter().chain(*escape).collect(),
        Expr::Parenthesized(all) => all.iter().collect(),
        Expr::Raise(_, message) => message.iter().copied().collect(),
        _ => Vec::new(),
    }
}

/// The longest text of a lineage. Each statement of a file can double it; a value without a lineage only reaches more rows.
const TEXT_MAX: usize = 2048;

/// The text of an operation on operands with the texts `sql`.
struct Operation {
    sql: String,
    class: Class,
    /// Whether it heeds the affinity or the collation of its operands.
    compares: bool,
    is_safe: bool,
}

/// The lineage of `expr`, if its operands are constants or belong to one row.
fn composed(expr: &Expr<'_>, operands: &[Value]) -> Option<Lineage> {
    match expr {
        Expr::Literal(literal) => return constant(literal),
        Expr::Id(boolean) => {
            let is_true = boolean.0.eq_ignore_ascii_case("true");
            // Not a number: `x IS TRUE` is no comparison.
            return Some(Lineage::constant(is_true.to_string(), Class::Number));
        }
        _ => {}
    }
    let is_collation_known = operands.iter().all(|one| one.collation.name() == "BINARY")
        || !operands.iter().any(|one| matches!(one.collation, Collation::AtMost(_)));
    let operands: Vec<&Lineage> = operands
        .iter()
        .map(|operand| operand.lineage.as_ref().filter(|one| !one.may_be_missing))
        .collect::<Option<_>>()?;
    // A column that holds TRUE is compared as a number.
    if let Expr::Binary(_, Operator::Is | Operator::IsNot, right) = expr
        && ["true", "false"].contains(&operands[1].sql.as_str())
        && !matches!(right, Expr::Id(id) if id.0.eq_ignore_ascii_case(&operands[1].sql))
    {
        return None;
    }
    let node = operands.iter().find_map(|operand| operand.node);
    let operation = operation(expr, &operands)?;
    let is_sound = operands.iter().all(|operand| {
        operand.node.is_none_or(|other| Some(other) == node)
            && (operand.is_pure && is_collation_known || !operation.compares)
    });
    (is_sound && operation.sql.len() <= TEXT_MAX).then(|| Lineage {
        node,
        is_safe: operation.is_safe && operands.iter().all(|operand| operand.is_safe),
        is_not_null: false,
        ..Lineage::constant(operation.sql, operation.class)
    })
}

fn constant(literal: &Literal<'_>) -> Option<Lineage> {
    let (sql, class) = match literal {
        Literal::Null => ("NULL", Class::Null),
        Literal::String(text) if text.starts_with('\'') => (*text, Class::Text),
        Literal::Numeric(number) if number.parse::<i64>().is_ok() => (*number, Class::Number),
        Literal::Numeric(number) if !number.contains('_') => (*number, Class::Any),
        _ => return None,
    };
    Some(Lineage::constant(sql.to_owned(), class))
}

fn operation(expr: &Expr<'_>, operands: &[&Lineage]) -> Option<Operation> {
    let sql: Vec<&str> = operands.iter().map(|operand| operand.sql.as_str()).collect();
    let not = |not: &bool| if *not { "NOT " } else { "" };
    let (sql, class, compares) = match expr {
        Expr::Binary(_, operator, _) => return binary(*operator, sql[0], sql[1]),
        Expr::FunctionCall { name, filter_over: None, .. } => {
            return call(&unquoted(name.0).to_ascii_lowercase(), operands);
        }
        Expr::IsNull(_) => (format!("({} IS NULL)", sql[0]), Class::Number, false),
        Expr::NotNull(_) => (format!("({} IS NOT NULL)", sql[0]), Class::Number, false),
        Expr::Unary(UnaryOperator::Not, _) => (format!("(NOT {})", sql[0]), Class::Number, false),
        Expr::Unary(UnaryOperator::Negative, _) => (format!("(- {})", sql[0]), Class::Any, false),
        Expr::Between { not: is_not, .. } => {
            let sql = format!("({} {}BETWEEN {} AND {})", sql[0], not(is_not), sql[1], sql[2]);
            (sql, Class::Number, true)
        }
        Expr::InList { not: is_not, .. } => (
            format!("({} {}IN ({}))", sql[0], not(is_not), sql[1..].join(", ")),
            Class::Number,
            true,
        ),
        Expr::Cast { type_name: Some(name), .. } => {
            let affinity = Affinity::of(&unquoted(name.name), false);
            let name = Some(affinity.declaration()).filter(|name| !name.is_empty())?;
            let class =
                if affinity == Affinity::Numeric { Class::Any } else { Class::of(affinity) };
            (format!("CAST({} AS {name})", sql[0]), class, true)
        }
        _ => return None,
    };
    Some(Operation { sql, class, compares, is_safe: true })
}

fn binary(operator: Operator, left: &str, right: &str) -> Option<Operation> {
    let (sign, class, compares) = match operator {
        Operator::Equals => ("=", Class::Number, true),
        Operator::NotEquals => ("<>", Class::Number, true),
        Operator::Less => ("<", Class::Number, true),
        Operator::LessEquals => ("<=", Class::Number, true),
        Operator::Greater => (">", Class::Number, true),
        Operator::GreaterEquals => (">=", Class::Number, true),
        Operator::Is => ("IS", Class::Number, right != "NULL"),
        Operator::IsNot => ("IS NOT", Class::Number, right != "NULL"),
        Operator::And => ("AND", Class::Number, false),
        Operator::Or => ("OR", Class::Number, false),
        Operator::Add => ("+", Class::Any, false),
        Operator::Subtract => ("-", Class::Any, false),
        Operator::Multiply => ("*", Class::Any, false),
        Operator::Divide => ("/", Class::Any, false),
        Operator::Modulus => ("%", Class::Any, false),
        Operator::Concat => ("||", Class::Text, false),
        Operator::ArrowRightShift => ("->>", Class::Any, false),
        _ => return None,
    };
    let is_safe = operator != Operator::ArrowRightShift;
    Some(Operation { sql: format!("({left} {sign} {right})"), class, compares, is_safe })
}

fn call(name: &str, arguments: &[&Lineage]) -> Option<Operation> {
    let is_in = |names: &str| names.split_whitespace().any(|other| other == name);
    let chosen = arguments.iter().skip(usize::from(name == "iif"));
    let class = match () {
        () if is_in(SAFE_TEXT) => Class::Text,
        () if is_in(CHOOSING) => chosen.fold(Class::Null, |class, one| class.or(one.class)),
        () if is_in("hex replace typeof date datetime strftime time") => Class::Text,
        () if is_in(OTHER) => Class::Any,
        () => return None,
    };
    let sql = format!("{}({})", ident(name), list(arguments.iter().map(|one| one.sql.clone())));
    Some(Operation { sql, class, compares: name == "nullif", is_safe: !is_in(OTHER) })
}

/// The value that is `new` for the rows that meet `condition`, and `old` for the others.
pub(super) fn either(condition: Option<&Lineage>, new: &Value, old: &Value) -> Value {
    let chosen = || {
        let (condition, new, old) = (condition?, new.rooted()?, old.rooted()?);
        let sql = format!("CASE WHEN {} THEN {} ELSE {} END", condition.sql, new.sql, old.sql);
        (sql.len() <= TEXT_MAX).then(|| Lineage {
            node: condition.node.or(new.node).or(old.node),
            is_pure: false,
            is_safe: condition.is_safe && new.is_safe && old.is_safe,
            is_not_null: new.is_not_null && old.is_not_null,
            ..Lineage::constant(sql, new.class.or(old.class))
        })
    };
    let lineage = chosen().or_else(|| new.clone().or_missing().lineage.filter(|_| old.is_null()));
    let id_of = new.id_of.filter(|_| old.is_null() || old.id_of == new.id_of);
    Value { lineage, id_of, is_random: old.is_random, ..new.clone() }
}
