//! The lineage of an expression without subqueries. Every operator has one, and so has every function that `SQLite` calls
//! deterministic. The lists of names below only make a search cheaper.

use sqlite3_parser::ast::{Expr, LikeOperator, Literal, Operator, UnaryOperator};

use super::super::syntax::{sql_of, unquoted};
use super::scalars::Scalars;
use super::value::{Class, Collation, Lineage, TEXT_MAX, Value};
use crate::analyse::fallible::function_may_fail;
use crate::db::quote::{ident, list};
use crate::db::{Affinity, COLLATIONS};

/// Functions that an index on the application's table may have: those that return text, and those that return an argument.
pub(super) const SAFE_TEXT: &str = "lower upper trim ltrim rtrim";
const SAFE_CHOOSING: &str = "coalesce ifnull iif nullif";

/// Further functions whose results a column of text stores as they are. `SQLite` declares no types of results.
const TEXT: &str =
    "concat concat_ws date datetime format hex printf replace strftime substr substring time";

/// An operator or a function applied to the lineages of its operands.
struct Composed {
    sql: String,
    class: Class,
    /// Whether it heeds the affinity or the collation of its operands.
    compares: bool,
    is_safe: bool,
    may_fail: bool,
}

impl Composed {
    /// An operator that never fails, and means the same in every version of `SQLite`.
    fn safe(sql: String, class: Class, compares: bool) -> Self {
        Self { sql, class, compares, is_safe: true, may_fail: false }
    }
}

/// The lineage of `expr`, if its operands are constants or belong to one row. Without `scalars`, no call has one.
pub(super) fn lineage_of(
    expr: &Expr<'_>,
    operands: &[Value],
    scalars: Option<&Scalars>,
) -> Option<Lineage> {
    match expr {
        Expr::Literal(literal) => return literal_lineage(literal),
        Expr::Id(boolean) => {
            let is_true = boolean.0.eq_ignore_ascii_case("true");
            // Not a number: `x IS TRUE` is no comparison.
            return Some(Lineage::constant(is_true.to_string(), Class::Number));
        }
        _ => {}
    }
    // The log of the application's writes has only SQLite's own collations.
    let is_known = |operand: &Value| {
        !matches!(operand.collation, Collation::AtMost(_))
            && COLLATIONS.contains(&operand.collation.name())
    };
    let is_collation_known = operands.iter().all(|operand| operand.collation.name() == "BINARY")
        || operands.iter().all(is_known);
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
    let operation = compose(expr, &operands, scalars)?;
    let compares_alike = is_collation_known && operands.iter().all(|operand| operand.is_pure);
    let is_sound = operands.iter().all(|operand| operand.node.is_none_or(|own| Some(own) == node))
        && (compares_alike || !operation.compares);
    let is_cast = matches!(expr, Expr::Cast { .. });
    (is_sound && operation.sql.len() <= TEXT_MAX).then(|| Lineage {
        node,
        is_pure: compares_alike || !passes_collation_on(expr),
        has_numeric_affinity: Some(is_cast && operation.class.is_number()),
        is_safe: operation.is_safe && operands.iter().all(|operand| operand.is_safe),
        may_fail: operation.may_fail || operands.iter().any(|operand| operand.may_fail),
        is_not_null: false,
        ..Lineage::constant(operation.sql, operation.class)
    })
}

/// Whether `expr` has the collation of the column that is its operand.
pub(super) fn passes_collation_on(expr: &Expr<'_>) -> bool {
    matches!(expr, Expr::Cast { .. } | Expr::Unary(UnaryOperator::Positive, _))
}

fn literal_lineage(literal: &Literal<'_>) -> Option<Lineage> {
    let (sql, class) = match literal {
        Literal::Null => ("NULL".to_owned(), Class::Null),
        Literal::String(text) if text.starts_with('\'') => ((*text).to_owned(), Class::Text),
        Literal::Blob(digits) => (format!("x'{digits}'"), Class::Any),
        Literal::Numeric(number) => {
            let number = number.replace('_', "");
            let class =
                if number.parse::<i64>().is_ok() { Class::Number } else { Class::AnyNumber };
            (number, class)
        }
        _ => return None,
    };
    Some(Lineage::constant(sql, class))
}

fn compose(expr: &Expr<'_>, operands: &[&Lineage], scalars: Option<&Scalars>) -> Option<Composed> {
    let sql: Vec<&str> = operands.iter().map(|operand| operand.sql.as_str()).collect();
    let not = |not: &bool| if *not { "NOT " } else { "" };
    let (sql, class, compares) = match expr {
        Expr::Binary(_, operator, _) => return Some(compose_binary(*operator, sql[0], sql[1])),
        Expr::FunctionCall { name, filter_over: None, .. } => {
            return compose_call(&unquoted(name.0).to_ascii_lowercase(), operands, scalars?);
        }
        Expr::Case { base, .. } => return Some(compose_case(base.is_some(), operands)),
        // Its result differs between builds of SQLite, so no index may have it.
        Expr::Like { not: is_not, op, .. } => {
            let sign = match op {
                LikeOperator::Like => "LIKE",
                LikeOperator::Glob => "GLOB",
                LikeOperator::Regexp => scalars?.find("regexp", 2).map(|_| "REGEXP")?,
                LikeOperator::Match => return None,
            };
            let sql = format!("({} {}{sign} {})", sql[0], not(is_not), sql[1..].join(" ESCAPE "));
            let may_fail = operands.len() > 2 || *op == LikeOperator::Regexp;
            return Some(Composed {
                is_safe: false,
                may_fail,
                ..Composed::safe(sql, Class::Number, false)
            });
        }
        Expr::IsNull(_) => (format!("({} IS NULL)", sql[0]), Class::Number, false),
        Expr::NotNull(_) => (format!("({} IS NOT NULL)", sql[0]), Class::Number, false),
        Expr::Unary(operator, _) => {
            let class = match operator {
                UnaryOperator::Not | UnaryOperator::BitwiseNot => Class::Number,
                UnaryOperator::Negative => Class::AnyNumber,
                UnaryOperator::Positive => operands[0].class,
            };
            (format!("({} {})", sql_of(operator), sql[0]), class, false)
        }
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
            let name = Some(affinity.declaration()).filter(|name| !name.is_empty());
            let class =
                if affinity == Affinity::Numeric { Class::AnyNumber } else { Class::of(affinity) };
            (format!("CAST({} AS {})", sql[0], name.unwrap_or("BLOB")), class, false)
        }
        _ => return None,
    };
    Some(Composed::safe(sql, class, compares))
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
    Composed::safe(words.join(" "), class, has_base)
}

fn compose_binary(operator: Operator, left: &str, right: &str) -> Composed {
    use Operator as Op;
    let (class, compares) = match operator {
        Op::Equals
        | Op::NotEquals
        | Op::Less
        | Op::LessEquals
        | Op::Greater
        | Op::GreaterEquals => (Class::Number, true),
        Op::Is | Op::IsNot => (Class::Number, right != "NULL"),
        Op::And | Op::Or | Op::BitwiseAnd | Op::BitwiseOr | Op::LeftShift | Op::RightShift => {
            (Class::Number, false)
        }
        Op::Add | Op::Subtract | Op::Multiply | Op::Divide | Op::Modulus => {
            (Class::AnyNumber, false)
        }
        Op::Concat => (Class::Text, false),
        Op::ArrowRight | Op::ArrowRightShift => (Class::Any, false),
    };
    let sql = format!("({left} {} {right})", sql_of(&operator));
    let reads_json = matches!(operator, Op::ArrowRight | Op::ArrowRightShift);
    Composed { sql, class, compares, is_safe: !reads_json, may_fail: reads_json }
}

fn compose_call(name: &str, arguments: &[&Lineage], scalars: &Scalars) -> Option<Composed> {
    let function = scalars.find(name, arguments.len())?;
    let is_in = |names: &str| !function.is_replaced && names.split(' ').any(|other| other == name);
    let chosen = arguments.iter().skip(usize::from(name == "iif"));
    let class = match () {
        () if is_in(SAFE_TEXT) || is_in(TEXT) => Class::Text,
        () if is_in(SAFE_CHOOSING) => chosen.fold(Class::Null, |class, one| class.or(one.class)),
        () => Class::Any,
    };
    Some(Composed {
        sql: format!("{}({})", ident(name), list(arguments.iter().map(|one| one.sql.clone()))),
        class,
        compares: function.compares,
        is_safe: is_in(SAFE_TEXT) || is_in(SAFE_CHOOSING),
        may_fail: function.is_replaced || function_may_fail(name),
    })
}

/// The value that is `new` for the rows that meet `condition`, and `old` for the others.
pub(crate) fn conditional_value(condition: Option<&Lineage>, new: &Value, old: &Value) -> Value {
    let chosen = || {
        let (condition, new, old) = (condition?, new.rooted()?, old.rooted()?);
        let sql = format!("CASE WHEN {} THEN {} ELSE {} END", condition.sql, new.sql, old.sql);
        (sql.len() <= TEXT_MAX).then(|| Lineage {
            node: condition.node.or(new.node).or(old.node),
            is_pure: false,
            has_numeric_affinity: new.has_numeric_affinity,
            is_safe: condition.is_safe && new.is_safe && old.is_safe,
            is_not_null: new.is_not_null && old.is_not_null,
            ..Lineage::constant(sql, new.class.or(old.class))
        })
    };
    let lineage = chosen().or_else(|| new.clone().or_missing().lineage.filter(|_| old.is_null()));
    let id_of = new.id_of.filter(|_| old.is_null() || old.id_of == new.id_of);
    Value { lineage, id_of, is_random: old.is_random, ..new.clone() }
}
