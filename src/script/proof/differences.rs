//! The rows in which the two sides differ. They are kept in a private database, because they may be all rows.

use rusqlite::Connection;

use super::WHAT;
use super::subject::{Source, Stored, Subject};
use crate::db::quote::{ident, list, shown};
use crate::db::{self, Datum, Doing, Position, Sql};
use crate::job::error::Result;

/// The most columns that one description names, and the most characters of a value there.
const COLUMNS_SHOWN: usize = 8;
const VALUE_CHARS: usize = 200;

pub(crate) struct Differences {
    conn: Connection,
    tables: Vec<Described>,
}

struct Described {
    table: String,
    columns: Vec<String>,
    /// The places of the columns that were compared.
    compared: Vec<usize>,
    /// Whether two rows with the same key are two versions of one row.
    has_key: bool,
    /// What a row is called.
    noun: &'static str,
}

/// One row that differs, or that only one side has.
pub(crate) struct Difference<'d> {
    /// The name of its table after the file.
    pub table: &'d str,
    pub columns: &'d [String],
    /// Its key, as SQL literals.
    pub key: String,
    /// Its values in the plain result, and in what the switch would leave. Both are `None` if no row can be named.
    pub rows: [Option<Vec<Datum>>; 2],
    /// How it differs, with both values.
    pub description: String,
}

impl Differences {
    pub(super) fn new() -> Result<Self> {
        let conn = db::open_private("").doing(WHAT)?;
        let sql = "PRAGMA journal_mode = OFF; CREATE TABLE suspects (hash, side, first, key, row); \
                   CREATE TABLE unmatched (described, side, key, row)";
        conn.execute_batch(sql).doing(WHAT)?;
        Ok(Self { conn, tables: Vec::new() })
    }

    /// Adds the rows of `subject` that only one of the two `sides` has.
    pub(super) fn add(
        &mut self,
        table: &str,
        subject: &Subject,
        sides: [&dyn Source; 2],
    ) -> Result<()> {
        let (references, layout) = (&subject.references, &subject.layout);
        let (plain, switched) =
            (sides[0].digest(subject, references)?, sides[1].digest(subject, references)?);
        let (places, all) =
            (subject.compared(references), (0..layout.columns.len()).collect::<Vec<_>>());
        let mut buffers = [Vec::new(), Vec::new()];
        self.conn.execute_batch("BEGIN").doing(WHAT)?;
        let mut insert = self
            .conn
            .prepare_cached("INSERT INTO suspects VALUES (?1, ?2, ?3, ?4, ?5)")
            .doing(WHAT)?;
        for (side, source) in sides.into_iter().enumerate() {
            source.read(subject, references, &mut |row| {
                let [one, other] = &mut buffers;
                let Some(hash) = plain.suspects(&switched, row.pick(&places, one)) else {
                    return Ok(());
                };
                let key = row.pick(&layout.key, one);
                let first = Datum::decode(key).map(|(value, _)| value);
                insert
                    .execute((hash.to_le_bytes(), side, first, key, row.pick(&all, other)))
                    .map(drop)
            })?;
        }
        let sql = "INSERT INTO unmatched SELECT ?1, side, key, row FROM (SELECT *, \
                   row_number() OVER (PARTITION BY hash, side) AS n, sum(1 - side) OVER same AS plain, sum(side) OVER same AS switched \
                   FROM suspects WINDOW same AS (PARTITION BY hash)) WHERE n > iif(side, plain, switched) ORDER BY first, key, side";
        self.conn.run(WHAT, sql, [self.tables.len()])?;
        self.conn.execute_batch("DELETE FROM suspects; COMMIT").doing(WHAT)?;
        let is_search = matches!(subject.stored, Stored::Search(_));
        let is_compared = |at: &usize| !subject.open.contains(at);
        self.tables.push(Described {
            table: table.to_owned(),
            columns: layout.columns.clone(),
            compared: all.into_iter().filter(is_compared).collect(),
            has_key: !is_search && layout.key.iter().all(|at| places.contains(at)),
            noun: if is_search { "entry" } else { "row" },
        });
        Ok(())
    }

    /// Adds a table that the file changes, although the switch would not.
    pub(super) fn add_untouched(&mut self, table: &str) -> Result<()> {
        self.conn.run(
            WHAT,
            "INSERT INTO unmatched VALUES (?1, 0, x'', NULL)",
            [self.tables.len()],
        )?;
        let (columns, compared) = Default::default();
        self.tables.push(Described {
            table: table.to_owned(),
            columns,
            compared,
            has_key: false,
            noun: "row",
        });
        Ok(())
    }

    /// Shows each difference, table by table in the order of the keys.
    pub fn each(&self, see: &mut dyn FnMut(Difference<'_>) -> Result<()>) -> Result<()> {
        type Unmatched = (usize, usize, Vec<u8>, Option<Vec<u8>>);
        let mut select = self.conn.prepare("SELECT * FROM unmatched ORDER BY rowid").doing(WHAT)?;
        let mut all = select.query_map([], |row| Unmatched::try_from(row)).doing(WHAT)?.peekable();
        while let Some((at, side, key, row)) = all.next().transpose().doing(WHAT)? {
            let (described, mut rows) = (&self.tables[at], [None, None]);
            let values = |bytes: &[u8]| Position::decode(bytes).map(|position| position.0);
            let is_partner = |next: &rusqlite::Result<Unmatched>| {
                described.has_key
                    && next
                        .as_ref()
                        .is_ok_and(|next| (next.0, next.1, &next.2) == (at, side + 1, &key))
            };
            if let Some(Ok((.., partner))) = all.next_if(is_partner) {
                rows[1] = partner.as_deref().and_then(values);
            }
            rows[side] = row.as_deref().and_then(values);
            let key = values(&key).map_or_else(String::new, |key| Position(key).to_string());
            let description = described.describe(&rows);
            see(Difference {
                table: &described.table,
                columns: &described.columns,
                key,
                rows,
                description,
            })?;
        }
        Ok(())
    }
}

impl Described {
    fn describe(&self, rows: &[Option<Vec<Datum>>; 2]) -> String {
        let (noun, places) = (self.noun, self.compared.iter().copied());
        let values = |row: &[Datum], places: &[usize]| {
            let pair =
                |at: &usize| format!("{} = {}", ident(&self.columns[*at]), abbreviated(&row[*at]));
            let more = (places.len() > COLUMNS_SHOWN).then(|| "..".to_owned());
            list(places.iter().take(COLUMNS_SHOWN).map(pair).chain(more))
        };
        match rows {
            [Some(plain), Some(switched)] => {
                let differs = |at: &usize| {
                    db::encoded(&plain[*at..=*at]) != db::encoded(&switched[*at..=*at])
                };
                let differing: Vec<usize> = places.filter(differs).collect();
                if differing.is_empty() {
                    return format!(
                        "it refers to other rows than in one go: {}",
                        values(switched, &self.compared)
                    );
                }
                format!(
                    "the file in one go gives {}, and the switch would give {}",
                    values(plain, &differing),
                    values(switched, &differing)
                )
            }
            [Some(plain), None] => {
                format!(
                    "the file in one go gives the {noun} {}, which the switch would not give",
                    values(plain, &self.compared)
                )
            }
            [None, Some(switched)] => {
                format!(
                    "the switch would give the {noun} {}, which the file in one go does not give",
                    values(switched, &self.compared)
                )
            }
            [None, None] => "the file in one go changes it, and the switch would not".to_owned(),
        }
    }
}

fn abbreviated(value: &Datum) -> String {
    let text = value.to_string();
    let end = text.char_indices().nth(VALUE_CHARS).map(|(end, _)| end);
    end.map_or_else(|| text.clone(), |end| format!("{}..", &text[..end]))
}

impl Difference<'_> {
    /// The table, the row and both values, for a message.
    pub fn summary(&self) -> String {
        let row = if self.key.is_empty() {
            String::new()
        } else {
            format!(", row ({})", shown(&self.key))
        };
        format!(
            "table {}{row}: {}",
            ident(self.table),
            crate::db::quote::visible(&self.description, &[])
        )
    }
}
