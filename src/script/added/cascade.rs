//! Looks for a foreign key through which a write to a new table or column has reached what existed before.

use rusqlite::Connection;

use super::{Additions, read_run};
use crate::analyse::rehearse::copy_schema;
use crate::db::effects::Effects;
use crate::db::foreign_keys::{Action as KeyAction, ForeignKey, references_to};
use crate::db::quote::ident;
use crate::db::{DbError, Doing};
use crate::job::options::RunOptions;
use crate::migration::script::{Action, Ddl, Statement, Temporary};
use crate::statement::ledger::Ledger;

impl Additions<'_> {
    /// Describes a statement whose foreign key actions may have deleted older rows, or changed older columns.
    pub fn find_cascade(
        &self,
        conn: &Connection,
        options: &RunOptions,
    ) -> Result<Option<String>, DbError> {
        let run = read_run(conn, self.file.files()[0].id.as_str())?;
        let ledger = run.map_or_else(|| Ledger::new(conn), |(ledger, _)| Ok(ledger))?;
        let mut statements = self.effective();
        statements.retain(|statement| {
            let is_stated = statement.settings.sets_foreign_keys;
            if is_stated {
                statement.foreign_keys
            } else {
                ledger.settings.foreign_keys != Some(false)
            }
        });
        let describe = |statement: &Statement, table: &str| {
            format!(
                "line {} may have changed table {} through a foreign key, which no drop undoes",
                statement.line,
                ident(table)
            )
        };

        for statement in
            statements.iter().filter(|statement| statement.temporary != Temporary::Target)
        {
            if let Action::Schema(Ddl::Drop { name, .. }) = &statement.action
                && let Some(key) =
                    references_to(conn, name)?.iter().find(|key| key.on_delete != KeyAction::Check)
            {
                return Ok(Some(describe(statement, &key.child)));
            }
        }

        let Some(key) = ForeignKey::all(conn)?.into_iter().find(|key| self.leads_outside(key))
        else {
            return Ok(None);
        };
        let mut scratch = copy_schema(conn, &ledger.equipment(options))?;
        scratch.pragma_update(None, "foreign_keys", true).doing("turn foreign keys on")?;
        let writes_rows = |statement: &&&Statement| {
            statement.action == Action::Rows
                && statement.temporary != Temporary::Target
                && !statement.text.tokens().is(0, "create")
        };
        for statement in statements.iter().filter(writes_rows) {
            // A statement that no longer compiles may have done anything.
            let Ok(effects) = Effects::of(&mut scratch, &statement.text) else {
                return Ok(Some(describe(statement, &key.child)));
            };
            for (table, writes) in &effects.direct {
                let is_own = self.has_table(table)
                    || !writes.deletes
                        && writes.updates.iter().all(|column| self.has_column(table, column));
                if !is_own {
                    return Ok(Some(describe(statement, table)));
                }
            }
        }
        Ok(None)
    }

    /// Whether `key` has an action, and refers from an older table to something that the file has added.
    fn leads_outside(&self, key: &ForeignKey) -> bool {
        let has_new_parent = self.has_table(&key.parent)
            || key.columns.iter().any(|(_, column)| self.has_column(&key.parent, column));
        has_new_parent
            && !self.has_table(&key.child)
            && [key.on_delete, key.on_update] != [KeyAction::Check; 2]
    }
}
