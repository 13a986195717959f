//! Merges the partly empty pages of tables and indexes, one b-tree and one run of leaves at a time.
//!
//! It needs no trigger, and so is also safe for the shadow tables of FTS5 and R-trees. A trigger
//! on one of those would make the whole schema unreadable for a connection in defensive mode.

use super::survey::{self, TableSpace, packable_bytes};
use super::{PACKING, in_snapshot, next_batch_pages};
use crate::db::schema::Objects;
use crate::db::{DbError, Sql};
use crate::job::error::Result;
use crate::job::pace::Batch;
use crate::job::upkeep::Upkeep;
use crate::pages::access::{Pages, Purpose};
use crate::pages::{LeafPath, Merge};

/// The application's writes can shift the path of a pass, which then misses some leaves.
const PASSES_MAX: u32 = 3;
/// Another pass follows if it would return so large a part of what the first was expected to.
const MISSED_DIVISOR: u64 = 20;
/// The leaves that one snapshot reads while it looks for partly empty ones.
const SEEK_BYTES: u32 = 512 << 10;
/// The most leaves of one transaction, which fit the connection's cache with their successors.
const RUN_BYTES_MAX: u64 = 4 << 20;

/// Packs the `tables` that are not skipped. Returns false if it ends early, because the job has
/// written `bytes_max`.
pub(super) fn run(job: &mut Upkeep<'_>, tables: &[TableSpace], bytes_max: u64) -> Result<bool> {
    let expected = packable_bytes(tables);
    if expected == 0 {
        return Ok(true);
    }
    pass(job, tables, bytes_max)?;
    for _ in 1..PASSES_MAX {
        if !job.pace.has_company() || job.pace.bytes_written() >= bytes_max {
            break;
        }
        let left = survey::tables(job.session.conn(), survey::THOROUGH_LEAVES)?;
        if packable_bytes(&left) <= expected / MISSED_DIVISOR {
            break;
        }
        pass(job, &left, bytes_max)?;
    }
    Ok(job.pace.bytes_written() < bytes_max)
}

fn pass(job: &mut Upkeep<'_>, tables: &[TableSpace], bytes_max: u64) -> Result<()> {
    let mut trees = tables.iter().flat_map(|table| &table.trees);
    job.pace.stage(PACKING, 0, trees.clone().map(|(_, leaves)| leaves).sum());
    trees.try_for_each(|(name, _)| {
        Tree { name, known: None, path: LeafPath::new() }.pack(job, bytes_max)
    })
}

/// One pass over a b-tree.
struct Tree<'t> {
    name: &'t str,
    /// A version of the schema, and the root that the tree has in it.
    known: Option<(u32, u32)>,
    path: LeafPath,
}

impl Tree<'_> {
    /// Takes the write lock only where a snapshot, or the previous run, has shown a gain.
    fn pack(&mut self, job: &mut Upkeep<'_>, bytes_max: u64) -> Result<()> {
        let mut expects_gain = false;
        // The application may append leaves faster than a paced pass reads them.
        let mut leaves_left = 2 * job.session.conn().setting::<u64>("page_count")?;
        while leaves_left > 0 && job.pace.bytes_written() < bytes_max {
            let merge = if expects_gain { self.write(job)? } else { self.seek(job)? };
            let Some(merge) = merge else { return Ok(()) };
            let has_only_found = merge.frees_pages() && !expects_gain;
            expects_gain = merge.frees_pages();
            if has_only_found {
                continue;
            }

            let leaves = merge.leaves as u64;
            job.pace.passed(leaves - u64::from(merge.next.is_some()));
            leaves_left = leaves_left.saturating_sub(leaves);
            let Some(next) = merge.next else { return Ok(()) };
            self.path = next;
        }
        Ok(())
    }

    fn seek(&mut self, job: &mut Upkeep<'_>) -> Result<Option<Merge>> {
        job.before_snapshot()?;
        in_snapshot(job.session.conn(), |pages| {
            Ok(self.plan(pages, (SEEK_BYTES / pages.header.page_bytes).into())?)
        })
    }

    fn write(&mut self, job: &mut Upkeep<'_>) -> Result<Option<Merge>> {
        let leaves_max = next_batch_pages(job)?.min(RUN_BYTES_MAX / job.pace.wal.bytes(1));
        let done = job.session.transact_again(|conn| {
            let pages = Pages::open(conn, Purpose::Shrinking)?;
            let merge = self.plan(&pages, leaves_max)?;
            merge.iter().try_for_each(|merge| merge.apply(&pages))?;
            Ok(merge)
        })?;
        let merged = done.value.as_ref().filter(|merge| merge.frees_pages());
        let leaves = merged.map_or(0, |merge| merge.leaves as u64);
        Ok(job.pace.after_commit(done, Batch::rows(leaves)))
    }

    /// `None` if the application has dropped the tree.
    fn plan(&mut self, pages: &Pages<'_>, leaves_max: u64) -> Result<Option<Merge>, DbError> {
        let version = pages.header.schema_version;
        if self.known.is_none_or(|(known, _)| known != version) {
            // No query can spell a name that is not UTF-8.
            let all = Objects::of(pages.conn);
            let some = if self.name.contains(char::REPLACEMENT_CHARACTER) {
                all
            } else {
                all.named(self.name)
            };
            let tree = some.trees()?.into_iter().find(|tree| tree.name.as_str() == self.name);
            self.known = tree.map(|tree| (version, tree.root())).filter(|(_, root)| *root > 1);
        }
        let Some((_, root)) = self.known else { return Ok(None) };
        let leaves_max = usize::try_from(leaves_max).unwrap_or(usize::MAX);
        Merge::plan(pages, root, &self.path, leaves_max).map(Some)
    }
}
