//! Decides who may use a table. An engine says what a command needs, and [`find_conflicts`]
//! compares that with what the other migrations hold.

use rusqlite::Connection;

use super::earlier::rebuilds;
use super::error::{Result, RunError};
use super::state::{ChangeKind, ChangeRow, IndexRow, MigrationRow, Phase, SetRow};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::migration::{Change, Migration};

const WHAT: &str = "read what other migrations hold";

/// What a command does to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Read,
    Write,
    /// A change that an unfinished SQL file accepts from anybody: a write by a trigger, a new
    /// index, or a new derived column.
    Touch,
    /// Adds a column, or changes a constraint.
    Alter,
    /// Drops or renames the table or one of its columns.
    Remove,
    /// Gives the table the rows of a copy, for which no trigger fires.
    Replace,
    /// Derives a column or a set, or builds an index. The object is not a table.
    Make,
}

/// Each need with its object.
pub type Needs = Vec<(Need, String)>;

/// How a migration holds an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// It only lists the rows that others write.
    LooksUp,
    Reads,
    Writes,
    Copies,
    WayBack,
    /// It has made the table replicated, and some clock rows are no change records yet. A drop
    /// would delete the last one of a row.
    OwesRecords,
    /// The change with this number has triggers on the table.
    Triggers(i64),
    Makes(ChangeKind),
    /// Its results would be wrong after the rollback of an earlier file.
    BuildsOn,
}

impl Hold {
    fn excludes(self, need: Need) -> bool {
        use Need::{Alter, Make, Read, Remove, Replace, Touch, Write};
        match self {
            Self::LooksUp => matches!(need, Remove | Replace),
            Self::Reads => matches!(need, Write | Remove | Replace),
            Self::Writes | Self::Copies => matches!(need, Read | Write | Alter | Remove | Replace),
            Self::WayBack => matches!(need, Write | Touch | Alter | Remove),
            Self::OwesRecords => need == Remove,
            Self::Triggers(_) => need == Replace,
            Self::Makes(_) => need == Make,
            Self::BuildsOn => true,
        }
    }
}

/// What one migration holds.
#[derive(Clone, Debug)]
pub struct Claim {
    pub migration: String,
    pub hold: Hold,
    pub object: String,
}

/// The claims of other migrations that keep migration `id` from its `needs`.
pub fn find_conflicts(
    conn: &Connection,
    id: &str,
    needs: &[(Need, String)],
) -> Result<Vec<Claim>, DbError> {
    let mut claims = read_claims_of_sql_files(conn)?;
    let has = |wanted| needs.iter().any(|(need, _)| *need == wanted);
    let triggers_of_changes = Objects::triggers(conn).matching("_dotfill_[0-9]*");
    if has(Need::Make) || has(Need::Replace) && triggers_of_changes.exists()? {
        claims.extend(read_claims_of_changes(conn)?);
    }
    let conflicts = claims.into_iter().filter(|claim| claim.migration != id).filter_map(|claim| {
        let (_, object) = needs.iter().find(|(need, object)| {
            claim.hold.excludes(*need) && claim.object.eq_ignore_ascii_case(object)
        })?;
        Some(Claim { object: object.clone(), ..claim })
    });
    Ok(conflicts.collect())
}

/// Refuses migration `id` if it has a conflict.
pub fn refuse_first(conn: &Connection, id: &str, conflicts: &[Claim]) -> Result<()> {
    let Some(claim) = conflicts.first() else { return Ok(()) };
    Err(RunError::refused(id, claim.problem(), claim.remedy(conn)?))
}

/// The tables to which a TOML file adds a column.
pub fn needs_of_new_columns(conn: &Connection, migration: &Migration) -> Result<Needs, DbError> {
    let mut needs = Needs::new();
    for change in &migration.changes {
        if let Change::Column(change) = change
            && db::spelled_column(conn, &change.table, &change.column)?.is_none()
        {
            needs.push((Need::Touch, change.table.clone()));
        }
    }
    Ok(needs)
}

/// A column as the object of [`Need::Make`].
pub fn column_object(table: &str, column: &str) -> String {
    format!("column {column} of table {table}")
}

/// Reads the stored form of the ledgers, because both engines ask.
fn read_claims_of_sql_files(conn: &Connection) -> Result<Vec<Claim>, DbError> {
    let mut claims = Vec::new();
    let mut add = |hold, found: Vec<(String, String)>| {
        claims.extend(found.into_iter().map(|(migration, object)| Claim {
            migration,
            hold,
            object,
        }));
    };
    add(Hold::Copies, rebuilds::list_open(conn)?);
    let is_unpacked = r#"NOT instr(state, '"is_packed":true')"#;
    let unpacked = format!("SELECT 1 FROM _dotfill_scripts WHERE {is_unpacked}");
    if !db::has_table(conn, "_dotfill_scripts")? || !conn.has(WHAT, &unpacked, [])? {
        return Ok(claims);
    }
    let is_kept = "state ->> '$.way_back.rollback.has_switched' IS NOT 1";
    let is_open = "state ->> '$.cutover.stage' NOT IN ('switched', 'discarding')";
    let is_read = "NOT value ->> 'is_written' AND value ->> 'is_only_looked_up' IS NULL";
    for (hold, list, table, condition) in [
        (Hold::WayBack, "way_back.logged", "value", is_kept),
        (Hold::OwesRecords, "unpublished", "value", "1"),
        (Hold::Copies, "cutover.tables", "value", is_open),
        (Hold::Writes, "watches", "value ->> 'table'", "value ->> 'is_written'"),
        (Hold::Reads, "watches", "value ->> 'table'", is_read),
        (Hold::LooksUp, "watches", "value ->> 'table'", "value ->> 'is_only_looked_up'"),
    ] {
        let sql = format!(
            "SELECT migration, {table} FROM _dotfill_scripts, json_each(state, '$.{list}') \
             WHERE {is_unpacked} AND {condition}"
        );
        add(hold, conn.all(WHAT, &sql, [], |row| row.try_into())?);
    }
    Ok(claims)
}

fn read_claims_of_changes(conn: &Connection) -> Result<Vec<Claim>, DbError> {
    let mut claims = Vec::new();
    let mut changes = Vec::new();
    for row in MigrationRow::all(conn)?.iter().filter(|row| row.phase != Phase::RolledBack) {
        changes.extend(ChangeRow::of(conn, &row.id)?);
    }
    for change in changes {
        let triggers =
            Objects::triggers(conn).prefixed(&format!("_dotfill_{}_", change.n)).all()?;
        let mut add = |hold, object| {
            claims.push(Claim { migration: change.migration.clone(), hold, object });
        };
        for trigger in triggers {
            add(Hold::Triggers(change.n), trigger.table.into());
        }
        for object in list_made(conn, &change)? {
            add(Hold::Makes(change.kind), object);
        }
    }
    Ok(claims)
}

fn list_made(conn: &Connection, change: &ChangeRow) -> Result<Vec<String>, DbError> {
    Ok(match change.kind {
        ChangeKind::Column => vec![column_object(&change.table, &change.column)],
        ChangeKind::Set => SetRow::read(conn, change.n)?
            .map_or_else(Vec::new, |set| vec![set.adds, set.removes, set.view]),
        ChangeKind::Index => {
            let built = IndexRow::read(conn, change.n)?.filter(|index| index.made);
            built.map(|index| index.name).into_iter().collect()
        }
        ChangeKind::Statement => Vec::new(),
    })
}

impl Claim {
    pub fn problem(&self) -> String {
        let Self { migration: other, object, .. } = self;
        let name = ident(object);
        let twice =
            format!("by migration {other} already: each would overwrite the other's values");
        match self.hold {
            Hold::LooksUp | Hold::Reads => {
                format!("migration {other} reads table {name}, and is not finished")
            }
            Hold::Writes => format!("migration {other} writes table {name}, and is not finished"),
            Hold::Copies => format!("migration {other} is rebuilding table {name}"),
            Hold::WayBack => format!(
                "migration {other} is reversible, and its way back needs table {name} as it is"
            ),
            Hold::OwesRecords => format!(
                "migration {other} has made table {name} replicated, and some rows have no change \
                 record yet"
            ),
            Hold::Triggers(_) => format!("migration {other} is open on table {name}"),
            Hold::Makes(ChangeKind::Column) => format!("{object} is filled {twice}"),
            Hold::Makes(ChangeKind::Index) => {
                format!("index {name} was built by migration {other}, whose rollback would drop it")
            }
            Hold::Makes(_) => format!("{name} is made {twice}"),
            Hold::BuildsOn => {
                format!("it is not rolled back: the later migration {other} uses {object}")
            }
        }
    }

    /// The commands that end the claim in the present state of its migration.
    pub fn remedy(&self, conn: &Connection) -> Result<String, DbError> {
        let [run, close, rollback, forget] = ["run", "close", "rollback", "forget"]
            .map(|verb| format!("`dotfill {verb} {} --db FILE`", self.migration));
        let phase = Phase::of(conn, &self.migration)?;
        let is_verified = matches!(phase, Some(Phase::Following | Phase::Applied));
        Ok(match (self.hold, phase) {
            (_, Some(Phase::RollingBack)) => format!("first complete its rollback: {rollback}"),
            (Hold::OwesRecords, _) => format!("first finish it with {run}"),
            (Hold::WayBack, _) => format!(
                "make it permanent with {close}, after which it cannot be rolled back; or undo it \
                 with {rollback}"
            ),
            (Hold::BuildsOn, Some(Phase::Filling | Phase::Failed | Phase::Following))
                if self.can_roll_back(conn)? =>
            {
                format!(
                    "first {rollback}; or close and forget that one, to roll this one back regardless"
                )
            }
            (Hold::BuildsOn, _) => format!(
                "that one is closed or cannot be rolled back: undo both with a new file, or \
                 {forget} to roll this one back regardless"
            ),
            (_, Some(Phase::Closed)) => format!("first {forget}, which keeps what it has made"),
            (Hold::Triggers(_) | Hold::Makes(_), _) => {
                let finish = if is_verified { close } else { format!("{run}, then {close}") };
                let is_made = matches!(self.hold, Hold::Makes(_));
                let end = if is_made { format!("{finish}, then {forget}") } else { finish };
                format!("end it and keep what it has made: {end}; or undo it with {rollback}")
            }
            _ => {
                let finish = format!("finish it with {}", if is_verified { close } else { run });
                let can_undo = self.can_roll_back(conn)?;
                if can_undo { format!("{finish}, or undo it with {rollback}") } else { finish }
            }
        })
    }

    /// Whether its SQL file has a way back, or an undo log and no drop.
    fn can_roll_back(&self, conn: &Connection) -> Result<bool, DbError> {
        let sql = "SELECT 1 FROM _dotfill_scripts WHERE migration = ?1 AND (state ->> 'way_back' \
                   NOT NULL OR state ->> 'keeps_undo' AND state ->> 'dropped_at' IS NULL)";
        Ok(db::has_table(conn, "_dotfill_scripts")? && conn.has(WHAT, sql, [&self.migration])?)
    }
}
