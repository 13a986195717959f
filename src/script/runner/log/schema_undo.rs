//! How a change of the schema is rolled back. What the application has written since stays, with the table or column that
//! holds it.

use rusqlite::Connection;

use crate::db::expr::plain;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::migration::script::{Ddl, ParsedSql, Rename};
pub(crate) use crate::statement::ledger::forms::Inverse;
use crate::statement::ledger::{Ledger, anchors};
use crate::text::tokens::Tokens;

/// What became of an [`Inverse`].
#[derive(Debug)]
pub(crate) enum Applied {
    Done,
    /// The change stays, because the application has written there or nothing can undo it.
    Stays(String),
    /// An obstacle that the user can remove.
    Failed(String),
}

impl Applied {
    /// What becomes of an added column that the application has written.
    pub fn written_column(table: &str, column: &str) -> Self {
        let [table, column] = [table, column].map(ident);
        Self::Stays(format!(
            "column {table}.{column} stays: the application has written it; \
             `ALTER TABLE {table} DROP COLUMN {column}` removes it"
        ))
    }
}

impl Inverse {
    /// What will undo `ddl`, which is about to run. `None` if it changes nothing, or drops data.
    pub fn of(conn: &Connection, ddl: &Ddl) -> Result<Option<Self>, DbError> {
        let definitions = |kind: &str, name: &str| {
            // A view takes its triggers with it.
            match kind {
                "view" => Objects::of(conn).on_table(name).definitions(),
                _ => Objects::of(conn).kinds(&[kind]).named(name).definitions(),
            }
        };
        Ok(match ddl.clone() {
            Ddl::Create { kind, name } => {
                definitions(&kind, &name)?.is_empty().then_some(Self::Drop { kind, name })
            }
            Ddl::Drop { kind, name } if kind != "table" => {
                let statistics =
                    if kind == "index" { statistics(conn, &name)? } else { Vec::new() };
                Some(Self::Execute([definitions(&kind, &name)?, statistics].concat()))
            }
            Ddl::Drop { .. } | Ddl::DropColumn { .. } => None,
            Ddl::AddColumn { table, column } => {
                Some(Self::DropColumn { table, column: column.into() })
            }
            Ddl::RenameTable { from, to } => Some(Self::Execute(vec![format!(
                "ALTER TABLE {} RENAME TO {}",
                ident(&to),
                ident(&from)
            )])),
            Ddl::RenameColumn { table, from, to } => Some(Self::Execute(vec![format!(
                "ALTER TABLE {} RENAME COLUMN {} TO {}",
                ident(&table),
                ident(&to),
                // Replicas know a column by its exact spelling, which the statement need not use.
                ident(&db::spelled_column(conn, &table, &from)?.unwrap_or(from.into()))
            )])),
            Ddl::Alter { table } => Some(Self::Impossible(format!(
                "the changed constraints of table {} stay",
                ident(&table)
            ))),
        })
    }

    /// What will remove the constraint that `sql` adds, if it can be named. The old rows may not meet it.
    pub fn of_constraint(
        conn: &Connection,
        ddl: &Ddl,
        sql: &ParsedSql,
    ) -> Result<Option<Self>, DbError> {
        let Ddl::Alter { table } = ddl else { return Ok(None) };
        let tokens = sql.tokens();
        let at = tokens.qualified_name(2).1;
        let (named, altered) = (tokens.skip(at, "add constraint"), tokens.skip(at, "alter"));
        let removal = if named > at {
            format!("DROP CONSTRAINT {}", ident(&tokens.name(named)))
        } else {
            let column = tokens.skip(altered, "column");
            let is_nullable = "SELECT 1 FROM pragma_table_info(?1) WHERE name = ?2 COLLATE NOCASE AND NOT \"notnull\"";
            let name = tokens.name(column);
            if !tokens.is(column + 1, "set")
                || !conn.has("read the schema", is_nullable, (table, &name))?
            {
                return Ok(None);
            }
            format!("ALTER COLUMN {} DROP NOT NULL", ident(&name))
        };
        Ok(Some(Self::Execute(vec![format!("ALTER TABLE {} {removal}", ident(table))])))
    }

    fn drops_constraint(&self) -> bool {
        let drops = |tokens: Tokens<'_>| tokens.is(0, "alter") && tokens.is_any(3, "drop alter");
        matches!(self, Self::Execute(all) if all.len() == 1 && Tokens::new(&all[0]).is_ok_and(drops))
    }

    /// Creates `table` again, empty, with its indexes and triggers: earlier records of the undo log expect them.
    pub fn creating(conn: &Connection, table: &str) -> Result<Self, DbError> {
        Objects::of(conn).on_table(table).not_prefixed("_dotfill").definitions().map(Self::Execute)
    }

    /// The inverses in the undo log of a file with their ids, the latest first.
    pub fn all(conn: &Connection, ledger: &Ledger) -> Result<Vec<(i64, Self)>, DbError> {
        let sql = format!(
            "SELECT id, data FROM {} WHERE kind = 'schema' ORDER BY id DESC",
            ledger.table("undo")
        );
        let records = conn.all("read the undo log", &sql, [], |row| {
            let inverse = serde_json::from_slice(row.get_ref(1)?.as_bytes().unwrap_or_default());
            Ok(Some(row.get(0)?).zip(inverse.ok()))
        })?;
        Ok(records.into_iter().flatten().collect())
    }

    /// What the undo log of a file cannot undo.
    pub fn impossible(conn: &Connection, ledger: &Ledger) -> Result<Vec<String>, DbError> {
        let what =
            |(_, record)| if let Self::Impossible(what) = record { Some(what) } else { None };
        let mut all: Vec<String> =
            Self::all(conn, ledger)?.into_iter().rev().filter_map(what).collect();
        all.dedup();
        Ok(all)
    }

    /// The index that it drops.
    pub fn dropped_index(&self) -> Option<&str> {
        match self {
            Self::Drop { kind, name } if kind == "index" => Some(name),
            _ => None,
        }
    }

    /// What it renames.
    pub fn rename(&self) -> Option<Rename> {
        let Self::Execute(statements) = self else { return None };
        let [sql] = &statements[..] else { return None };
        let tokens = Tokens::new(sql)
            .ok()
            .filter(|tokens| tokens.is(0, "alter") && tokens.is(3, "rename"))?;
        Some(if tokens.is(4, "to") {
            Rename { table: None, from: tokens.name(2), to: tokens.name(5) }
        } else {
            Rename { table: Some(tokens.name(2)), from: tokens.name(5), to: tokens.name(7) }
        })
    }

    /// The renaming that the file has done, if this undoes one.
    pub fn undone_rename(&self) -> Option<Rename> {
        self.rename().map(|Rename { table, from, to }| Rename { table, from: to, to: from })
    }

    /// The same, about a table or a column that has been renamed.
    pub fn renamed(mut self, rename: &Rename) -> Self {
        match &mut self {
            Self::Drop { name, .. } => rename.apply_to_table(name),
            Self::DropColumn { table, column } => {
                rename.apply_to_column(table, column);
                rename.apply_to_table(table);
            }
            _ => {}
        }
        self
    }

    /// Undoes the statement, inside the caller's transaction, which must be rolled back if that has failed.
    pub fn apply(&self, conn: &Connection) -> Result<Applied, DbError> {
        let (what, statements) = match self {
            Self::Impossible(what) => return Ok(Applied::Stays(what.clone())),
            Self::Execute(statements) => {
                (format!("`{}` failed", statements.join("; ")), statements.clone())
            }
            Self::Drop { kind, name } => {
                let (what, quoted) = (format!("{kind} {} stays", ident(name)), ident(name));
                let is_table = kind == "table"
                    && db::relation(conn, name)?.is_some_and(|[kind, ..]| kind == "table");
                if is_table && conn.has("look for rows", &format!("SELECT 1 FROM {quoted}"), [])? {
                    return Ok(Applied::Stays(format!(
                        "{what}: it has rows that this file has not written, or that have changed since"
                    )));
                }
                let kind = ["index", "view", "trigger"]
                    .into_iter()
                    .find(|known| known == kind)
                    .unwrap_or("table");
                (what, vec![format!("DROP {kind} IF EXISTS {quoted}")])
            }
            Self::DropColumn { table, column } => {
                let what = format!("column {}.{} stays", ident(table), ident(column));
                let drop = format!("ALTER TABLE {} DROP COLUMN {}", ident(table), ident(column));
                match is_written(conn, table, column, 0)? {
                    None => return Ok(Applied::Done),
                    Some(true) => return Ok(Applied::written_column(table, column)),
                    Some(false) => anchors::release_column(conn, table, column)?,
                }
                (what, vec![drop])
            }
        };
        let mut done = statements.iter().try_for_each(|sql| execute(conn, sql));
        if let Some(Rename { table: None, from, .. }) = self.rename()
            && done.as_ref().is_err_and(|error| plain(error).starts_with("error in "))
            && rename_as_legacy(conn, &statements[0], &from)?
        {
            done = Ok(());
        }
        match done {
            Ok(()) => Ok(Applied::Done),
            Err(error) if self.drops_constraint() && plain(&error).starts_with("no such") => {
                Ok(Applied::Done)
            }
            Err(error) if db::is_statement_error(&error) => {
                Ok(Applied::Failed(format!("{what}: {}", plain(&error))))
            }
            Err(source) => {
                Err(DbError::Sql { doing: "roll back a change of the schema".to_owned(), source })
            }
        }
    }
}

/// The statements that restore what `ANALYZE` has stored about an index. Without that, `SQLite` takes it for selective.
fn statistics(conn: &Connection, index: &str) -> Result<Vec<String>, DbError> {
    let mut statements = Vec::new();
    for table in ["sqlite_stat1", "sqlite_stat4"] {
        if db::has_table(conn, table)? {
            let sql = format!("SELECT * FROM main.{table} WHERE idx = ?1 COLLATE NOCASE");
            let rows = conn.all("read the statistics", &sql, [index], db::cells)?;
            let values = list(rows.into_iter().map(|row| format!("({})", db::Position(row))));
            let is_missing = format!("column2 NOT IN (SELECT idx FROM {table} WHERE idx NOT NULL)");
            statements.extend((!values.is_empty()).then(|| {
                format!("INSERT INTO {table} SELECT * FROM (VALUES {values}) WHERE {is_missing}")
            }));
        }
    }
    Ok(statements)
}

/// Executes `sql`, unless it creates what the application has created again in the same words, or restores statistics
/// whose table the application has dropped.
fn execute(conn: &Connection, sql: &str) -> rusqlite::Result<()> {
    if sql.starts_with("INSERT INTO sqlite_stat") && conn.prepare(sql).is_err() {
        return Ok(());
    }
    let same = format!("SELECT 1 FROM {} WHERE sql = ?1", Objects::of(conn).subquery());
    if conn.prepare_cached(&same)?.exists([sql])? {
        return Ok(());
    }
    conn.execute(sql, []).map(drop)
}

/// Undoes a rename that was made with `legacy_alter_table`: views and triggers still use the old name, so `SQLite` finds
/// them broken. Returns whether that has left no reference to the table `from`.
fn rename_as_legacy(conn: &Connection, sql: &str, from: &str) -> Result<bool, DbError> {
    let what = "roll back a change of the schema";
    // Only with foreign keys on do the references of children follow.
    crate::connection::set_foreign_keys(conn, true)?;
    conn.pragma_update(None, "legacy_alter_table", true).doing(what)?;
    let renamed = conn.execute(sql, []);
    conn.pragma_update(None, "legacy_alter_table", false).doing(what)?;
    match renamed {
        Err(error) if db::is_statement_error(&error) => return Ok(false),
        renamed => renamed.doing(what)?,
    };
    Ok(!Objects::of(conn).kinds(&["view", "trigger"]).mentioning(&ident(from)).exists()?)
}

/// Whether a column holds anything but its default in more than `rows` rows; `None` if it does not
/// exist.
pub(crate) fn is_written(
    conn: &Connection,
    table: &str,
    column: &str,
    rows: usize,
) -> Result<Option<bool>, DbError> {
    let table = match Table::read_to_index(conn, table) {
        Err(DbError::Unusable { .. }) => return Ok(None),
        table => table?,
    };
    let Some(column) = table.column(column) else { return Ok(None) };
    let affinity = table.affinity_of(&column.name);
    let default = db::default_value(affinity, column.default.as_deref());
    let is_default = affinity.identical_sql(&ident(&column.name), "?1");
    let sql =
        format!("SELECT 1 FROM {} WHERE NOT ({is_default}) LIMIT 1 OFFSET {rows}", table.sql());
    Ok(Some(!column.generated && conn.has("look for values", &sql, [default])?))
}
