//! The copy of a table that is being rebuilt: its tables and triggers, and the statements that fill and compare it.

use rusqlite::{Connection, params_from_iter};

use super::definition;
use super::plan::Rebuild;
use super::state::{Progress, Stage};
use crate::db::keys::{given, parameters};
use crate::db::quote::{all, ident, list};
use crate::db::replace::Collisions;
use crate::db::{self, DbError, Doing, KeyKind, Pick, Position, Range, ScanKey, Sql};
use crate::error::{Result, RunError};
use crate::migration::script::tokens::Tokens;

const WHAT: &str = "copy rows";

/// The shadow of one rebuild.
#[derive(Clone, Debug)]
pub(crate) struct Shadow {
    pub(super) rebuild: Rebuild,
    pub(super) progress: Progress,
    /// The order of the source, as the selection names its columns, and over the columns `k1, k2, ..` of our tables.
    scan: ScanKey,
    side: ScanKey,
    /// Whether a row has the same rowid in both tables.
    pub(super) keeps_rowids: bool,
}

/// The name of the column that a result column of a `SELECT` is, if it is nothing else.
fn bare_column(value: &str) -> Option<String> {
    let tokens = Tokens::new(value).ok()?;
    let (name, next) = tokens.qualified_name(0);
    let has_only_alias =
        next == tokens.all().end || tokens.is(next, "as") && next + 2 == tokens.all().end;
    (has_only_alias && !tokens.word(next - 1).starts_with('\'')).then_some(name)
}

impl Shadow {
    pub(super) fn new(mut rebuild: Rebuild, progress: Progress) -> Self {
        let (source, result, selection) =
            (&rebuild.source, &rebuild.result, &mut rebuild.selection);
        let scan = source.scan.qualified(&ident(&selection.alias));
        let is_rowid = |table: &db::Table, name: &str| match table.column(name) {
            Some(column) => table.key_kind == KeyKind::Integer && column.name == table.key[0].name,
            None => ["rowid", "oid", "_rowid_"].contains(&name.to_ascii_lowercase().as_str()),
        };
        let given = selection
            .columns
            .iter()
            .zip(&selection.values)
            .find(|(column, _)| is_rowid(result, column));
        let keeps_rowids = match (given, source.key_kind, result.key_kind) {
            (_, KeyKind::WithoutRowid, _)
            | (_, _, KeyKind::WithoutRowid)
            | (None, _, KeyKind::Integer) => false,
            (Some((_, value)), ..) => {
                bare_column(value).is_some_and(|name| is_rowid(source, &name))
            }
            (None, ..) => {
                selection.columns.push(result.scan.terms[0].sql.clone());
                selection.values.push(scan.columns());
                true
            }
        };
        Self { side: source.scan.over('k'), scan, rebuild, progress, keeps_rowids }
    }

    /// Whether every row stays at its position.
    pub(crate) fn keeps_keys(&self) -> bool {
        self.keeps_rowids || self.rebuild.selection.is_unchanged
    }

    pub(super) fn name(&self) -> String {
        self.progress.table("shadow")
    }

    /// The name of the shadow's index that stands for number `at` of the result.
    pub(super) fn index_name(&self, at: usize) -> String {
        format!("{}_{at}", self.name())
    }

    /// The triggers that note the application's writes: name and text.
    fn triggers(&self, conn: &Connection) -> Result<Vec<(String, String)>, DbError> {
        let source = &self.rebuild.source;
        let insert =
            format!("INSERT INTO {} ({})", self.progress.table("changed"), self.side.columns());
        let (new, old) =
            (source.scan.qualified("NEW").columns(), source.scan.qualified("OLD").columns());
        let moved = format!(
            "{insert} SELECT {old} WHERE NOT ({});",
            all(source
                .scan
                .terms
                .iter()
                .map(|term| format!("OLD.{0} IS NEW.{0}{1}", term.sql, term.collate)))
        );
        let mut triggers = vec![
            ("insert", "AFTER INSERT".to_owned(), format!("{insert} VALUES ({new});")),
            ("update", "AFTER UPDATE".to_owned(), format!("{moved} {insert} VALUES ({new});")),
            ("delete", "AFTER DELETE".to_owned(), format!("{insert} VALUES ({old});")),
        ];
        let replaced =
            Collisions::all(conn, source)?.triggers(source, &insert, &source.scan.columns());
        triggers.extend(
            replaced.into_iter().map(|trigger| (trigger.name, trigger.event, trigger.body)),
        );
        let named = |(what, event, body)| {
            let name = format!("_dotfill_rebuild_{}_{what}", self.progress.n);
            (
                name.clone(),
                format!("CREATE TRIGGER {name} {event} ON {} BEGIN {body} END", source.sql()),
            )
        };
        Ok(triggers.into_iter().map(named).collect())
    }

    /// Creates the shadow, our tables beside it, and the triggers.
    pub(super) fn create(&self, conn: &Connection) -> Result<(), DbError> {
        let Rebuild { source, result, definition, indexes, .. } = &self.rebuild;
        let keys = source.scan_declarations('k');
        let mut statements = vec![
            definition::table(definition, &self.name()),
            format!(
                "CREATE TABLE {} (id INTEGER PRIMARY KEY, {keys})",
                self.progress.table("changed")
            ),
            format!(
                "CREATE TABLE {0} (x); INSERT INTO {0} (rowid) VALUES (2)",
                self.progress.table("witness")
            ),
        ];
        statements.extend(
            indexes
                .iter()
                .enumerate()
                .map(|(at, (_, sql))| definition::index(sql, &self.index_name(at), &self.name())),
        );
        if !self.keeps_rowids {
            let (mapped, targets) = (self.progress.table("mapped"), result.scan_declarations('s'));
            statements.push(format!(
                "CREATE TABLE {mapped} ({keys}, {targets}, PRIMARY KEY ({})) WITHOUT ROWID",
                self.side.order()
            ));
        }
        statements.extend(self.triggers(conn)?.into_iter().map(|(_, sql)| sql));
        statements
            .iter()
            .try_for_each(|sql| conn.execute_batch(sql))
            .doing("create the copy of a table")
    }

    /// Whether its tables exist, and its triggers have noted every write.
    pub(super) fn is_intact(&self, conn: &Connection) -> Result<bool, DbError> {
        let mut is_intact = self.progress.stage != Stage::Ending;
        for (name, sql) in self.triggers(conn)? {
            is_intact &= db::definition(conn, "trigger", &name)? == Some(sql);
        }
        for table in ["shadow", "changed", "witness"]
            .into_iter()
            .chain((!self.keeps_rowids).then_some("mapped"))
        {
            is_intact &= db::has_table(conn, &self.progress.table(table))?;
        }
        Ok(is_intact)
    }

    /// Selects `more` and the values of the rows that are picked.
    fn select(&self, more: &str, pick: Pick<'_>) -> String {
        let (source, selection) = (&self.rebuild.source, &self.rebuild.selection);
        let picked =
            if let Pick::Range(range) = pick { self.scan.within(range) } else { self.scan.is_at() };
        let filter = all([picked]
            .into_iter()
            .chain(selection.condition.iter().map(|condition| format!("({condition})"))));
        let (with, values, alias) =
            (&selection.with, selection.values.join(", "), ident(&selection.alias));
        format!(
            "{with} SELECT {more}{values} FROM {} AS {alias} NOT INDEXED WHERE {filter}",
            source.sql()
        )
    }

    /// Copies the rows that are picked, which the shadow must not have. Returns how many they are.
    pub(super) fn insert(&self, conn: &Connection, pick: Pick<'_>) -> Result<u64, DbError> {
        let Rebuild { source, result, selection, .. } = &self.rebuild;
        let columns = list(selection.columns.iter().map(|name| ident(name)));
        let sql =
            format!("INSERT OR ABORT INTO {} ({columns}) {}", self.name(), self.select("", pick));
        match pick {
            _ if self.keeps_rowids => conn.run(WHAT, &sql, params_from_iter(pick.parameters())),
            Pick::Range(range) => range
                .one_by_one(conn, source)?
                .iter()
                .map(|row| self.insert(conn, Pick::One(&row.through.0)))
                .sum(),
            Pick::One(key) => {
                let sql = format!("{sql} RETURNING {}", result.scan.columns());
                let Some(target) = conn.all(WHAT, &sql, params_from_iter(key), db::cells)?.pop()
                else {
                    return Ok(0);
                };
                let sql = format!(
                    "INSERT INTO {} VALUES ({})",
                    self.progress.table("mapped"),
                    parameters(key.len() + target.len())
                );
                conn.run(WHAT, &sql, params_from_iter(key.iter().chain(&target)))
            }
        }
    }

    /// Deletes the copies of the rows that have one of the notes `first..=last`.
    pub(super) fn delete_noted(
        &self,
        conn: &Connection,
        first: i64,
        last: i64,
    ) -> Result<(), DbError> {
        let keys = format!(
            "SELECT {} FROM {} WHERE id BETWEEN ?1 AND ?2",
            self.side.columns(),
            self.progress.table("changed")
        );
        let values = [first, last];
        let (shadow, target) = (self.name(), &self.rebuild.result.scan);
        if self.keeps_rowids {
            return conn
                .run(
                    WHAT,
                    &format!("DELETE FROM {shadow} WHERE {} IN ({keys})", target.columns()),
                    params_from_iter(values),
                )
                .map(drop);
        }
        let mapped = format!(
            "FROM {} WHERE ({}) IN ({keys})",
            self.progress.table("mapped"),
            self.side.columns()
        );
        let own = list(target.terms.iter().map(|term| format!("{}{}", term.sql, term.collate)));
        let copies = format!(
            "DELETE FROM {shadow} WHERE ({own}) IN (SELECT {} {mapped})",
            target.over('s').columns()
        );
        [copies, format!("DELETE {mapped}")]
            .iter()
            .try_for_each(|sql| conn.run(WHAT, sql, params_from_iter(values)).map(drop))
    }

    /// The first `limit` notes: the last one's number, and the keys among them that the copy has passed.
    pub(super) fn first_notes(
        &self,
        conn: &Connection,
        limit: u64,
    ) -> Result<Option<(i64, Vec<Position>)>, DbError> {
        let changed = self.progress.table("changed");
        let sql = format!("SELECT max(id) FROM (SELECT id FROM {changed} ORDER BY id LIMIT ?1)");
        let Some(last) = conn.value::<Option<i64>>(WHAT, &sql, [limit])? else { return Ok(None) };
        let passed = match (&self.progress.checkpoint, self.progress.stage) {
            (Some(through), Stage::Copying) => {
                Range { after: None, through: through.clone(), rows: 0 }
            }
            (None, Stage::Copying) => return Ok(Some((last, Vec::new()))),
            _ => Range::beyond(None),
        };
        let (keys, within, bound) =
            (self.side.columns(), self.side.within(&passed), passed.next_parameter());
        let sql =
            format!("SELECT DISTINCT {keys} FROM {changed} WHERE {within} AND id <= ?{bound}");
        let values = params_from_iter(passed.parameters().chain([&last as &dyn rusqlite::ToSql]));
        Ok(Some((last, conn.all(WHAT, &sql, values, |row| db::cells(row).map(Position))?)))
    }

    /// Has the row at `key` copied again.
    pub(super) fn note(&self, conn: &Connection, key: &Position) -> Result<(), DbError> {
        let sql = format!(
            "INSERT INTO {} VALUES (NULL, {})",
            self.progress.table("changed"),
            parameters(key.0.len())
        );
        conn.run(WHAT, &sql, params_from_iter(&key.0)).map(drop)
    }

    /// The condition that the copy `s` does not hold the values `q.v0, q.v1, ..`.
    fn differs(&self) -> String {
        let Rebuild { result, selection, .. } = &self.rebuild;
        let same = selection.columns.iter().enumerate().filter(|_| selection.is_pure).map(|(at, name)| {
            let column = format!("s.{}", ident(name));
            // The plus has the column's affinity applied to the value, as the copy has. SQLite chooses a rowid for NULL.
            let is_chosen = result.key_kind == KeyKind::Integer && result.key[0].name.eq_ignore_ascii_case(name);
            let chosen = if is_chosen { format!(" OR q.v{at} IS NULL") } else { String::new() };
            format!("({column} IS +q.v{at} COLLATE BINARY OR typeof({column}) = 'real' AND {column} IS CAST(q.v{at} AS REAL){chosen})")
        });
        format!(
            "NOT ({})",
            all([format!("s.{} IS NOT NULL", result.scan.terms[0].sql)].into_iter().chain(same))
        )
    }

    /// The condition that the copy `s` refers to a row that does not exist.
    fn is_orphan(&self, conn: &Connection) -> String {
        let orphan = |key: &db::foreign_keys::ForeignKey| {
            let given =
                all(key.columns.iter().map(|(child, _)| format!("s.{} IS NOT NULL", ident(child))));
            let same = all(key
                .columns
                .iter()
                .map(|(child, parent)| format!("p.{} = +s.{}", ident(parent), ident(child))));
            format!(
                "{given} AND NOT EXISTS (SELECT 1 FROM {} AS p WHERE {same})",
                ident(&key.parent)
            )
        };
        // A table that refers to itself may do so by columns that only the copy has.
        let compiles = |condition: &String| {
            conn.prepare_cached(&format!("SELECT 1 FROM {} AS s WHERE {condition}", self.name()))
                .is_ok()
        };
        self.rebuild
            .foreign_keys
            .iter()
            .map(orphan)
            .filter(compiles)
            .chain(["0".to_owned()])
            .collect::<Vec<_>>()
            .join(" OR ")
    }

    /// Compares the rows that are picked with their copies. Returns the keys of those that differ, each with whether it only
    /// breaks a foreign key.
    pub(super) fn compare(
        &self,
        conn: &Connection,
        pick: Pick<'_>,
    ) -> Result<Vec<(Position, bool)>, DbError> {
        let what = "compare a table with its copy";
        let (shadow, mapped, target) =
            (self.name(), self.progress.table("mapped"), &self.rebuild.result.scan);
        let values = list((0..self.rebuild.selection.values.len()).map(|at| format!("v{at}")));
        let (keys, own) = (self.side.columns(), self.side.qualified("q").columns());
        let rows = format!(
            "WITH q({keys}, {values}) AS NOT MATERIALIZED ({})",
            self.select(&format!("{}, ", self.scan.columns()), pick)
        );
        let equal = |left: ScanKey, right: ScanKey| {
            all(left
                .terms
                .iter()
                .zip(&right.terms)
                .map(|(a, b)| format!("{} = {}{}", a.sql, b.sql, a.collate)))
        };
        let (copies, held, held_keys) = if self.keeps_rowids {
            (format!("LEFT JOIN {shadow} AS s ON s.{} = q.k1", target.columns()), &shadow, target)
        } else {
            let (by_source, by_target) = (
                equal(self.side.qualified("m"), self.side.qualified("q")),
                equal(target.qualified("s"), target.over('s').qualified("m")),
            );
            (
                format!(
                    "LEFT JOIN {mapped} AS m ON {by_source} LEFT JOIN {shadow} AS s ON {by_target}"
                ),
                &mapped,
                &self.side,
            )
        };
        let picked = if let Pick::Range(range) = pick {
            held_keys.within(range)
        } else {
            given(held_keys.terms.iter().map(|term| term.sql.clone()))
        };
        let (differs, is_orphan, bounds) =
            (self.differs(), self.is_orphan(conn), || params_from_iter(pick.parameters()));
        let sql = format!(
            "{rows} SELECT count(*) = (SELECT count(*) FROM {held} WHERE {picked}) AND total({differs} OR {is_orphan}) = 0 FROM q {copies}"
        );
        if conn.value(what, &sql, bounds())? {
            return Ok(Vec::new());
        }
        let held_keys = held_keys.columns();
        let sql = format!(
            "{rows} SELECT NOT ({differs}), {own} FROM q {copies} WHERE {differs} OR {is_orphan} \
             UNION ALL SELECT 0, {held_keys} FROM {held} WHERE {picked} AND ({held_keys}) NOT IN (SELECT {keys} FROM q)"
        );
        conn.all(what, &sql, bounds(), |row| {
            Ok((Position(db::cells(row)?.split_off(1)), row.get(0)?))
        })
    }

    /// The error for a row of the source that the new definition refuses.
    pub(super) fn refusal(
        &self,
        conn: &Connection,
        key: &Position,
        message: &str,
    ) -> Result<RunError> {
        let source = &self.rebuild.source;
        let indexes = self.rebuild.indexes.iter().enumerate().rev();
        let message = indexes.fold(message.to_owned(), |message, (at, (name, _))| {
            message.replace(&self.index_name(at), name)
        });
        let message = message.replace(&self.name(), &source.name);
        Ok(RunError::Row {
            table: source.name.clone(),
            key: key.key(conn, source)?.to_string(),
            message,
        })
    }
}
