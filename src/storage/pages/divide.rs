//! Divides a table into ranges of about equally many rows, whatever its keys are and however the sizes of its rows vary.
//!
//! Every sample takes its rows from these ranges. They are found by position in the b-tree: on each level, some pages
//! stand for their neighbours, and the cells of a leaf say how many rows it stands for. So the time does not grow with
//! the table.
#![expect(clippy::cast_precision_loss, reason = "an estimate")]

use rusqlite::{Connection, params_from_iter};
use xxhash_rust::xxh3::xxh3_64;

use super::access::DEPTH_MAX;
use super::format::{Cell, Shape, read_u16, read_u32};
use super::{Format, PageSource, is_damage, pages_of};
use crate::db::quote::ident;
use crate::db::raw_pages::RawPages;
use crate::db::schema::Objects;
use crate::db::{self, Column, Datum, DbError, KeyKind, Pick, Position, Range, Sql, Table, record};

/// The pages that are read of one level: so many for each range, within these bounds.
const PAGES_PER_RANGE: u64 = 8;
const PAGES_MIN: u64 = 64;
const PAGES_MAX: u64 = 2048;
/// An estimate of a table's rows reads the pages for so many ranges. Counting so many rows takes little longer.
const ESTIMATED_RANGES: u64 = 16;
const COUNTED_ROWS_MAX: u64 = 100_000;

/// Given the rows of a table, returns the number of rows before each cut, in ascending order.
type Cuts<'c> = &'c dyn Fn(u64) -> Vec<u64>;

impl Range {
    /// At most `parts_max` ranges of about equally many rows, and at least `rows_min`. The first range has no beginning
    /// and the last no end, so together they have every row of any snapshot.
    #[doc(hidden, alias = "internal")]
    pub fn dividing(
        conn: &Connection,
        table: &Table,
        rows_min: u64,
        parts_max: u64,
    ) -> Result<Vec<Self>, DbError> {
        // The conversion from UTF-16 changes some keys, so ranges could overlap.
        if !has_exact_positions(conn, table)? {
            return Ok(vec![Self::beyond(None)]);
        }
        Self::cut_at(conn, table, parts_max, &|rows| {
            let parts = (rows / rows_min).clamp(1, parts_max);
            (1..parts).map(|part| bounds(rows, parts, part).start).collect()
        })
    }

    /// At most `runs_max` ranges, whose first `run_rows` rows together are a sample. The first has the oldest rows. Each
    /// other begins anywhere in its share of the table, so as to follow no period of the data. In UTF-16 they may overlap.
    #[doc(hidden, alias = "internal")]
    pub fn for_sample(
        conn: &Connection,
        table: &Table,
        run_rows: u64,
        runs_max: u64,
    ) -> Result<Vec<Self>, DbError> {
        Self::cut_at(conn, table, runs_max, &|rows| {
            let runs = (rows / run_rows).clamp(1, runs_max);
            let shares = (1..runs).map(|run| bounds(rows, runs, run));
            shares.map(|share| pick(share.start..share.end - run_rows + 1)).collect()
        })
    }

    /// The ranges between at most `cuts_max` cuts.
    fn cut_at(
        conn: &Connection,
        table: &Table,
        cuts_max: u64,
        cuts: Cuts<'_>,
    ) -> Result<Vec<Self>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let reads_pages = is_in_stored_order(table)
            && has_exact_positions(conn, table)?
            && RawPages::are_available();
        let by_pages = reads_pages.then(|| find_ends_by_pages(conn, table, cuts_max, cuts));
        let ends = match by_pages {
            Some(Ok(Some(ends))) => ends,
            Some(Err(error)) if !is_damage(&error) => return Err(error),
            // A query also reports damage in the usual words.
            _ => find_ends_by_walk(conn, table, cuts)?,
        };

        let (mut ranges, mut rest) = (Vec::new(), Self::beyond(None));
        for end in ends {
            let range;
            (range, rest) = rest.split_at(end, 0);
            ranges.push(range);
        }
        ranges.push(rest);
        Ok(ranges)
    }
}

impl Table {
    /// The number of its rows: exact for a small table, and otherwise estimated from a few pages.
    #[doc(hidden, alias = "internal")]
    pub fn estimate_rows(&self, conn: &Connection) -> Result<u64, DbError> {
        let estimate = std::cell::Cell::new(0);
        Range::cut_at(conn, self, ESTIMATED_RANGES, &|rows| {
            estimate.set(rows);
            Vec::new()
        })?;
        if estimate.get() > COUNTED_ROWS_MAX { Ok(estimate.get()) } else { self.count_rows(conn) }
    }

    /// The bytes of each stored column in about `count` rows from all over the table.
    #[doc(hidden, alias = "internal")]
    pub fn sample_lengths(&self, conn: &Connection, count: u64) -> Result<Vec<Vec<u64>>, DbError> {
        let length = |column: &Column| format!("ifnull(octet_length({}), 0)", ident(&column.name));
        let lengths: Vec<String> = self.stored_columns().map(length).collect();
        let (ranges, mut rows) = (Range::for_sample(conn, self, 1, count)?, Vec::new());
        let (columns, each) = (lengths.join(", "), count / ranges.len() as u64);
        for range in &ranges {
            let sql = format!("{} LIMIT {each}", self.select(&columns, Pick::Range(range)));
            let bounds = params_from_iter(range.parameters());
            rows.extend(conn.all("measure a table", &sql, bounds, |row| {
                (0..lengths.len()).map(|at| row.get(at)).collect()
            })?);
        }
        Ok(rows)
    }
}

/// The numbers of one of `parts` equal parts of so many numbers.
fn bounds(count: u64, parts: u64, part: u64) -> std::ops::Range<u64> {
    let start = |part: u64| count / parts * part + count % parts * part / parts;
    start(part)..start(part + 1)
}

/// One of `numbers` that seems random, and is the same in every run.
fn pick(numbers: std::ops::Range<u64>) -> u64 {
    let width = numbers.end.saturating_sub(numbers.start).max(1);
    numbers.start + xxh3_64(&numbers.start.to_le_bytes()) % width
}

fn is_in_stored_order(table: &Table) -> bool {
    table.key_kind != KeyKind::Rowid || !table.scan.stable
}

/// Whether the positions of `table` are rowids, or keys in UTF-8.
fn has_exact_positions(conn: &Connection, table: &Table) -> Result<bool, DbError> {
    Ok(table.key_kind != KeyKind::WithoutRowid && is_in_stored_order(table)
        || conn.setting::<String>("encoding")? == "UTF-8")
}

/// The last position of each range but the last.
fn find_ends_by_walk(
    conn: &Connection,
    table: &Table,
    cuts: Cuts<'_>,
) -> Result<Vec<Position>, DbError> {
    let (mut ends, mut before) = (Vec::<Position>::new(), 0);
    for cut in cuts(table.count_rows(conn)?) {
        let (range, rest) = Range::beyond(ends.last().cloned()).cut(conn, table, cut - before)?;
        ends.extend(rest.map(|_| range.through));
        before = cut;
    }
    Ok(ends)
}

/// As [`find_ends_by_walk`]; `None` if a page or a key cannot be decoded.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an estimate")]
fn find_ends_by_pages(
    conn: &Connection,
    table: &Table,
    cuts_max: u64,
    cuts: Cuts<'_>,
) -> Result<Option<Vec<Position>>, DbError> {
    let Some(object) = Objects::tables(conn).named(&table.name).first()? else { return Ok(None) };
    let format = Format::of(conn)?;
    let mut reader = Reader { pages: pages_of(conn)?, format, bytes: vec![0; format.page_bytes] };
    let pages_max = cuts_max.saturating_mul(PAGES_PER_RANGE).clamp(PAGES_MIN, PAGES_MAX);
    let Some(Leaves { leaves, rows_in_interior }) =
        reader.choose_leaves(object.root(), pages_max)?
    else {
        return Ok(None);
    };

    let rows: f64 = leaves.iter().map(Leaf::rows).sum();
    let all = (rows + rows_in_interior).round();
    // The rank of the last row before each cut, among the rows of the leaves.
    let rank = |cut: u64| ((cut as f64 * rows / all).round() - 1.0).max(0.0);
    let mut ranks = cuts(all as u64).into_iter().map(rank).peekable();
    let (mut ends, mut before) = (Vec::new(), 0.0);
    for leaf in leaves {
        while let Some(rank) = ranks.next_if(|rank| rank - before < leaf.rows()) {
            let at = (((rank - before) / leaf.page.weight) as usize).min(leaf.cells - 1);
            let Some(end) = reader.read_position(leaf.page.number, at, table)? else {
                return Ok(None);
            };
            ends.push(end);
        }
        before += leaf.rows();
    }
    ends.dedup();
    Ok(Some(ends))
}

/// A page that stands for `weight` pages of its level.
#[derive(Clone, Copy)]
struct Chosen {
    number: u32,
    weight: f64,
}

struct Leaf {
    page: Chosen,
    cells: usize,
}

impl Leaf {
    fn rows(&self) -> f64 {
        self.page.weight * self.cells as f64
    }
}

struct Leaves {
    /// In the order of the table.
    leaves: Vec<Leaf>,
    /// A table without rowids has rows in its interior pages too.
    rows_in_interior: f64,
}

struct Reader<P> {
    pages: P,
    format: Format,
    /// The page that was read last.
    bytes: Vec<u8>,
}

impl<P: PageSource> Reader<P> {
    /// Descends from `root`, and reads at most `pages_max` pages of each level.
    fn choose_leaves(&mut self, root: u32, pages_max: u64) -> Result<Option<Leaves>, DbError> {
        let mut level = vec![Chosen { number: root, weight: 1.0 }];
        let mut found = Leaves { leaves: Vec::new(), rows_in_interior: 0.0 };
        for _ in 0..DEPTH_MAX {
            let mut children = Vec::new();
            for page in level {
                let Some((shape, cells)) = self.read(page.number)? else { return Ok(None) };
                if shape.is_leaf {
                    found.leaves.extend((cells > 0).then_some(Leaf { page, cells }));
                    continue;
                }
                if !shape.has_rowids {
                    found.rows_in_interior += page.weight * cells as f64;
                }
                let left = (0..cells).map(|at| Some(self.cell(shape, at)?.child));
                for number in left.chain([read_u32(&self.bytes, 8)]) {
                    let Some(number) = number else { return Ok(None) };
                    children.push(Chosen { number, ..page });
                }
            }
            if children.is_empty() {
                return Ok(Some(found));
            }
            level = thin_out(children, pages_max);
        }
        Ok(None)
    }

    /// Returns the kind of a page and the number of its cells. Page 1 belongs to no table of the application.
    fn read(&mut self, number: u32) -> Result<Option<(Shape, usize)>, DbError> {
        self.pages.read(number, &mut self.bytes)?;
        Ok(Shape::of(self.bytes[0]).zip(read_u16(&self.bytes, 3)))
    }

    fn cell(&self, shape: Shape, at: usize) -> Option<Cell> {
        let usable = self.format.usable_bytes;
        let offset = read_u16(&self.bytes, shape.header_bytes() + 2 * at)?;
        shape.cell(&self.bytes[..usable], offset, usable)
    }

    /// The position of row number `at` in a leaf; `None` if its key continues in overflow pages.
    fn read_position(
        &mut self,
        leaf: u32,
        at: usize,
        table: &Table,
    ) -> Result<Option<Position>, DbError> {
        let Some((shape, _)) = self.read(leaf)? else { return Ok(None) };
        let Some(cell) = self.cell(shape, at) else { return Ok(None) };
        if shape.has_rowids {
            return Ok(Some(Position(vec![Datum::Integer(cell.rowid)])));
        }
        let terms = table.scan.terms.len();
        let key: Vec<Datum> =
            record::values(&self.bytes[cell.local]).take(terms).map(Datum::from).collect();
        Ok((key.len() == terms).then_some(Position(key)))
    }
}

/// At most `count` evenly spaced `pages`, which all have the same weight, and stand for the same total.
fn thin_out(pages: Vec<Chosen>, count: u64) -> Vec<Chosen> {
    let all = pages.len() as u64;
    if all <= count {
        return pages;
    }
    let factor = all as f64 / count as f64;
    let middles = (0..count).map(|part| usize::try_from((2 * part + 1) * all / (2 * count)));
    middles.flatten().map(|at| Chosen { weight: pages[at].weight * factor, ..pages[at] }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_rows_of_ranges(conn: &Connection, rows_min: u64, parts_max: u64) -> Vec<u64> {
        let table = Table::read(conn, "t").expect("a table");
        let ranges = Range::dividing(conn, &table, rows_min, parts_max).expect("ranges");
        ranges.iter().map(|range| range.count(conn, &table).expect("a count")).collect()
    }

    #[test]
    fn ranges_that_divide_a_table_have_each_row_once() {
        let ends = "[-9223372036854775808, 0, 1, 9223372036854775807]";
        for (definition, ids, expected) in [
            ("(id INTEGER PRIMARY KEY)", "[]", vec![0]),
            ("(id INTEGER PRIMARY KEY)", "[1, 2, 3]", vec![3]),
            ("(id INTEGER PRIMARY KEY)", ends, vec![2, 2]),
            ("(id TEXT PRIMARY KEY)", "[1, 2, 3, 4, 5]", vec![2, 3]),
            ("(id INTEGER PRIMARY KEY) WITHOUT ROWID", ends, vec![2, 2]),
            ("(id PRIMARY KEY DESC) WITHOUT ROWID", "[1, 2, 3, 4, 5, 6, 7]", vec![2, 2, 3]),
            ("(id COLLATE NOCASE PRIMARY KEY) WITHOUT ROWID", "[1, 2, 3, 4]", vec![2, 2]),
        ] {
            let conn = Connection::open_in_memory().expect("a database");
            let sql = format!(
                "CREATE TABLE t {definition}; INSERT INTO t SELECT value FROM json_each('{ids}')"
            );
            conn.execute_batch(&sql).expect("a table");
            assert_eq!(count_rows_of_ranges(&conn, 2, 3), expected, "{sql}");
        }
    }

    #[test]
    fn ranges_are_about_equal_whatever_the_keys_and_the_sizes_of_rows() {
        let without_rowid = "(id PRIMARY KEY, note) WITHOUT ROWID";
        let integer = "(id INTEGER PRIMARY KEY, note)";
        for (definition, key, width) in [
            (integer, "iif(n = 20000, 1 << 50, n)", "20"),
            (integer, "-(n * n * n)", "20"),
            (integer, "n", "iif(n > 18000, 300, 5)"),
            (without_rowid, "printf('%x', n * 2654435761 % 4294967296)", "20"),
            (without_rowid, "n / 2.0", "iif(n > 18000, 60, 5)"),
            (without_rowid, "printf('%0200d', n)", "5"),
        ] {
            let conn = Connection::open_in_memory().expect("a database");
            conn.execute_batch(&format!(
                "PRAGMA page_size = 512; CREATE TABLE t {definition};
                 WITH numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers LIMIT 20000)
                 INSERT INTO t SELECT {key}, zeroblob({width}) FROM numbers"
            ))
            .expect("a table");
            let rows = count_rows_of_ranges(&conn, 1, 20);
            assert_eq!((rows.len(), rows.iter().sum()), (20, 20_000_u64), "{key}");
            assert!(rows.iter().all(|rows| (500..1600).contains(rows)), "{key}: {rows:?}");
        }
    }

    #[test]
    fn a_sample_follows_no_period_of_the_rows() {
        for definition in ["(id INTEGER PRIMARY KEY)", "(id PRIMARY KEY) WITHOUT ROWID"] {
            let conn = Connection::open_in_memory().expect("a database");
            conn.execute_batch(&format!(
                "CREATE TABLE t {definition};
                 WITH numbers(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM numbers LIMIT 60000)
                 INSERT INTO t SELECT n FROM numbers"
            ))
            .expect("a table");
            let table = Table::read(&conn, "t").expect("a table");
            let runs = Range::for_sample(&conn, &table, 40, 100).expect("ranges");
            let first = |run: &Range| {
                let sql = table.select("id", Pick::Range(run));
                conn.value("read", &sql, params_from_iter(run.parameters())).expect("a row")
            };
            let firsts: Vec<u64> = runs.iter().map(first).collect();
            assert_eq!(firsts.len(), 100);
            assert!(firsts[0] == 0 && firsts[99] > 59_000, "{firsts:?}");
            for period in [2, 10, 100, 600, 1200, 60_000] {
                let early = firsts.iter().filter(|id| *id % period < period / 2).count();
                assert!((35..=65).contains(&early), "{definition}, {period}: {early}");
            }
        }
    }

    #[test]
    fn keys_in_utf16_divide_a_table_only_for_a_sample() {
        let conn = Connection::open_in_memory().expect("a database");
        let sql = "PRAGMA encoding = 'UTF-16'; CREATE TABLE t (id PRIMARY KEY) WITHOUT ROWID;
                   INSERT INTO t VALUES ('a'), (CAST(x'00d8' AS TEXT)), ('b'), ('c')";
        conn.execute_batch(sql).expect("a table");
        assert_eq!(count_rows_of_ranges(&conn, 1, 4), [4]);
        let table = Table::read(&conn, "t").expect("a table");
        assert!(Range::for_sample(&conn, &table, 1, 4).expect("ranges").len() > 1);
    }
}
