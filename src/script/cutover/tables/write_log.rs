//! Records the application's writes to one source, and finds the rows of a copy that they affect.
//!
//! The log has an image of each row before and after it was written: its key, and the columns by which other rows find
//! it, under their own names. Its triggers only copy values, so they cannot fail.
//!
//! Its column `_dotfill_same` is 1 for an `UPDATE` that leaves the image as it was, and 2 if that has changed only
//! [unread](crate::cutover::analyse::unread) columns. Up to version 5 of the cut-over, no trigger has written a 2.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use rusqlite::Connection;

use super::rows::RowBuffer;
use crate::cutover::analyse::flow::{Dependents, Finder, Flow};
use crate::cutover::analyse::matching::{Direction, KeySearch, compared, filter, matching};
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::special::utf16;
use crate::cutover::state;
use crate::db::quote::{all, ident, list};
use crate::db::replace::Collisions;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::job::track::{self, Triggers};
use crate::lineage::index_types::SourceId;
use crate::lineage::{Anchor, Key, Node, Reach, Source, Sources};
use crate::runner::unlogged::{Log, LoggedTable, UNREAD};

const WHAT: &str = "read the application's writes";

/// The most values of one partition key that are held in memory. If more are affected, all rows are computed again.
const DIRTY_MAX: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(crate) struct SourceLog<'p> {
    pub number: SourceId,
    pub source: &'p Source,
    pub name: String,
    columns: Vec<usize>,
    /// The other columns that an `UPDATE` must leave as they are to count as [`UNREAD`]; `None` if none counts so.
    compared: Option<Vec<usize>>,
    /// A name of its own rowid. It has no declared key, which a session of the application would record.
    id: &'static str,
}

/// The images of a log up to the one with the number `last`.
#[derive(Clone, Copy)]
pub(crate) struct Images<'l> {
    pub log: &'l SourceLog<'l>,
    pub last: i64,
}

impl Images<'_> {
    /// The query for these `columns` of them.
    pub fn select(self, columns: &str) -> String {
        let SourceLog { name, id, .. } = self.log;
        format!("SELECT {columns} FROM main.{name} WHERE {id} <= {}", self.last)
    }

    /// What follows `FROM` in a query for those that matter to a `node` of `flow`. More conditions may follow it with `AND`.
    fn concerning(
        self,
        conn: &Connection,
        flow: &Flow,
        node: &Node,
        find: Finder<'_>,
    ) -> Result<String, DbError> {
        let Self { log, last } = self;
        // Without an index on a key, as on the day of a roll-up, a partition is costly. A row that is never read affects none.
        let lacks_index = flow.nodes.iter().flat_map(|node| &node.keys).any(|key| !key.is_safe);
        let matters = match node.reach {
            Reach::Existence => "NOT _dotfill_same".to_owned(),
            Reach::One if node.anchor != Anchor::Root => log.lacks_witness(node, last),
            Reach::Rows if node.only_first => {
                // Each search from these images would otherwise repeat the query.
                let sql = log.select_possibly_first(node, last, find)?;
                let first = conn.all(WHAT, &sql, [], |row| row.get::<_, i64>(0))?;
                let first = list(first.iter().map(i64::to_string));
                all([log.passes_filter(node), format!("{} IN ({first})", log.id)])
            }
            Reach::Rows | Reach::One if lacks_index => log.passes_filter(node),
            _ => "1".to_owned(),
        };
        let carries = node.anchor == Anchor::Root && flow.carried.contains(&node.source);
        let is_read = if carries { "1".to_owned() } else { format!("_dotfill_same <> {UNREAD}") };
        Ok(format!("main.{} WHERE {} <= {last} AND {is_read} AND {matters}", log.name, log.id))
    }

    /// The same for the last of them alone.
    pub fn last_concerning(
        self,
        conn: &Connection,
        flow: &Flow,
        node: &Node,
    ) -> Result<String, DbError> {
        let all = self.concerning(conn, flow, node, &|_, _| Ok(None))?;
        Ok(format!("{all} AND {} = {}", self.log.id, self.last))
    }
}

impl<'p> SourceLog<'p> {
    pub fn new(
        number: SourceId,
        source: &'p Source,
        name: String,
        columns: BTreeSet<usize>,
    ) -> Self {
        let is_free =
            |id: &&str| !columns.iter().any(|at| source.columns[*at].name.eq_ignore_ascii_case(id));
        let id = ["_rowid_", "oid", "rowid"].into_iter().find(is_free).unwrap_or("_rowid_");
        Self { number, source, name, columns: columns.into_iter().collect(), compared: None, id }
    }

    /// The same log with triggers that mark the writes of these `unread` columns, or mark none.
    pub fn marking(self, unread: Option<&BTreeSet<usize>>) -> Self {
        let compared = unread.map(|unread| {
            let is_compared = |at: &usize| {
                !unread.contains(at)
                    && !self.columns.contains(at)
                    && !self.source.columns[*at].is_generated
            };
            (0..self.source.columns.len()).filter(is_compared).collect()
        });
        Self { compared, ..self }
    }

    /// The condition that an `UPDATE` leaves these columns as they are.
    fn keeps(&self, columns: &[usize]) -> String {
        all(columns.iter().map(|at| {
            let [old, new] =
                ["OLD", "NEW"].map(|row| format!("{row}.{}", self.source.column_sql(*at)));
            self.source.columns[*at].affinity.identical_sql(&old, &new)
        }))
    }

    fn names(&self, row: &str) -> Vec<String> {
        self.columns.iter().map(|at| format!("{row}{}", self.source.column_sql(*at))).collect()
    }

    pub fn logged(&self) -> LoggedTable {
        let (table, mut linking) = (self.source.table.clone(), self.names(""));
        linking.retain(|name| table.scan.terms.iter().all(|term| term.sql != *name));
        let image = self.names("");
        let is_read = |name: &String| {
            let mut compared = self.compared.iter().flatten();
            self.compared.is_none() || compared.any(|at| self.source.column_sql(*at) == *name)
        };
        let stored = table.stored_columns().map(|column| ident(&column.name));
        let (read, unread) = stored.filter(|name| !image.contains(name)).partition(is_read);
        LoggedTable {
            table,
            linking,
            log: Log::Images { name: self.name.clone(), id: self.id, read, unread },
        }
    }

    pub fn create(&self) -> String {
        let declared = |at: &usize| {
            let column = &self.source.columns[*at];
            let is_known = ["NOCASE", "RTRIM"].contains(&column.collation.as_str());
            let collation = if is_known { column.collation.as_str() } else { "BINARY" };
            format!("{} {} COLLATE {collation}", ident(&column.name), column.affinity.declaration())
        };
        let columns = list(self.columns.iter().map(declared));
        track::declare_log(&self.name, &format!("{columns}, _dotfill_same"))
    }

    pub fn triggers(&self, conn: &Connection) -> Result<Triggers, DbError> {
        let (table, insert) = (&self.source.table, format!("INSERT INTO {}", self.name));
        let (on, old, new) = (table.sql(), self.names("OLD."), self.names("NEW."));
        let same = self.keeps(&self.columns);
        let mark = match self.compared.as_deref() {
            None => same.clone(),
            Some([]) => format!("CASE WHEN {same} THEN {UNREAD} ELSE 0 END"),
            Some(others) => {
                format!("CASE WHEN {same} THEN 1 + ({}) ELSE 0 END", self.keeps(others))
            }
        };
        let (old, new) = (old.join(", "), new.join(", "));
        let mut triggers = Triggers::new(format!("{}_", self.name));
        triggers.add("insert", "AFTER INSERT", &on, &[], &format!("{insert} VALUES ({new}, 0);\n"));
        triggers.add("delete", "AFTER DELETE", &on, &[], &format!("{insert} VALUES ({old}, 0);\n"));
        let both = format!(
            "{insert} SELECT {old}, 0 WHERE NOT ({same});\n{insert} VALUES ({new}, {mark});\n"
        );
        triggers.add("update", "AFTER UPDATE", &on, &[], &both);
        for one in Collisions::all(conn, table)?.triggers(
            table,
            &insert,
            &format!("{}, 0", self.names("").join(", ")),
        ) {
            triggers.add(one.name, &one.event, &on, &[], &one.body);
        }
        Ok(triggers)
    }

    /// Creates the trigger for a row that `UPDATE OR REPLACE` removes through its hidden rowid,
    /// unless it exists. Copies of version 3 lack it, and are usable all the same.
    pub fn create_rowid_trigger(&self, conn: &Connection) -> Result<(), DbError> {
        let (insert, image) = (format!("INSERT INTO {}", self.name), list(self.names("")));
        let mut triggers = Triggers::new(format!("{}_", self.name));
        triggers.add_for_replaced_rowid(&self.source.table, &insert, &format!("{image}, 0"));
        triggers.create(conn)
    }

    /// The condition that an image meets the filter of `node`, as far as it has the columns.
    fn passes_filter(&self, node: &Node) -> String {
        let missing = (0..self.source.columns.len()).filter(|at| !self.columns.contains(at));
        let missing: Vec<String> = missing.map(|at| self.source.column_sql(at)).collect();
        let known = node.filter.iter().filter(|sql| !missing.iter().any(|name| sql.contains(name)));
        all(known.map(|sql| format!("({sql})")).chain(["1".to_owned()]))
    }

    /// How many images it has, nearly without reading them.
    pub fn backlog(&self, conn: &Connection) -> Result<u64, DbError> {
        let (name, id) = (&self.name, self.id);
        let sql = format!(
            "SELECT coalesce((SELECT max({id}) FROM {name}) - (SELECT min({id}) FROM {name}) + 1, 0)"
        );
        conn.value(WHAT, &sql, [])
    }

    /// How many different rows its images are of.
    pub fn written_rows(&self, conn: &Connection) -> Result<u64, DbError> {
        let (name, key) = (&self.name, self.source.table.scan.columns());
        conn.value(WHAT, &format!("SELECT count(*) FROM (SELECT DISTINCT {key} FROM {name})"), [])
    }

    /// What follows `FROM` in a query for the images with these numbers, and those between.
    pub fn between_sql(&self, first: i64, last: i64) -> String {
        format!("main.{} WHERE {} BETWEEN {first} AND {last}", self.name, self.id)
    }

    /// Its first `limit` images; `None` if it is empty.
    pub fn first_images(
        &self,
        conn: &Connection,
        limit: u64,
    ) -> Result<Option<Images<'_>>, DbError> {
        let (name, id) = (&self.name, self.id);
        let sql = format!(
            "SELECT min((SELECT max({id}) FROM {name}), (SELECT min({id}) FROM {name}) + ?1 - 1)"
        );
        let last: Option<i64> = conn.value(WHAT, &sql, [limit])?;
        Ok(last.map(|last| Images { log: self, last }))
    }

    /// Deletes at most `limit` images, up to number `last`. Returns the keys of their rows.
    pub fn remove(&self, conn: &Connection, last: i64, limit: u64) -> Result<RowBuffer, DbError> {
        let (name, id, key) = (&self.name, self.id, self.source.table.scan.columns());
        let sql = format!(
            "DELETE FROM {name} WHERE {id} <= min(?1, (SELECT min({id}) FROM {name}) + ?2 - 1) RETURNING {key}"
        );
        let mut keys = RowBuffer::default();
        keys.read(conn, &sql, (last, limit)).map(|()| keys)
    }

    /// The condition that an image may be of the first or the last witness of its key: the table has none that is unwritten.
    fn lacks_witness(&self, node: &Node, last: i64) -> String {
        let (name, id, table) = (&self.name, self.id, &self.source.table);
        let keys: Vec<Key> = node.keys.iter().map(Key::among_own_rows).collect();
        let (values, on) = compared(&keys, Direction::Forward);
        let (key, table, filter) = (table.scan.columns(), table.sql(), filter(node, "+"));
        format!(
            "{id} IN (SELECT _dotfill_image FROM (SELECT {id} AS _dotfill_image, {values} FROM main.{name} WHERE {id} <= {last}) \
             WHERE NOT EXISTS (SELECT 1 FROM main.{table} WHERE {on} AND {filter} \
             AND CASE WHEN ({key}) IN (SELECT {key} FROM main.{name}) THEN 0 ELSE 1 END))"
        )
    }

    /// The query for the numbers of the images that may be of the first row of their key: no unwritten row with that key
    /// precedes it.
    fn select_possibly_first(
        &self,
        node: &Node,
        last: i64,
        find: Finder<'_>,
    ) -> Result<String, DbError> {
        let (name, id, table) = (&self.name, self.id, format!("main.{}", self.source.table.sql()));
        let own = |key: &Key| Key { is_null_equal: false, ..key.among_own_rows() };
        let keys: Vec<Key> = node.keys.iter().map(own).collect();
        let ((values, on), rowid) =
            (compared(&keys, Direction::Forward), self.source.table.scan.columns());
        let written = format!("main.{name} WHERE {id} <= {last}");
        let images = format!(
            "SELECT _dotfill_image FROM (SELECT {id} AS _dotfill_image, {rowid} AS _dotfill_row, {values} FROM {written})"
        );
        let is_unwritten = format!(
            "{} AND CASE WHEN {rowid} IN (SELECT {rowid} FROM main.{name}) THEN 0 ELSE 1 END",
            filter(node, "+")
        );
        if keys.iter().all(|key| key.is_safe) {
            return Ok(format!(
                "{images} WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE {on} AND {rowid} < _dotfill_row AND {is_unwritten})"
            ));
        }

        // Without an index, a search for each image could go through the whole table.
        let search = KeySearch { source: self.number, keys: &keys, direction: Direction::Forward };
        let rows = find(search, &written)?
            .unwrap_or_else(|| matching(&table, self.source, &keys, Direction::Forward, &written));
        let terms = || keys.iter().zip(1..);
        let named = terms()
            .map(|(key, n)| format!("{} COLLATE {} AS _dotfill_f{n}", key.to, key.collation));
        let is_same = terms()
            .map(|(key, n)| format!("_dotfill_f{n} COLLATE {} = _dotfill_v{n}", key.collation));
        Ok(format!(
            "{images} LEFT JOIN (SELECT {}, min({rowid}) AS _dotfill_first FROM {rows} AND {is_unwritten} GROUP BY {}) \
             ON {} AND _dotfill_first < _dotfill_row WHERE _dotfill_first IS NULL",
            list(named),
            list(terms().map(|(_, n)| n.to_string())),
            all(is_same)
        ))
    }

    /// Whether the table may have had no row for `node` since the last images were removed.
    fn may_have_been_empty(&self, conn: &Connection, node: &Node) -> Result<bool, DbError> {
        let (table, key) = (self.source.table.sql(), self.source.table.scan.columns());
        let sql = format!(
            "SELECT 1 FROM main.{table} WHERE {} AND ({key}) NOT IN (SELECT {key} FROM {})",
            filter(node, ""),
            self.name
        );
        Ok(!conn.has(WHAT, &sql, [])?)
    }
}

/// How many images the logs of the file with the number `n` have.
pub(crate) fn backlog(conn: &Connection, n: i64) -> Result<u64, DbError> {
    let logs = Objects::tables(conn).prefixed(&format!("{}log", state::prefix(n))).names()?;
    logs.iter().map(|name| db::rows_of(conn, name)).sum()
}

/// The rows of a copy that must be computed again.
#[derive(Debug)]
pub(crate) enum Dirty {
    /// Those with these values of the partition key.
    Values(RowBuffer),
    All,
}

/// Remembers that no row vetoes the slices of one flow, because only a scan can show that. A later one has an image, so
/// it is valid as long as [`dirty`] sees every image with it.
#[derive(Default)]
pub(crate) struct NoVeto(AtomicBool);

/// The keys of the rows of `copy` whose [`CopyPlan::copied_cells`] the images in `logs` may have changed.
pub(crate) fn with_written_cells(
    conn: &Connection,
    copy: &CopyPlan,
    logs: &[Images<'_>],
) -> Result<RowBuffer, DbError> {
    let mut keys = RowBuffer::default();
    let is_root = |images: &&Images<'_>| {
        !copy.copied_cells.is_empty() && images.log.number == copy.flow.nodes[0].source
    };
    if let Some(images) = logs.iter().find(is_root) {
        let select = images.select(&images.log.source.table.scan.columns());
        keys.read(conn, &format!("{select} AND _dotfill_same = {UNREAD}"), [])?;
    }
    let mut sorted = keys.sorted();
    sorted.dedup();
    Ok(sorted.into_iter().collect())
}

/// The rows of `flow` that need a slice because of the images in `logs`. The caller must hold one snapshot.
pub(crate) fn dirty(
    conn: &Connection,
    sources: &Sources,
    flow: &Flow,
    logs: &[Images<'_>],
    no_veto: &NoVeto,
) -> Result<Dirty, DbError> {
    dirty_by(conn, sources, flow, logs, (no_veto, &|_, _| Ok(None)))
}

/// As [`dirty`], with the help of `find`.
pub(crate) fn dirty_by(
    conn: &Connection,
    sources: &Sources,
    flow: &Flow,
    logs: &[Images<'_>],
    (no_veto, find): (&NoVeto, Finder<'_>),
) -> Result<Dirty, DbError> {
    let dirty = find_dirty(conn, sources, flow, logs, (no_veto, find));
    if !matches!(dirty, Ok(Dirty::Values(_))) {
        no_veto.0.store(false, Relaxed);
    }
    dirty
}

fn find_dirty(
    conn: &Connection,
    sources: &Sources,
    flow: &Flow,
    logs: &[Images<'_>],
    (no_veto, find): (&NoVeto, Finder<'_>),
) -> Result<Dirty, DbError> {
    let (mut values, mut queries) = (RowBuffer::default(), 0);
    let mut concerned = flow
        .nodes
        .iter()
        .enumerate()
        .filter_map(|(at, node)| {
            Some((at, node, logs.iter().find(|images| images.log.number == node.source)?))
        })
        .peekable();
    if concerned.peek().is_none() {
        return Ok(Dirty::Values(values));
    }
    if !no_veto.0.swap(true, Relaxed) && flow.is_vetoed(conn, sources)? {
        return Ok(Dirty::All);
    }
    for (at, node, images @ Images { log, .. }) in concerned {
        if flow.is_whole() || node.reach == Reach::Any && log.may_have_been_empty(conn, node)? {
            return Ok(Dirty::All);
        }
        let dependents = images
            .concerning(conn, flow, node, find)
            .and_then(|images| flow.find_dependents(sources, (at, &images), find));
        let is_all = match dependents {
            _ if node.reach == Reach::Any => Ok(false),
            Err(error) => Err(error),
            Ok(Dependents::All(sql)) => conn.has(WHAT, &sql, []),
            Ok(Dependents::Values(sql)) => {
                queries += 1;
                // A value that has changed on its way here would select no row.
                values.read(conn, &format!("{sql} LIMIT {DIRTY_MAX}"), []).and_then(|()| {
                    Ok(values.len() >= DIRTY_MAX
                        || utf16::returns_invalid(conn, &sql, flow.partition_key.len())?)
                })
            }
        };
        // An expression can fail for a row that the statement itself would pass over.
        if is_all.or_else(|error| if error.is_row_error() { Ok(true) } else { Err(error) })? {
            return Ok(Dirty::All);
        }
    }
    let mut sorted = values.sorted();
    if queries > 1 {
        sorted.dedup();
    }
    Ok(Dirty::Values(sorted.into_iter().collect()))
}
