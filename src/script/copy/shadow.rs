//! The copy of a table that is being rebuilt: its tables and triggers, and the statements that fill it.

use rusqlite::{Connection, params_from_iter};

use super::definition;
use super::plan::Rebuild;
use super::state::{Progress, Stage};
use crate::db::keys::parameters;
use crate::db::quote::{all, ident, list};
use crate::db::replace::Collisions;
use crate::db::{self, Datum, DbError, Doing, KeyKind, Pick, Position, Range, ScanKey, Sql};
use crate::job::error::{Result, RunError};

pub(super) const WHAT: &str = "copy rows";

/// The shadow of one rebuild.
#[derive(Clone, Debug)]
pub(crate) struct Shadow {
    pub(super) rebuild: Rebuild,
    pub(super) progress: Progress,
    /// The order of the source, as the selection names its columns, and over the columns `k1, k2, ..` of our tables.
    pub(super) scan: ScanKey,
    pub(super) side: ScanKey,
    /// Whether a row has the same rowid in both tables.
    pub(super) keeps_rowids: bool,
}

/// The condition that two positions are equal.
pub(super) fn equal(left: ScanKey, right: ScanKey) -> String {
    let pairs = left.terms.into_iter().zip(right.terms);
    all(pairs.map(|(a, b)| format!("{} = {}{}", a.sql, b.sql, a.collate)))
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
        let given = selection.columns.iter().position(|column| is_rowid(result, column));
        let keeps_rowids = match (given, source.key_kind, result.key_kind) {
            (_, KeyKind::WithoutRowid, _)
            | (_, _, KeyKind::WithoutRowid)
            | (None, _, KeyKind::Integer) => false,
            (Some(at), ..) => {
                selection.source_column(at).is_some_and(|name| is_rowid(source, &name))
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
        let named =
            |(what, event, body): (&str, String, String)| self.trigger(what, &event, source, &body);
        Ok(triggers.into_iter().map(named).chain(self.parent_triggers(conn)?).collect())
    }

    /// The name and the text of one trigger of the rebuild.
    pub(super) fn trigger(
        &self,
        what: &str,
        event: &str,
        table: &db::Table,
        body: &str,
    ) -> (String, String) {
        let name = format!("_dotfill_rebuild_{}_{what}", self.progress.n);
        let sql = format!("CREATE TRIGGER {name} {event} ON {} BEGIN {body} END", table.sql());
        (name, sql)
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
        statements.extend(self.parents_table(conn)?);
        statements.extend(self.ignored_tables());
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
            .chain(self.ignores_rows().then_some("ignored"))
        {
            is_intact &= db::has_table(conn, &self.progress.table(table))?;
        }
        Ok(is_intact)
    }

    /// Selects `more` and the values of the rows that are picked.
    pub(super) fn select(&self, more: &str, pick: Pick<'_>) -> String {
        let (source, selection) = (&self.rebuild.source, &self.rebuild.selection);
        let picked =
            if let Pick::Range(range) = pick { self.scan.within(range) } else { self.scan.is_at() };
        let filter = all([picked]
            .into_iter()
            .chain(selection.condition.iter().map(|condition| format!("({condition})"))));
        let (with, values, alias) =
            (&selection.with, selection.values.join(", "), ident(&selection.alias));
        format!(
            "{with} SELECT {more}{values} FROM {} AS {alias} NOT INDEXED {} WHERE {filter}",
            source.sql(),
            selection.joins
        )
    }

    /// The statement that copies the rows that are picked, with `conflict` after `INSERT OR`.
    pub(super) fn insert_sql(&self, conflict: &str, pick: Pick<'_>) -> String {
        let columns = list(self.rebuild.selection.columns.iter().map(|name| ident(name)));
        format!("INSERT OR {conflict} INTO {} ({columns}) {}", self.name(), self.select("", pick))
    }

    /// Copies the rows that are picked, which the shadow must not have. Returns how many they are.
    pub(super) fn insert(&self, conn: &Connection, pick: Pick<'_>) -> Result<u64, DbError> {
        let sql = self.insert_sql("ABORT", pick);
        match pick {
            Pick::One(key) if self.ignores_rows() => self.insert_or_ignore(conn, key),
            _ if self.keeps_rowids => conn.run(WHAT, &sql, params_from_iter(pick.parameters())),
            Pick::Range(range) => range
                .one_by_one(conn, &self.rebuild.source)?
                .iter()
                .map(|row| self.insert(conn, Pick::One(&row.through.0)))
                .sum(),
            Pick::One(key) => {
                let sql = format!("{sql} RETURNING {}", self.rebuild.result.scan.columns());
                let target = conn.all(WHAT, &sql, params_from_iter(key), db::cells)?.pop();
                target.map_or(Ok(0), |target| self.map(conn, key, &target))
            }
        }
    }

    /// Records that the copy of the row at `key` is at `target`.
    pub(super) fn map(
        &self,
        conn: &Connection,
        key: &[Datum],
        target: &[Datum],
    ) -> Result<u64, DbError> {
        let (mapped, values) =
            (self.progress.table("mapped"), parameters(key.len() + target.len()));
        let sql = format!("INSERT INTO {mapped} VALUES ({values})");
        conn.run(WHAT, &sql, params_from_iter(key.iter().chain(target)))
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
        self.reconsider_ignored(conn, &keys, values)?;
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
