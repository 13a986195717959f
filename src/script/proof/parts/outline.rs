//! What a statement does with the application's own schema. A part has fewer indexes and no
//! triggers, so its bytecode cannot show these facts.

use std::collections::BTreeMap;

use crate::proof::usage::{COPIES_RECORD, Instruction, TableId};

/// What a statement does about unique indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::proof) enum KeyChecks {
    #[default]
    None,
    /// It inserts rows, and fails on a duplicate.
    Fail,
    /// It resolves a conflict, or it changes a key.
    Other,
}

#[derive(Debug, Default)]
pub(in crate::proof) struct Outline {
    /// The tables that it opens, by the number of their database and their name in lower case.
    pub tables: BTreeMap<(i64, String), TableId>,
    /// The table that its outermost loop probably reads. This only guides which tables are split.
    pub driver: Option<TableId>,
    pub key_checks: KeyChecks,
    /// Whether it has a trigger or a foreign key action.
    pub has_subprogram: bool,
    /// Whether it names a table of `SQLite`, such as `sqlite_sequence`.
    pub names_internal_table: bool,
    /// The table that it alters or drops, or whose index it creates or drops.
    pub redefined: Option<TableId>,
    pub is_unique_index: bool,
    /// The table that it creates.
    pub created: Option<TableId>,
}

impl Outline {
    /// `table` returns the table of a b-tree and its name, from its database and its root page.
    pub fn read_program(
        &mut self,
        program: &[Instruction],
        table: &dyn Fn(i64, i64) -> Option<(TableId, String)>,
    ) {
        // A transfer of whole records opens its target first.
        let transfers = program.iter().any(|one| one.is_any(COPIES_RECORD));
        for (instruction, next) in program.iter().zip(program.iter().skip(1)) {
            let [p1, p2, p3] = instruction.operands;
            let (database, root) = match instruction.opcode.as_str() {
                "OpenRead" | "OpenWrite" | "ReopenIdx" => (p3, p2),
                "Clear" => (p2, p1),
                "NoConflict" => {
                    let own =
                        if next.opcode == "Halt" { KeyChecks::Fail } else { KeyChecks::Other };
                    self.key_checks = self.key_checks.max(own);
                    continue;
                }
                other => {
                    self.has_subprogram |= other == "Program";
                    continue;
                }
            };

            let Some((id, name)) = table(database, root) else { continue };
            self.tables.insert((database, name), id);
            if !transfers || instruction.opcode != "OpenWrite" {
                self.driver.get_or_insert(id);
            }
        }
    }
}
