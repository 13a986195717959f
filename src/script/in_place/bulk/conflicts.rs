//! Keeps a statement that resolves conflicts from searching a large b-tree of the workspace at random.
//!
//! Its proposals first wait in `_dotfill_waiting`. Then `SQLite` stores them in one of two ways:
//! - If the table's own key is its only unique one, they are *sorted* by it. Those with equal keys keep their order.
//! - If the table assigns rowids, they keep their order, and its unique indexes become partial. These have only the
//!   *contested* keys: those that may occur twice. The index of the twin would reveal a conflict that this has missed,
//!   unless another key removes one of the two rows. So `REPLACE` takes this way only with a single key.

use rusqlite::functions::FunctionFlags;
use rusqlite::types::{ToSqlOutput, Value, ValueRef};
use rusqlite::{Connection, params_from_iter};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::keyless::without_keys;
use super::workspace::{WHAT, read_source, source_value};
use super::{Fill, rows};
use crate::analyse::Batched;
use crate::analyse::order::assigns_ids;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::replace::Collisions;
use crate::db::{DbError, Doing, KeyKind, Sql, Table};
use crate::job::btree::twin::Index;
use crate::statement::key::{Key, values};
use crate::text::clauses::{Body, Upsert};
use crate::text::parsed::ParsedSql;

/// The size of each of the two filters: 8 MiB. Of 6 million single keys, a few percent pass for contested.
const FILTER_WORDS: usize = 1 << 20;

/// Takes the rowid under which a proposal has waited, the key of its source row, and its new values.
type Store<'s> = &'s mut dyn FnMut(i64, &Key, &[u8]) -> Result<(), DbError>;

/// Proposals that wait.
pub(super) struct Waiting {
    way: Way,
    insert_sql: String,
}

enum Way {
    /// With the place of each term of the key in a proposal.
    Sorted(Vec<usize>),
    Contested(Contested),
}

struct Contested {
    /// Each unique index, with those of its columns that the statement gives, and their places in a proposal.
    keys: Vec<(Index, Vec<(String, usize)>)>,
    /// The definition of the table without them, and the statement that stores a proposal there.
    definition: String,
    store_sql: String,
    /// Bloom filters of the keys that have occurred once, and twice.
    once: Vec<u64>,
    twice: Vec<u64>,
}

/// What the workspace needs in place of the table's own definitions and of the statement.
pub(super) struct Substitutes {
    pub definitions: Vec<String>,
    pub store_sql: String,
}

/// The word and the bits of a key of index `number` in a filter. Equal keys have the same, under any affinity and any of
/// `SQLite`'s collations.
#[expect(clippy::cast_precision_loss, reason = "different keys may have the same hash")]
fn locate<'v>(number: u64, key: impl Iterator<Item = ValueRef<'v>>) -> (usize, u64) {
    let hash = key.fold(number, |seed, value| {
        let of_number = |number: f64| xxh3_64_with_seed(&(number + 0.0).to_le_bytes(), seed);
        match value {
            ValueRef::Null => seed,
            ValueRef::Integer(whole) => of_number(whole as f64),
            ValueRef::Real(real) => of_number(real),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                let bytes = bytes.trim_ascii();
                let parsed = std::str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
                parsed
                    .map_or_else(|| xxh3_64_with_seed(&bytes.to_ascii_lowercase(), seed), of_number)
            }
        }
    });
    let bits = [0, 6, 12].iter().fold(0, |bits, shift| bits | 1_u64 << (hash >> shift & 63));
    (usize::try_from(hash >> 32).unwrap_or(0) % FILTER_WORDS, bits)
}

impl Contested {
    fn plan(
        live: &Connection,
        (fill, batched): (&Fill, &Batched),
        definition: &str,
    ) -> Result<Option<Self>, DbError> {
        let (table, written) = (&fill.table, batched.written_columns());
        if batched.may_replace() && count_keys(fill, batched) > 1 {
            return Ok(None);
        }
        let mut keys = Vec::new();
        for index in fill.storage.indexes.iter().filter(|index| index.is_unique) {
            let sql = "SELECT name FROM pragma_index_info(?1)";
            let names =
                live.all(WHAT, sql, [&index.name], |row| row.get::<_, Option<String>>(0))?;
            let Some(names) = names.into_iter().collect::<Option<Vec<_>>>() else {
                return Ok(None);
            };
            let place =
                |name: &String| Some((name.clone(), written.iter().position(|it| it == name)?));
            let given: Vec<_> = names.iter().filter_map(place).collect();
            if given.is_empty() || updates_any(batched, &table.with_bases(&names)) {
                return Ok(None);
            }
            keys.push((index.clone(), given));
        }
        let mut clauses = batched.clauses.clone();
        if let Body::Insert { upsert, .. } = &mut clauses.body
            && !upsert.is_empty()
        {
            let ([(_, columns)], 1) = (&keys[..], count_keys(fill, batched)) else {
                return Ok(None);
            };
            let Some(without) = without_target(upsert, &columns[0].0) else { return Ok(None) };
            *upsert = without;
        }
        let definition =
            without_keys(definition, table, true).filter(|_| !table.resolves_conflicts);
        Ok(definition.map(|definition| Self {
            keys,
            definition,
            store_sql: batched.query.store_sql(&clauses),
            once: vec![0; FILTER_WORDS],
            twice: vec![0; FILTER_WORDS],
        }))
    }

    /// Counts the keys of a row, in which `value` finds a column by its name or by its place in a proposal.
    fn count<'v>(&mut self, value: impl Fn(&(String, usize)) -> Option<ValueRef<'v>>) {
        for ((_, columns), number) in self.keys.iter().zip(0..) {
            let (word, bits) = locate(number, columns.iter().filter_map(&value));
            if self.once[word] & bits == bits {
                self.twice[word] |= bits;
            }
            self.once[word] |= bits;
        }
    }

    /// Counts the earlier rows of `table`, and has `conn` tell the contested keys.
    fn finish(
        mut self,
        conn: &Connection,
        live: &Connection,
        table: &Table,
    ) -> Result<Substitutes, DbError> {
        rows::scan(live, table, &mut |_, row| {
            self.count(|(name, _)| {
                values(row).nth(table.stored_columns().position(|column| column.name == *name)?)
            });
            Ok(())
        })?;
        let twice = self.twice;
        let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
        conn.create_scalar_function(
            "_dotfill_contested",
            -1,
            FunctionFlags::SQLITE_UTF8 | flags,
            move |call| {
                let (word, bits) = locate(call.get(0)?, (1..call.len()).map(|at| call.get_raw(at)));
                Ok(twice[word] & bits == bits)
            },
        )
        .doing(WHAT)?;
        let indexes = self.keys.iter().enumerate().map(|(number, (index, columns))| {
            let terms = list(index.terms.iter().map(|(term, _)| term.clone()));
            let own =
                index.condition.as_ref().map_or(String::new(), |sql| format!(" AND ({sql}\n)"));
            let columns = list(columns.iter().map(|(name, _)| ident(name)));
            format!(
                "CREATE UNIQUE INDEX _dotfill_unique_{number} ON {} ({terms}) \
                 WHERE _dotfill_contested({number}, {columns}){own}",
                table.sql()
            )
        });
        let definitions = std::iter::once(self.definition).chain(indexes).collect();
        Ok(Substitutes { definitions, store_sql: self.store_sql })
    }
}

/// The number of unique keys in which proposals can collide.
fn count_keys(fill: &Fill, batched: &Batched) -> usize {
    let table = &fill.table;
    let is_rowid = |name: &String| {
        table.column(name).is_none()
            || table.key_kind == KeyKind::Integer && *name == table.key[0].name
    };
    let gives_key =
        table.key_kind == KeyKind::WithoutRowid || batched.written_columns().iter().any(is_rowid);
    fill.storage.indexes.iter().filter(|index| index.is_unique).count() + usize::from(gives_key)
}

/// Whether the proposals form groups, each with one key, that cannot affect each other.
pub(super) fn has_separate_groups(
    live: &Connection,
    (fill, batched): (&Fill, &Batched),
) -> Result<bool, DbError> {
    Ok(count_keys(fill, batched) <= 1
        && !updates_any(batched, Collisions::all(live, &fill.table)?.columns()))
}

fn updates_any(batched: &Batched, columns: &[String]) -> bool {
    let mut updated = batched.writes().flat_map(|(_, writes)| &writes.updates);
    updated.any(|name| name.eq_ignore_ascii_case("rowid") || columns.contains(name))
}

/// A single `upsert` clause without its target, if that is missing or has `column`. It would not match a partial index.
fn without_target(upsert: &str, column: &str) -> Option<String> {
    let Upsert { target, action } = Upsert::parse(upsert)?;
    let is_its = target.is_empty() || ParsedSql::new(target).mentions(&[column]);
    is_its.then(|| format!("ON CONFLICT {action}"))
}

/// The places of the key's terms in a proposal, if only proposals with equal keys affect each other.
fn find_sole_key(fill: &Fill, batched: &Batched) -> Option<Vec<usize>> {
    let written = batched.written_columns();
    let names: Vec<String> = fill.table.key.iter().map(|key| key.name.clone()).collect();
    let is_sole =
        fill.storage.indexes.iter().all(|index| !index.is_unique) && !updates_any(batched, &names);
    names.iter().map(|name| written.iter().position(|it| it == name).filter(|_| is_sole)).collect()
}

impl Waiting {
    /// Prepares the workspace `conn`. Returns `None` if neither way suits the statement.
    pub fn create(
        (conn, live): (&Connection, &Connection),
        (fill, batched): (&Fill, &Batched),
        definition: &str,
    ) -> Result<Option<Self>, DbError> {
        let Body::Insert { columns, select, .. } = &batched.clauses.body else {
            return Ok(None);
        };
        let table = &fill.table;
        let way = if table.key_kind == KeyKind::Rowid || assigns_ids(table, columns, select) {
            Contested::plan(live, (fill, batched), definition)?.map(Way::Contested)
        } else {
            find_sole_key(fill, batched).map(Way::Sorted)
        };
        let Some(way) = way else { return Ok(None) };
        let (mut columns, mut count) = ("source, proposal".to_owned(), 2);
        if let Way::Sorted(places) = &way {
            (columns, count) =
                (format!("{columns}, {}", table.scan_declarations('k')), count + places.len());
            // Such a key becomes the next rowid or a default, and so meets other proposals.
            if table.key_kind == KeyKind::Integer || batched.may_replace() {
                columns = (1..=places.len())
                    .fold(columns, |sql, at| format!("{sql}, CHECK (k{at} NOTNULL)"));
            }
        }
        conn.execute_batch(&format!("CREATE TABLE _dotfill_waiting ({columns})")).doing(WHAT)?;
        let insert_sql = format!("INSERT INTO _dotfill_waiting VALUES ({})", parameters(count));
        Ok(Some(Self { way, insert_sql }))
    }

    pub fn add(&mut self, conn: &Connection, source: &Key, proposal: &[u8]) -> Result<(), DbError> {
        let places = match &mut self.way {
            Way::Sorted(places) => &places[..],
            Way::Contested(contested) => {
                contested.count(|(_, place)| values(proposal).nth(*place));
                &[]
            }
        };
        let key = places.iter().filter_map(|place| values(proposal).nth(*place));
        let rest = std::iter::once(ValueRef::Blob(proposal)).chain(key).map(ToSqlOutput::Borrowed);
        let row = std::iter::once(source_value(source)).chain(rest);
        conn.run(WHAT, &self.insert_sql, params_from_iter(row)).map(drop)
    }

    /// Ends the wait. Returns what the workspace needs, and the order for [`replay`].
    pub fn finish(
        self,
        (conn, live): (&Connection, &Connection),
        table: &Table,
    ) -> Result<(Option<Substitutes>, String), DbError> {
        Ok(match self.way {
            Way::Sorted(_) => (None, format!("{}, rowid", table.scan.over('k').order())),
            Way::Contested(contested) => {
                (Some(contested.finish(conn, live, table)?), "rowid".to_owned())
            }
        })
    }
}

/// Shows the proposals that have waited, in this `order`.
pub(super) fn replay(conn: &Connection, order: &str, store: Store<'_>) -> Result<(), DbError> {
    let sql = format!("SELECT source, proposal, rowid FROM _dotfill_waiting ORDER BY {order}");
    let mut statement = conn.prepare(&sql).doing(WHAT)?;
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next().doing(WHAT)? {
        let proposal = row.get_ref(1).and_then(|value| Ok(value.as_blob()?));
        store(row.get(2).doing(WHAT)?, &read_source(row).doing(WHAT)?, proposal.doing(WHAT)?)?;
    }
    Ok(())
}

/// The new values of a proposal, given those or the rowid under which it has waited.
pub(super) fn find_proposal(conn: &Connection, stored: Value) -> Result<Vec<u8>, DbError> {
    match stored {
        Value::Blob(values) => Ok(values),
        rowid => {
            conn.value(WHAT, "SELECT proposal FROM _dotfill_waiting WHERE rowid = ?1", [rowid])
        }
    }
}
