//! Finds out under the write lock whether an index has got its first NULL since it was searched for one.
//! Such an entry lies in a page that was written since, and decides which [holder](super::holder) may take the index.

use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, params_from_iter};

use super::entry::{self, Encoding};
use super::layout::{Layout, close_imposters};
use super::schema::Object;
use crate::db::quote::all;
use crate::db::raw_pages::RawPages;
use crate::db::{DbError, Sql, WalMark, record};
use crate::pages::format::{Shape, read_u16};
use crate::pages::{self, Format, PageSource};

const WHAT: &str = "look for a NULL in an index";

/// Returns false only if no commit since `mark` has given the index `name` an entry with a NULL.
pub(super) fn may_have_got_null(
    conn: &Connection,
    name: &str,
    layout: &Layout,
    mark: WalMark,
) -> Result<bool, DbError> {
    let index = Object::existing(conn, name)?;
    let nullable = "SELECT 1 FROM pragma_index_xinfo(?1) WHERE key \
                    AND cid NOT IN (SELECT cid FROM pragma_table_xinfo(?2) WHERE \"notnull\")";
    if !conn.has(WHAT, nullable, [&index.name, &index.table])? {
        return Ok(false);
    }
    let Some(mut written) = mark.pages_written(conn) else { return Ok(true) };
    if written.is_empty() || !RawPages::are_available() {
        return Ok(!written.is_empty());
    }
    let page_count: u32 = conn.setting("page_count")?;
    written.retain(|page| *page <= page_count);
    written.sort_unstable();
    written.dedup();

    let (format, encoding) = (Format::of(conn)?, Encoding::of(conn)?);
    let mut page = vec![0; format.page_bytes];
    let mut suspects = Vec::new();
    for number in written {
        pages::pages_of(conn)?.read(number, &mut page)?;
        // A page belongs to one b-tree, so one of its entries answers for all.
        match find_record_with_null(&page[..format.usable_bytes], layout.fields) {
            Some(stored) if record::values(stored).count() == layout.fields => {
                let mut suspect = Vec::new();
                record::values(stored).for_each(|value| encoding.push_stored(value, &mut suspect));
                suspects.push(suspect);
            }
            Some(_) => return Ok(true),
            None => {}
        }
    }
    if suspects.is_empty() {
        return Ok(false);
    }
    let is_same =
        all((0..layout.fields).map(|at| format!("c{at} IS {}", encoding.parameter(at + 1))));
    let search = format!("SELECT 1 FROM {} WHERE {is_same}", layout.open(conn, index.root_page)?);
    let mut is_found = false;
    for suspect in &suspects {
        let values = params_from_iter(entry::values(suspect).map(ToSqlOutput::Borrowed));
        is_found = is_found || conn.has(WHAT, &search, values)?;
    }
    close_imposters(conn).map(|()| is_found)
}

/// The part in `page` of an index record that has so many `fields` and a NULL, or whose header continues elsewhere.
fn find_record_with_null(page: &[u8], fields: usize) -> Option<&[u8]> {
    let shape = Shape::of(page[0]).filter(|shape| !shape.has_rowids)?;
    (0..read_u16(page, 3)?).find_map(|at| {
        let cell = shape.cell(page, read_u16(page, shape.header_bytes() + 2 * at)?, page.len())?;
        let stored = &page[cell.local];
        let count = record::serial_types(stored).count();
        (count == 0 || count == fields && record::serial_types(stored).any(|kind| kind == 0))
            .then_some(stored)
    })
}
