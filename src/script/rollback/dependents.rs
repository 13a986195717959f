//! Finds a later SQL file that builds on what a file has done. Its results would be wrong after that file's rollback.
//!
//! What each file has [written](Ledger::written_shapes) is in its undo log, with the work of cascades and triggers. What a
//! later one reads is told from the names in its statements, and in the views that they name.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::db::quote::ident;
use crate::db::{self, DbError};
use crate::job::sharing::{Claim, Hold};
use crate::migration::script::{Action, Ddl, ParsedSql, Statement};
use crate::runner::log::block::Shape;
use crate::runner::log::later::LaterFile;
use crate::runner::log::schema_undo::Inverse;
use crate::statement::ledger::Ledger;

/// The latest file that depends on the one whose undo log has these `shapes` and `inverses`.
pub(super) fn find(
    conn: &Connection,
    ledger: &Ledger,
    shapes: &[Shape],
    inverses: &[(i64, Inverse)],
) -> Result<Option<Claim>, DbError> {
    for LaterFile { id, ledger: later, statements } in ledger.later_files(conn)? {
        let repeats = later.settings.repeats;
        // A file that repeats writes rows as the application does.
        for statement in statements.iter().filter(|one| !repeats || one.action != Action::Rows) {
            let names = Names::of(conn, statement)?;
            let uses = inverses.iter().find_map(|(_, inverse)| names.uses_object(inverse));
            if let Some(uses) =
                uses.or_else(|| shapes.iter().find_map(|shape| names.uses_rows(shape)))
            {
                return Ok(Some(Claim { migration: id, hold: Hold::BuildsOn, object: uses }));
            }
        }
        if repeats || shapes.is_empty() || later.missing_table(conn)?.is_some() {
            continue;
        }
        let written = later.written_shapes(conn)?;
        if let Some(own) = shapes.iter().find(|own| written.iter().any(|it| overwrites(it, own))) {
            return Ok(Some(Claim { migration: id, hold: Hold::BuildsOn, object: rows_of(own) }));
        }
    }
    Ok(None)
}

/// Whether entries of the shape `later` may have changed what those of `earlier` have left or will restore.
fn overwrites(later: &Shape, earlier: &Shape) -> bool {
    let shares_column = || later.columns.iter().any(|name| earlier.has_column(name));
    later.table == earlier.table
        && later.verb != Verb::Insert
        && (earlier.verb != Verb::Update || shares_column())
}

fn rows_of(shape: &Shape) -> String {
    format!("the rows that it has written in table {}", ident(&shape.table))
}

/// The names in a statement, in lower case.
struct Names {
    all: BTreeSet<String>,
    /// Whether its result depends on rows.
    reads_rows: bool,
}

impl Names {
    fn of(conn: &Connection, statement: &Statement) -> Result<Self, DbError> {
        let (mut all, mut texts) = (BTreeSet::new(), vec![statement.text.clone()]);
        while let Some(text) = texts.pop() {
            let tokens = text.tokens();
            // Literals can be many, and the `*` of `count(*)` is no column.
            let is_name = |at: &usize| {
                !tokens.word(*at).starts_with(|first: char| first == '\'' || first.is_ascii_digit())
                    && (!tokens.is(*at, "*")
                        || *at > 0 && tokens.is_any(at - 1, "select distinct all , ."))
            };
            for name in tokens.all().filter(is_name).map(|at| tokens.name(at).to_ascii_lowercase())
            {
                if all.insert(name.clone())
                    && let Some([kind, name, _]) = db::relation(conn, &name)?
                    && kind == "view"
                {
                    texts.extend(db::definition(conn, "view", &name)?.map(ParsedSql::new));
                }
            }
        }
        let reads_rows = match &statement.action {
            Action::Rows => {
                ["select", "update", "delete", "replace"].iter().any(|word| all.contains(*word))
            }
            Action::Schema(Ddl::Create { kind, .. }) => kind == "index" && all.contains("unique"),
            Action::Schema(ddl) => ddl.removes_from().is_some(),
            _ => false,
        };
        // These take whole rows.
        if all.contains("delete")
            || all.contains("table") && !all.contains("column") && !all.contains("select")
        {
            all.insert("*".to_owned());
        }
        Ok(Self { all, reads_rows })
    }

    fn has(&self, name: &str) -> bool {
        self.all.contains(&name.to_ascii_lowercase())
    }

    fn uses_object(&self, inverse: &Inverse) -> Option<String> {
        let column = |table: &str, column: &str| {
            (self.has(table) && self.has(column))
                .then(|| format!("column {}.{}", ident(table), ident(column)))
        };
        match (inverse, inverse.rename()) {
            (Inverse::Drop { kind, name }, _) => {
                self.has(name).then(|| format!("{kind} {}", ident(name)))
            }
            (Inverse::DropColumn { table, column: name }, _) => column(table, name),
            (_, Some(rename)) => match &rename.table {
                Some(table) => column(table, &rename.from),
                None => self.has(&rename.from).then(|| format!("table {}", ident(&rename.from))),
            },
            _ => None,
        }
    }

    fn uses_rows(&self, shape: &Shape) -> Option<String> {
        let has_cell = || shape.columns.iter().any(|column| self.has(column) || self.has("*"));
        (self.reads_rows && self.has(&shape.table) && (shape.verb != Verb::Update || has_cell()))
            .then(|| rows_of(shape))
    }
}
