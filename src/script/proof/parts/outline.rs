//! What a statement does with the application's own schema. A part has fewer indexes and
//! triggers, so its bytecode cannot show these facts.

use std::collections::{BTreeMap, BTreeSet};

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

/// A b-tree that a statement opens.
pub(in crate::proof) struct OpenedTree {
    pub table: TableId,
    /// The name of that table, in lower case.
    pub name: String,
    pub is_index: bool,
}

#[derive(Debug, Default)]
pub(in crate::proof) struct Outline {
    /// The tables that it opens, by the number of their database and their name in lower case.
    pub tables: BTreeMap<(i64, String), TableId>,
    /// The table that its outermost loop probably reads. This only guides which tables are split.
    pub driver: Option<TableId>,
    pub key_checks: KeyChecks,
    /// The table that its first loop goes through, if that reads it in its stored order.
    pub scanned: Option<TableId>,
    /// The tables whose keys it searches for the parent of a row.
    pub parents: BTreeSet<TableId>,
    /// See [`list_triggers`].
    pub triggers: Vec<Option<String>>,
    /// Whether it names a table of `SQLite`, such as `sqlite_sequence`.
    pub names_internal_table: bool,
    /// The table that it alters or drops, or whose index it creates or drops.
    pub redefined: Option<TableId>,
    pub is_unique_index: bool,
    /// The table that it creates.
    pub created: Option<TableId>,
}

impl Outline {
    /// `tree` describes a b-tree by the number of its database and its root page.
    pub fn read_program(
        &mut self,
        program: &[Instruction],
        tree: &dyn Fn(i64, i64) -> Option<OpenedTree>,
    ) {
        self.triggers.extend(list_triggers(program));
        let (mut cursors, mut has_moved) = (BTreeMap::<i64, (TableId, bool)>::new(), false);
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
                "Found" if next.opcode == "FkCounter" => {
                    self.parents.extend(cursors.get(&p1).map(|(table, _)| *table));
                    continue;
                }
                "Rewind" | "SeekGE" | "SeekGT" | "SeekLE" | "SeekLT" | "Last" | "VFilter"
                    if !std::mem::replace(&mut has_moved, true) =>
                {
                    let ascends = instruction.is_any(&["Rewind", "SeekGE", "SeekGT"]);
                    let own = cursors.get(&p1).filter(|(_, is_index)| ascends && !*is_index);
                    self.scanned = own.map(|(table, _)| *table);
                    continue;
                }
                _ => continue,
            };

            let Some(OpenedTree { table: id, name, is_index }) = tree(database, root) else {
                continue;
            };
            if instruction.opcode != "Clear" {
                cursors.insert(p1, (id, is_index));
            }
            self.tables.insert((database, name), id);
            if !transfers || instruction.opcode != "OpenWrite" {
                self.driver.get_or_insert(id);
            }
        }
    }
}

/// The names in lower case of the triggers that `program` may fire, in the order of their code.
/// A foreign key action has none.
pub(super) fn list_triggers(program: &[Instruction]) -> Vec<Option<String>> {
    let starts = program.iter().skip(1).filter(|instruction| instruction.address == 0);
    starts.map(|start| Some(start.text.strip_prefix("-- TRIGGER ")?.to_ascii_lowercase())).collect()
}
