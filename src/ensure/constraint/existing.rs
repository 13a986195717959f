//! Recognises valid constraints that are as a file wants them, without a copy of the table.

use serde::Deserialize;

use super::{Check, Key, Rule, add, catalog, sql};
use crate::cursor::Cursor;
use crate::existing::{Candidate, ask_for_each};
use crate::expression::{self, Pair};
use crate::seen::Found;
use crate::table::Table;
use crate::tokens::placed;
use crate::wanted::Kind;
use crate::{Call, Fault, Session};

/// The constraint `w.name` of the table `w.id`, if it is valid. `definition` is NULL if it was just dropped.
const VALID_CONSTRAINT: &str = "SELECT k.oid::text AS oid, k.confrelid::text AS referenced,
    pg_get_constraintdef(k.oid) AS definition,
    (SELECT pg_get_constraintdef(p.oid) FROM pg_constraint p
      WHERE p.conrelid = k.confrelid AND p.contype = 'p') AS primary_key,
    EXISTS (SELECT FROM pg_inherits WHERE inhparent = w.id) AS has_heirs
  FROM pg_constraint k
  WHERE k.conrelid = w.id AND k.contypid = 0 AND k.conname = w.name AND k.convalidated";

#[derive(Deserialize)]
struct Row {
    oid: String,
    /// The OID of the table that a foreign key refers to, and that table's primary key.
    referenced: String,
    primary_key: Option<String>,
    definition: Option<String>,
    has_heirs: bool,
}

/// The candidates whose constraint certainly is the wanted one.
pub(crate) fn matching<'c, 'a>(
    session: &Session,
    candidates: &[&'c Candidate<'a>],
    call: &Call<'_>,
) -> Result<Vec<(&'c Candidate<'a>, Found)>, Fault> {
    let mut matching = Vec::new();
    for (one, row) in ask_for_each::<Row>(session, candidates, VALID_CONSTRAINT)? {
        let (Kind::Constraint(rule), Some(printed)) = (&one.wanted.kind, &row.definition) else {
            continue;
        };
        // The job decides whether `ONLY` is allowed on a table with others below it.
        let is_same = match (rule, &one.referenced) {
            _ if call.is_ended() => false,
            (Rule::Check(check), _) if !(check.is_only && row.has_heirs) => {
                let Some(pair) = conditions(check, printed) else { continue };
                expression::are_same(session, &one.table, &[pair])?
            }
            (Rule::Key(key), Some(table)) if !key.is_only || one.table.partitioned_by.is_none() => {
                row.is_key(key, table, printed)
            }
            _ => false,
        };
        if is_same {
            let name = &one.wanted.name;
            let statement = add(name, &one.table.quoted(), printed);
            let witness = Some(catalog::witness(&row.oid, name, true));
            matching.push((one, Found { whole: true, statement, witness, ..Found::default() }));
        }
    }
    Ok(matching)
}

impl Row {
    fn is_key(&self, key: &Key, referenced: &Table, printed: &str) -> bool {
        let mut columns = key.referenced_columns.clone();
        if columns.is_empty() {
            columns = self.primary_key.as_deref().map_or_default(sql::primary_key_columns);
        }
        let clause = key.clause(&referenced.quoted(), &columns);
        self.referenced == referenced.oid && sql::key_parts(printed) == sql::key_parts(&clause)
    }
}

/// The two conditions, if `printed` is a check with the options of the file.
fn conditions(check: &Check, printed: &str) -> Option<Pair> {
    let tokens = placed(printed);
    let mut rest = Cursor::new(printed, &tokens);
    let condition = rest.require("check").and_then(|()| rest.parenthesised()).ok()?;
    let pair = Pair { written: check.condition.clone(), printed: condition.rest().to_owned() };
    rest.rest().eq_ignore_ascii_case(&check.options).then_some(pair)
}
