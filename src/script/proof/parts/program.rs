//! The bytecode of one statement, with the table of each cursor, its subqueries, and its loops.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::opcodes::Effect;
use super::{Checked, require};
use crate::script::proof::usage::{Instruction, TableId};

pub(super) const OPENS_TREE: &[&str] = &["OpenRead", "OpenWrite", "ReopenIdx"];
const OPENS_PRIVATE: &[&str] =
    &["OpenEphemeral", "OpenAutoindex", "OpenDup", "OpenPseudo", "SorterOpen", "VOpen"];

/// What a b-tree is to a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tree {
    /// It belongs to a table of which each part has other rows.
    Split(TableId),
    /// It belongs to a table that is the same in every part.
    Shared { is_large: bool },
    /// `sqlite_sequence`.
    Counters,
    /// It exists only during the statement.
    Private,
}

/// What orders a b-tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TreeKey {
    Rowid,
    /// It is a table without rowids, whose records begin with so many fields of its key.
    Fields(u16),
    /// It is an index, or private.
    Other,
}

pub(super) struct Op<'p> {
    pub name: &'p str,
    pub operands: [i64; 3],
    pub effect: Effect,
    /// What its cursor is open on.
    pub tree: Option<Tree>,
    pub key: TreeKey,
    /// The last address of the outermost subquery, or block that runs once, to which it belongs.
    pub subquery_end: Option<usize>,
}

impl Op<'_> {
    pub fn is_any(&self, names: &[&str]) -> bool {
        names.contains(&self.name)
    }

    pub fn split_table(&self) -> Option<TableId> {
        if let Some(Tree::Split(table)) = self.tree { Some(table) } else { None }
    }

    pub fn fails(&self) -> bool {
        self.name == "Halt" && self.operands[0] != 0
    }
}

/// The instructions that run for each row of one loop.
pub(super) struct Loop {
    /// The instruction that moves to the first row, and the one that moves to the next.
    pub first: usize,
    pub next: usize,
    /// For each address, the registers that are certainly written for the same row before it.
    /// Subqueries are left out.
    pub body: BTreeMap<usize, BTreeSet<i64>>,
}

pub(super) struct Program<'p> {
    pub ops: Vec<Op<'p>>,
}

impl<'p> Program<'p> {
    /// `tree` describes a b-tree by the number of its database and its root page.
    pub fn read(
        instructions: &'p [Instruction],
        tree: &dyn Fn(i64, i64) -> Option<(Tree, TreeKey)>,
    ) -> Checked<Self> {
        let (mut ops, mut cursors, mut subquery_end) = (Vec::new(), HashMap::new(), None);
        let tree = |database, root| tree(database, root).ok_or("uses an internal table");
        for (at, instruction) in instructions.iter().enumerate() {
            let (name, operands @ [p1, p2, p3]) =
                (instruction.opcode.as_str(), instruction.operands);
            if instruction.is_any(OPENS_TREE) {
                cursors.insert(p1, tree(p3, p2)?);
            } else if instruction.is_any(OPENS_PRIVATE) {
                cursors.insert(p1, (Tree::Private, TreeKey::Other));
            }
            subquery_end = subquery_end.filter(|end| at <= *end);
            subquery_end = subquery_end.or_else(|| find_subquery_end(instructions, at));

            let unknown = || format!("may combine rows (instruction {name})");
            let (effect, open) = if name == "Clear" {
                (Effect::default(), Some(tree(p2, p1)?))
            } else {
                let effect = Effect::of(instruction).ok_or_else(unknown)?;
                let open = effect.cursor.map(|own| cursors.get(&own).copied().ok_or_else(unknown));
                (effect, open.transpose()?)
            };
            let (tree, key) = open.unzip();
            let key = key.unwrap_or(TreeKey::Other);
            ops.push(Op { name, operands, effect, tree, key, subquery_end });
        }

        let mut program = Self { ops };
        program.hide_counters();
        Ok(program)
    }

    /// Blanks the code that loads and stores the counter of `AUTOINCREMENT`. The caller refuses
    /// statements that name `sqlite_sequence`, and takes the highest counter of all parts.
    fn hide_counters(&mut self) {
        while let Some(open) = self.ops.iter().position(|op| op.tree == Some(Tree::Counters)) {
            let is_guarded = self.ops[open].name == "OpenWrite" && self.ops[open - 1].name == "Le";
            for op in &mut self.ops[open - usize::from(is_guarded)..] {
                (op.effect, op.tree) = (Effect::default(), None);
                if std::mem::replace(&mut op.name, "Noop") == "Close" {
                    break;
                }
            }
        }
    }

    /// The instructions outside subqueries, each with its address.
    pub fn outer(&self) -> impl Iterator<Item = (usize, &Op<'p>)> {
        self.ops.iter().enumerate().filter(|(_, op)| op.subquery_end.is_none())
    }

    /// Whether an earlier instruction called `guard` may jump over the one at `at`.
    pub fn is_guarded_by(&self, guard: &str, at: usize) -> bool {
        let skips = |op: &Op<'_>| op.effect.jumps.iter().any(|to| *to > at);
        self.ops[..at].iter().any(|op| op.name == guard && skips(op))
    }

    /// Whether the instruction at `at` follows a jump, and nothing leads to it.
    pub fn is_unreachable(&self, at: usize) -> bool {
        let leads_there = |op: &Op<'_>| {
            op.effect.jumps.contains(&at)
                || op.name == "Yield" && usize::try_from(op.operands[1]) == Ok(at)
        };
        at > 0 && self.ops[at - 1].name == "Goto" && !self.ops.iter().any(leads_there)
    }

    /// Follows every path through the loop that begins at `first`. Each must end in an error or
    /// at the next row.
    pub fn follow_loop(&self, first: usize) -> Checked<Loop> {
        let start = &self.ops[first];
        let is_next = |op: &Op<'_>| {
            op.name == "Next"
                && op.effect.cursor == start.effect.cursor
                && op.effect.jumps == [first + 1]
        };
        let next = if start.name == "RowSetRead" {
            Some(first)
        } else {
            self.ops.iter().position(is_next)
        };
        let next = next.ok_or("reads only the first row")?;

        let mut body = BTreeMap::<usize, BTreeSet<i64>>::new();
        let mut waiting = vec![(first + 1, start.effect.writes.clone().collect::<BTreeSet<_>>())];
        while let Some((at, mut written)) = waiting.pop() {
            let op = self.ops.get(at).filter(|_| at == next || at > first);
            let op = op.ok_or("may leave its scan early")?;
            if let Some(end) = op.subquery_end {
                waiting.push((end + 1, written));
                continue;
            }
            match body.get(&at) {
                _ if at == next => continue,
                Some(known) if known.is_subset(&written) => continue,
                Some(known) => written.retain(|register| known.contains(register)),
                None => {}
            }
            body.insert(at, written.clone());
            written.extend(op.effect.writes.clone());
            waiting.extend(self.successors(at)?.into_iter().map(|to| (to, written.clone())));
        }
        Ok(Loop { first, next, body })
    }

    /// Whether the instruction at `at` tests the key that was just read from a split table.
    fn tests_key(&self, at: usize) -> bool {
        let last = &self.ops[at - 1];
        let (name, count) = match last.key {
            TreeKey::Rowid => ("Rowid", 1),
            TreeKey::Fields(count) => ("Column", usize::from(count)),
            TreeKey::Other => return false,
        };
        let Some(first) = at.checked_sub(count) else { return false };
        let reads_key = |(op, field): (&Op<'_>, i64)| {
            (op.name, op.effect.cursor) == (name, last.effect.cursor)
                && (name == "Rowid" || op.operands[1] == field)
        };
        let mut jumps = self.ops.iter().flat_map(|op| &op.effect.jumps);
        last.split_table().is_some()
            && self.ops[first..at].iter().zip(0..).all(reads_key)
            && self.ops[at].effect.reads == [self.ops[first].effect.writes.start]
            && !jumps.any(|to| (first + 1..=at).contains(to))
    }

    fn successors(&self, at: usize) -> Checked<Vec<usize>> {
        let op = &self.ops[at];
        Ok(match op.name {
            "Halt" if op.fails() => Vec::new(),
            "Halt" | "EndCoroutine" | "InitCoroutine" => Err("may leave its scan early")?,
            "Goto" => op.effect.jumps.clone(),
            // An UPDATE ends if the key of its row is NULL, which it never is during a scan.
            "IsNull" if self.tests_key(at) => vec![at + 1],
            // An INSERT and its SELECT take turns.
            "Yield" => {
                let others = self.outer().filter(|(other, op)| op.name == "Yield" && *other != at);
                let others: Vec<usize> = others.map(|(other, _)| other + 1).collect();
                require(others.len() == 1, "inserts the rows of several queries")?;
                others
            }
            _ => op.effect.jumps.iter().copied().chain([at + 1]).collect(),
        })
    }
}

/// The last address of the subquery, or of the block that runs once, that begins at `at`.
fn find_subquery_end(instructions: &[Instruction], at: usize) -> Option<usize> {
    let p2 = instructions[at].operands[1];
    let returns = |other: &Instruction| other.opcode == "Return" && other.operands[0] == p2;
    match instructions[at].opcode.as_str() {
        "Once" => usize::try_from(p2 - 1).ok().filter(|end| *end >= at),
        "BeginSubrtn" => instructions[at..].iter().position(returns).map(|length| at + length),
        _ => None,
    }
}
