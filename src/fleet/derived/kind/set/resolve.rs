//! A change of kind `or_set`, resolved against one database: every refusal that can be known before
//! anything is written is found here.

use rusqlite::Connection;

use super::clocks::is_copy_complete;
use super::earlier::is_earlier_view;
use super::notes::replaceable;
use super::tables::{SetTables, check_adds, check_removes};
use super::{OldForm, SetTarget};
use crate::db::crdt::Layout;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::{ident, list};
use crate::db::relation;
use crate::db::{Doing, Table};
use crate::derived::kind::resolve::{At, Origin, known_environment};
use crate::exchange::digest::dot::DotDeriver;
use crate::job::error::{Result, RunError};
use crate::job::state::ModeRow;
use crate::migration::{Malformed, OrSetChange, SetSource};

/// What a refusal needs to know.
struct Case<'m> {
    conn: &'m Connection,
    at: At<'m>,
    change: &'m OrSetChange,
}

/// Resolves a set. A replica whose adds come from deltas may lack the old form.
pub fn resolve_set(
    conn: &Connection,
    at: At<'_>,
    change: &OrSetChange,
    origin: Origin,
) -> Result<SetTarget> {
    let (case, id) = (Case { conn, at, change }, at.0.id.as_str());
    known_environment(conn)?;
    let mut table = case.table("table", &change.table)?;
    table.walk_by_key();
    case.check_key(&table)?;
    if origin == Origin::Rows {
        case.refuse_null_keys(&table)?;
    }
    let (old, old_update) = match case.old_form(&table) {
        Err(RunError::Unfit { .. }) if origin == Origin::Deltas => {
            (as_named(change, &table), String::new())
        }
        old => old?,
    };
    let (tables, layout) = case.tables(&table, CrTable::find(conn, &table)?.is_some())?;
    if let Some([kind, ..]) = relation(conn, &change.view)?.filter(|[kind, ..]| kind != "view") {
        let problem = format!("{} is a {kind} here, not a view", ident(&change.view));
        return Err(at.refused("view", problem, "give the view a name of its own"));
    }
    let replaceable =
        if old_update.is_empty() { Vec::new() } else { replaceable(conn, &table, &old)? };
    let row = ModeRow::read(conn, id)?;
    Ok(SetTarget {
        n: 0,
        replaceable,
        old,
        old_update,
        adds: change.adds.clone(),
        removes: change.removes.clone(),
        view: change.view.clone(),
        skip_malformed: change.malformed == Malformed::Skip,
        closed: row.closed_in(conn, id)?,
        mode: row.mode,
        has_clock_copy: is_copy_complete(conn, &change.view, !layout.is_plain())?,
        layout,
        dots: DotDeriver::new(id, &change.table, change.source.name()),
        compares: true,
        is_earlier: is_earlier_view(conn, &change.view)?,
        tables,
        table,
    })
}

/// The old form as the file names it.
fn as_named(change: &OrSetChange, objects: &Table) -> OldForm {
    match change.source.clone() {
        SetSource::Column { column, format } => OldForm::Column { column, format },
        SetSource::Table { table, element, key } => {
            let own = || objects.key.iter().map(|key| key.name.to_string()).collect();
            OldForm::Rows { table, element, key: key.unwrap_or_else(own) }
        }
    }
}

impl Case<'_> {
    fn table(&self, key: &str, name: &str) -> Result<Table> {
        self.at.table(key, Table::read(self.conn, name))
    }

    fn check_key(&self, table: &Table) -> Result<()> {
        for key in &table.key {
            let name = ident(&key.name);
            if key.collation != "BINARY" {
                return Err(self.at.refused(
                    "table",
                    format!(
                        "key column {name} of table {} has the collation {}: keys that it treats \
                         as equal would have different dots",
                        table.sql(),
                        key.collation
                    ),
                    "use a key whose columns are compared byte by byte (BINARY)",
                ));
            }
            if ["element", "dot"].iter().any(|own| key.name == *own) {
                return Err(self.at.refused(
                    "table",
                    format!(
                        "key column {name} of table {} has the same name as a column of the table \
                         of adds",
                        table.sql()
                    ),
                    "rename the column: the table of adds has the key columns, element and dot",
                ));
            }
        }
        Ok(())
    }

    /// An object without a key cannot have adds.
    fn refuse_null_keys(&self, table: &Table) -> Result<()> {
        let Some(name) = table.null_key(self.conn)? else { return Ok(()) };
        Err(self.at.refused(
            "table",
            format!("a row of table {} has a NULL in its key column {name}", table.sql()),
            "give every row a key; two rows without one cannot be told apart",
        ))
    }

    /// The old form, and the UPDATE that may change it.
    fn old_form(&self, table: &Table) -> Result<(OldForm, String)> {
        match &self.change.source {
            SetSource::Column { column, format } => {
                let Some(found) = table.column(column) else {
                    let known = list(table.columns.iter().map(|c| c.name.to_string()));
                    return Err(self.at.refused(
                        "source",
                        format!("table {} has no column {}", table.sql(), ident(column)),
                        format!("name the column that holds the old form; there are {known}"),
                    ));
                };
                if table.key.iter().any(|key| key.name == found.name) {
                    return Err(self.at.refused(
                        "source",
                        format!("column {} is part of the key", ident(column)),
                        "name the column that holds the old form",
                    ));
                }
                let update = table.update_of(&[found.name.to_string()]);
                Ok((OldForm::Column { column: found.name.to_string(), format: *format }, update))
            }
            SetSource::Table { table: rows, element, key } => {
                let rows = self.table("source_table", rows)?;
                self.rows(table, &rows, element, key.as_deref())
            }
        }
    }

    fn rows(
        &self,
        table: &Table,
        rows: &Table,
        element: &str,
        key: Option<&[String]>,
    ) -> Result<(OldForm, String)> {
        let find = |toml_key: &str, name: &str| match rows.column(name) {
            Some(column) => Ok(column.name.to_string()),
            None => Err(self.at.refused(
                toml_key,
                format!("table {} has no column {}", rows.sql(), ident(name)),
                match toml_key {
                    "element" => "name its column that holds the element",
                    _ => "name its columns that hold the key: source_key = [\"..\"]",
                },
            )),
        };
        let element = find("element", element)?;
        let own: Vec<String> = table.key.iter().map(|key| key.name.to_string()).collect();
        let names = key.unwrap_or(&own);
        if names.len() != own.len() {
            return Err(self.at.refused(
                "source_key",
                format!("it names {} columns, the key has {}", names.len(), own.len()),
                format!("name one column for each of {}", list(own.iter().cloned())),
            ));
        }
        let key: Vec<String> =
            names.iter().map(|name| find("source_key", name)).collect::<Result<_, _>>()?;
        self.check_index(rows, &key)?;
        let update = rows.update_of(&[&key, std::slice::from_ref(&element)].concat());
        Ok((OldForm::Rows { table: rows.name.to_string(), element, key }, update))
    }

    /// Without an index every look at one object's elements reads the whole table.
    fn check_index(&self, rows: &Table, key: &[String]) -> Result<()> {
        let indexes = "SELECT 1 FROM pragma_index_list(?1) AS l WHERE NOT l.partial AND \
                       (SELECT count(*) FROM pragma_index_info(l.name) AS i \
                        WHERE i.seqno < ?2 AND i.name COLLATE NOCASE IN (SELECT value FROM \
                        json_each(?3))) = ?2";
        let columns = i64::try_from(key.len()).unwrap_or(i64::MAX);
        let names = serde_json::to_string(key).unwrap_or_default();
        let found = self
            .conn
            .prepare(indexes)
            .and_then(|mut s| s.exists(rusqlite::params![rows.name, columns, names]))
            .doing("look for an index of the child table")?;
        let is_rowid = rows.key.len() == 1 && key == [rows.key[0].name.clone()];
        if found || is_rowid {
            return Ok(());
        }
        let columns = list(key.iter().map(|name| ident(name)));
        Err(self.at.refused(
            "source_table",
            format!("table {} has no index that starts with {columns}", rows.sql()),
            format!(
                "CREATE INDEX {} ON {} ({columns})",
                ident(&format!("{}_key", rows.name)),
                rows.sql()
            ),
        ))
    }

    /// The tables of the new form that are there, and where it lives once all are.
    fn tables(&self, table: &Table, replicated: bool) -> Result<(SetTables, Layout)> {
        let change = self.change;
        let mut layout = Layout::Plain;
        let mut tables = SetTables::default();
        for (key, name) in [("adds", &change.adds), ("removes", &change.removes)] {
            let Some([kind, ..]) = relation(self.conn, name)? else { continue };
            if kind != "table" {
                return Err(self.at.refused(
                    key,
                    format!("{} is a {kind} here, not a table", ident(name)),
                    "give the table a name of its own",
                ));
            }
            let found = self.table(key, name)?;
            let problem = match key {
                "adds" => check_adds(&found, table, change),
                _ => check_removes(&found),
            };
            if let Some(problem) = problem {
                return Err(self.at.refused(
                    key,
                    format!("table {} exists and has another shape: {problem}", found.sql()),
                    "`dotfill schema` prints the table that is needed; or give the new one \
                     another name",
                ));
            }
            let cr = CrTable::find(self.conn, &found)?;
            if cr.is_some() != replicated {
                return Err(self.half_replicated(key, &found, table, replicated));
            }
            match (key, cr) {
                ("adds", cr) => {
                    tables.adds = true;
                    layout = cr.map_or(Layout::Plain, Layout::CrSqlite);
                }
                _ => tables.removes = true,
            }
        }
        if replicated && !tables.adds {
            layout = Layout::CrSqlite(CrTable::named(&change.adds));
        }
        Ok((tables, layout))
    }

    fn half_replicated(
        &self,
        key: &str,
        found: &Table,
        table: &Table,
        replicated: bool,
    ) -> RunError {
        let (a, b) = if replicated { (table, found) } else { (found, table) };
        let remedy = if replicated {
            format!(
                "let cr-sqlite replicate it: `SELECT crsql_as_crr('{}')`, or on Corrosion the \
                 schema files",
                found.name
            )
        } else {
            "choose other names for the tables of adds and removes, or replicate both tables"
                .to_owned()
        };
        self.at.refused(
            key,
            format!("table {} is replicated by cr-sqlite, and table {} is not", a.sql(), b.sql()),
            remedy,
        )
    }
}
