//! The lineage of an expression without subqueries. Only the operators and functions that are listed here have one.

use sqlite3_parser::ast::{Expr, LikeOperator, Literal, Operator, UnaryOperator};

use super::super::syntax::unquoted;
use super::value::{Class, Collation, Lineage, Value};
use crate::db::Affinity;
use crate::db::quote::{ident, list};

/// Functions of their arguments alone that return text, and never fail.
pub(crate) const SAFE_TEXT: &str = "lower upper trim ltrim rtrim";

/// Functions that return one of their arguments.
const CHOOSING: &str = "coalesce ifnull iif nullif";

/// Further functions of their arguments alone: those that return text, and the others.
const OTHER_TEXT: &str = "char concat concat_ws date datetime format hex json_type printf quote replace strftime \
                          substr substring time typeof";
const OTHER: &str = "abs instr json_extract json_valid julianday length octet_length round sign unicode unixepoch \
                     _dotfill_now";

/// How the text of a lineage shows a call or an operator that fails for some values.
const FAILING: [&str; 5] = ["\"abs\"(", "\"json_extract\"(", "\"json_type\"(", " ->> ", " ESCAPE "];

/// The longest text of a lineage. Each statement of a file can double it; a value without a lineage only reaches more rows.
const TEXT_MAX: usize = 2048;

/// An operator or a function applied to the lineages of its operands.
struct Composed {
    sql: String,
    class: Class,
    /// Whether it heeds the affinity or the collation of its operands.
    compares: bool,
    is_safe: bool,
}

impl Lineage {
    /// Whether it fails for some rows, as for malformed JSON.
    pub fn may_fail(&self) -> bool {
        FAILING.iter().any(|call| self.sql.contains(call))
    }
}

/// The lineage of `expr`, if its operands are constants or belong to one row.
pub(super) fn lineage_of(expr: &Expr<'_>, operands: &[Value]) -> Option<Lineage> {
    match expr {
        Expr::Literal(literal) => return literal_lineage(literal),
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
    let operation = compose(expr, &operands)?;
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

fn literal_lineage(literal: &Literal<'_>) -> Option<Lineage> {
    let (sql, class) = match literal {
        Literal::Null => ("NULL", Class::Null),
        Literal::String(text) if text.starts_with('\'') => (*text, Class::Text),
        Literal::Numeric(number) if number.parse::<i64>().is_ok() => (*number, Class::Number),
        Literal::Numeric(number) if !number.contains('_') => (*number, Class::Any),
        _ => return None,
    };
    Some(Lineage::constant(sql.to_owned(), class))
}

fn compose(expr: &Expr<'_>, operands: &[&Lineage]) -> Option<Composed> {
    let sql: Vec<&str> = operands.iter().map(|operand| operand.sql.as_str()).collect();
    let not = |not: &bool| if *not { "NOT " } else { "" };
    let (sql, class, compares) = match expr {
        Expr::Binary(_, operator, _) => return compose_binary(*operator, sql[0], sql[1]),
        Expr::FunctionCall { name, filter_over: None, .. } => {
            return compose_call(&unquoted(name.0).to_ascii_lowercase(), operands);
        }
        Expr::Case { base, .. } => return Some(compose_case(base.is_some(), operands)),
        // Its result differs between builds of SQLite, so no index may have it.
        Expr::Like { not: is_not, op, .. } => {
            let sign = match op {
                LikeOperator::Like => "LIKE",
                LikeOperator::Glob => "GLOB",
                LikeOperator::Match | LikeOperator::Regexp => return None,
            };
            let sql = format!("({} {}{sign} {})", sql[0], not(is_not), sql[1..].join(" ESCAPE "));
            return Some(Composed { sql, class: Class::Number, compares: false, is_safe: false });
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
    Some(Composed { sql, class, compares, is_safe: true })
}

fn compose_case(has_base: bool, operands: &[&Lineage]) -> Composed {
    let (base, branches) = operands.split_at(usize::from(has_base));
    let mut words = vec!["CASE"];
    words.extend(base.iter().map(|one| one.sql.as_str()));
    let mut class = Class::Null;
    for branch in branches.chunks(2) {
        let result = branch[branch.len() - 1];
        match branch {
            [condition, _] => words.extend(["WHEN", &condition.sql, "THEN", &result.sql]),
            _ => words.extend(["ELSE", &result.sql]),
        }
        class = class.or(result.class);
    }
    words.push("END");
    Composed { sql: words.join(" "), class, compares: has_base, is_safe: true }
}

fn compose_binary(operator: Operator, left: &str, right: &str) -> Option<Composed> {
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
    Some(Composed { sql: format!("({left} {sign} {right})"), class, compares, is_safe })
}

fn compose_call(name: &str, arguments: &[&Lineage]) -> Option<Composed> {
    let is_in = |names: &str| names.split_whitespace().any(|other| other == name);
    let chosen = arguments.iter().skip(usize::from(name == "iif"));
    let class = match () {
        () if is_in(SAFE_TEXT) || is_in(OTHER_TEXT) => Class::Text,
        () if is_in(CHOOSING) => chosen.fold(Class::Null, |class, one| class.or(one.class)),
        () if is_in(OTHER) => Class::Any,
        () => return None,
    };
    let sql = format!("{}({})", ident(name), list(arguments.iter().map(|one| one.sql.clone())));
    let is_safe = is_in(SAFE_TEXT) || is_in(CHOOSING);
    Some(Composed { sql, class, compares: name == "nullif", is_safe })
}

/// The value that is `new` for the rows that meet `condition`, and `old` for the others.
pub(crate) fn conditional_value(condition: Option<&Lineage>, new: &Value, old: &Value) -> Value {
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
