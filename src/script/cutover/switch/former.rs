//! Tells the way back of a reversible file what the switch does to each table that exists before it.

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::cutover::analyse::plan::Plan;
use crate::db::{DbError, KeyKind};
use crate::lineage::{Kind, Object, Role};
use crate::reversible::{Former, Keeper, Touched};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::cutover::prefix;

impl Plan {
    /// Called at the beginning of the switch. `None` unless the file is reversible.
    pub(crate) fn keeper(
        &self,
        conn: &Connection,
        ledger: &Ledger,
        steps: &[Step],
    ) -> Result<Option<Keeper>, DbError> {
        if !ledger.needs_way_back() {
            return Ok(None);
        }
        let touched = self.objects.iter_enumerated().filter_map(|(at, object)| {
            let name = object
                .former_name
                .clone()
                .filter(|_| matches!(object.kind, Kind::Table) && !object.is_temporary)?;
            let changes = |role: &Role| match role {
                Role::Rows(rows) => rows.writes.contains(&at),
                Role::Define { object, .. } | Role::DropTable { object } => *object == at,
                _ => false,
            };
            let former = match () {
                () if self.computed.contains(&at) || object.is_dropped && !self.is_small(at) => {
                    Former::Retired(format!("{}old{at}", prefix(ledger.n)))
                }
                () if self.is_small(at) && self.operations.iter().any(|one| changes(&one.role)) => {
                    Former::Small
                }
                () => Former::Unchanged,
            };
            Some(Touched { name: name.into(), former, may_move_rows: self.may_move_rows(object) })
        });
        let disk = ledger.cutover().and_then(|state| state.disk_bytes);
        let bytes = crate::cutover::analyse::survey::without_wal(disk.unwrap_or(0));
        Keeper::begin(conn, ledger, steps, touched.collect(), bytes).map(Some)
    }

    /// Whether the rows of `old` may have other keys after the file, in its own table or in one that has its name then.
    fn may_move_rows(&self, old: &Object) -> bool {
        let Some(source) = old.source else { return false };
        let table = &self.sources[source].table;
        let is_by_rowid =
            table.key_kind == KeyKind::Integer || table.column(&table.key[0].name).is_none();
        let is_heir =
            |one: &&Object| one.lasts() && (one.source == old.source || one.name == table.name);
        let renumbers = |heir: &Object| {
            let Some(shape) = &heir.shape else { return false };
            let Some(id) = shape.position(&table.key[0].name).or(shape.rowid()) else {
                return false;
            };
            let mut own = heir.parts.iter().filter(|part| part.root() == old.source);
            own.any(|part| {
                part.values[id].rooted().is_none_or(|value| value.sql != table.scan.terms[0].sql)
            })
        };
        self.objects
            .iter()
            .filter(is_heir)
            .any(|heir| heir.sets_key || is_by_rowid && heir.is_filled && renumbers(heir))
    }
}
