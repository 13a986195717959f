//! The bytecode of one statement, with the table of each cursor, its subqueries, and its loops.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;

use super::opcodes::Effect;
use super::{Checked, require};
use crate::proof::usage::{Instruction, TableId};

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
    /// It is an index, which begins with the column that has this number.
    Index(i64),
    /// It is private.
    Other,
}

impl TreeKey {
    pub fn is_of_table(self) -> bool {
        matches!(self, Self::Rowid | Self::Fields(_))
    }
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
        program.turn_ranges_into_filters();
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

    /// Rewrites the scan of a range of rowids as one of the whole table that skips the other rows.
    /// Rowids ascend, so that is the same if the bounds are constant, which the rule then checks.
    fn turn_ranges_into_filters(&mut self) {
        for next in 0..self.ops.len() {
            let Some((first, top)) = self.find_rowid_scan(next) else { continue };
            self.ops[first].name = "Rewind";
            self.ops[next].effect.jumps = vec![first + 1];
            let cursor = self.ops[next].effect.cursor;
            if let [rowid, test, ..] = &mut self.ops[top..next]
                && (rowid.name, rowid.effect.cursor) == ("Rowid", cursor)
                && test.is_any(&["Ge", "Gt"])
                && test.operands[2] == rowid.operands[1]
                && test.effect.jumps == [next + 1]
            {
                test.effect.jumps = vec![next];
            }
        }
    }

    /// If the instruction at `next` continues a scan of a split table by its rowids: the one that
    /// begins it, and the first one for each row. Only values are computed between those.
    fn find_rowid_scan(&self, next: usize) -> Option<(usize, usize)> {
        let end = &self.ops[next];
        let top = *end.effect.jumps.first().filter(|top| end.name == "Next" && **top <= next)?;
        let is_value = |op: &Op<'_>| {
            op.effect.cursor.is_none() && !op.effect.writes.is_empty() && op.effect.jumps.is_empty()
        };
        let first = self.ops[..top].iter().rposition(|op| !is_value(op))?;
        let start = &self.ops[first];
        let is_scan = start.is_any(&["Rewind", "SeekGE", "SeekGT"])
            && start.split_table().is_some()
            && (start.key, start.effect.cursor) == (TreeKey::Rowid, end.effect.cursor);
        is_scan.then_some((first, top))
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

    /// Whether a jump precedes the instruction at `at`, and nothing leads behind that jump.
    pub fn is_unreachable(&self, at: usize) -> bool {
        let Some(jump) = self.ops[..at].iter().rposition(|op| op.name == "Goto") else {
            return false;
        };
        !self.is_entered(&(jump + 1..=at))
    }

    /// Whether an instruction outside these `addresses` may jump to one of them.
    pub fn is_entered(&self, addresses: &RangeInclusive<usize>) -> bool {
        let mut others = self.ops.iter().enumerate().filter(|(at, _)| !addresses.contains(at));
        others.any(|(_, op)| {
            let called = match op.name {
                "Yield" | "Gosub" => usize::try_from(op.operands[1]).ok(),
                "InitCoroutine" => usize::try_from(op.operands[2]).ok(),
                _ => None,
            };
            op.effect.jumps.iter().chain(&called).any(|to| addresses.contains(to))
        })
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

    /// Whether the instruction at `at` tests a key that was read from a split table.
    fn tests_key(&self, at: usize) -> bool {
        let writes = |op: &Op<'_>| op.effect.writes.contains(&self.ops[at].operands[0]);
        let Some(last) = self.ops[..at].iter().rposition(writes) else { return false };
        let read = &self.ops[last];
        let is_key = matches!(
            (read.name, read.key, read.operands[1]),
            ("Rowid", TreeKey::Rowid, _) | ("Column", TreeKey::Fields(_), 0)
        );
        let has_unlisted_writes =
            |op: &Op<'_>| op.effect.combines_rows || op.is_any(&["Yield", "Gosub"]);
        is_key
            && read.split_table().is_some()
            && !self.ops[last..at].iter().any(has_unlisted_writes)
            && !self.is_entered(&(last + 1..=at))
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
