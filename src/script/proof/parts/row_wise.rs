//! Decides from its bytecode whether a statement treats each row of a split table by itself.
//!
//! It does if all of this holds:
//! - One loop scans the table from its first row to its last, or between two constant rowids,
//!   and runs once. An `UPDATE` or a `DELETE` may list keys there, and change those rows in a
//!   second loop.
//! - No register carries a value from one row to the next, or out of a loop.
//! - It writes only inside a loop: the current row, or new rows of one other table.
//! - It sees no other row of a split table, except to fail on a duplicate key. A new row may have
//!   the current one as its parent.
//! - Only an `UPDATE` fires triggers, which use [its row alone](super::own_row).
//! - Its subqueries read only the current row and tables that every part has whole.
//!
//! `SQLite`'s count of violated foreign keys also outlasts a row. But a part fails unless that is
//! zero at its end, which is how the next part begins.

use std::collections::BTreeSet;

use super::opcodes::contents_of;
use super::program::{Loop, OPENS_TREE, Op, Program, Tree, TreeKey};
use super::{Checked, FIRES_TRIGGER, own_row, require};
use crate::proof::usage::TableId;

const WRITES: &[&str] = &["Insert", "Delete", "IdxInsert", "IdxDelete", "NewRowid", "Clear"];
const SEES_OTHER_ROWS: &str = "reads other rows of a table that is split";

/// What such a statement does to a split table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Update,
    Delete,
    /// It inserts rows for those of the table `from`.
    Insert {
        from: TableId,
        rowids: NewRowids,
    },
}

/// Where the rowids of inserted rows come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NewRowids {
    /// The table has none.
    None,
    /// It has none, and each row gets the key of its source row.
    KeptKey,
    Assigned,
    /// Each is the rowid of its source row.
    Kept,
    /// From an expression. `SQLite` assigns one if that is NULL.
    Computed,
}

/// Checks a statement that writes the split table `target`, and may fire `triggers`.
pub(super) fn check(
    program: &Program<'_>,
    triggers: &[Program<'_>],
    target: TableId,
) -> Checked<Change> {
    if let Some((_, op)) = program.outer().find(|(_, op)| op.effect.combines_rows) {
        return Err(format!("combines rows (instruction {})", op.name));
    }
    let only_clears = |op: &Op<'_>| op.effect.cursor.is_none() && op.effect.reads.is_empty();
    if triggers.is_empty() && program.ops.iter().all(only_clears) {
        return Ok(Change::Delete);
    }

    let statement = Statement::find_loops(program, target, own_row::check(triggers, target)?)?;
    for (at, op) in program.ops.iter().enumerate() {
        let inside = statement.loops.iter().find(|one| one.body.contains_key(&at));
        match (op.subquery_end, inside) {
            (Some(end), _) => statement.check_in_subquery(at, end)?,
            (None, Some(inside)) => statement.check_in_loop(at, inside)?,
            (None, None) if program.is_unreachable(at) => {}
            (None, None) => statement.check_outside(at)?,
        }
    }
    check_cost(program, statement.loops[0].first)?;
    let change = statement.change()?;
    require(triggers.is_empty() || change == Change::Update, FIRES_TRIGGER).map(|()| change)
}

/// Refuses work on a large table that each part would repeat. After the address `scan`, a search
/// belongs to one row. A scan that runs only while a foreign key is violated costs nothing.
pub(super) fn check_cost(program: &Program<'_>, scan: usize) -> Checked<()> {
    for (at, op) in program.ops.iter().enumerate() {
        if op.tree != Some(Tree::Shared { is_large: true }) {
            continue;
        }
        let rewinds = |other: &Op<'_>| {
            other.is_any(&["Rewind", "Last"]) && other.effect.cursor == op.effect.cursor
        };
        let is_repeated = op.is_any(&["Count", "Clear"])
            || op.is_any(&["Next", "Prev"])
                && !program.is_guarded_by("FkIfZero", at)
                && (at < scan
                    || program.is_guarded_by("Once", at)
                    || program.ops.iter().any(rewinds));
        require(!is_repeated, "scans a large table that is not split")?;
    }
    Ok(())
}

struct Statement<'s> {
    program: &'s Program<'s>,
    /// The instruction that begins the scan.
    scan: &'s Op<'s>,
    target: TableId,
    /// The scan, and the loop over the keys that it has listed, if there is one.
    loops: Vec<Loop>,
    /// The registers that change in a loop.
    changing: BTreeSet<i64>,
    /// The places at which its triggers expect the rowid of the current row.
    passed_rowids: BTreeSet<i64>,
}

impl<'s> Statement<'s> {
    fn find_loops(
        program: &'s Program<'s>,
        target: TableId,
        passed_rowids: BTreeSet<i64>,
    ) -> Checked<Self> {
        let is_scan = |op: &Op<'_>| op.name == "Rewind" && op.split_table().is_some();
        let (first, scan) = program
            .outer()
            .find(|(_, op)| is_scan(op) && op.key.is_of_table())
            .ok_or("does not scan a table that is split")?;
        let mut loops = vec![program.follow_loop(first)?];

        let reads_list = |op: &Op<'_>| {
            op.name == "RowSetRead" || op.name == "Rewind" && op.tree == Some(Tree::Private)
        };
        let second = program.outer().find(|(at, op)| *at > loops[0].next && reads_list(op));
        if let Some((first, _)) = second.filter(|_| scan.split_table() == Some(target)) {
            loops.push(program.follow_loop(first)?);
        }

        let effects =
            loops.iter().flat_map(|one| one.body.keys()).map(|at| &program.ops[*at].effect);
        let changing = effects.flat_map(|it| it.writes.clone().chain(it.accumulates)).collect();
        Ok(Self { program, scan, target, loops, changing, passed_rowids })
    }

    fn inserts(&self) -> bool {
        self.scan.split_table() != Some(self.target)
    }

    fn is_on_current_row(&self, op: &Op<'_>) -> bool {
        let mut cursors = self.listed_row_search().into_iter().chain([self.scan]);
        cursors.any(|own| (op.effect.cursor, op.tree) == (own.effect.cursor, own.tree))
    }

    /// The second loop begins by moving a cursor to the listed key. That need not be the one of the scan.
    fn listed_row_search(&self) -> Option<&Op<'s>> {
        let second = self.loops.get(1)?;
        let [key, search] = self.program.ops[second.first + 1..].first_chunk()?;
        let is_search =
            matches!((key.name, search.name), ("RowData", "NotFound") | ("Rowid", "NotExists"))
                && self.is_on_list(key)
                && (search.tree, search.key) == (self.scan.tree, self.scan.key)
                && search.effect.reads == [key.operands[1]]
                && search.effect.jumps == [second.next];
        is_search.then_some(search)
    }

    /// Whether `op` uses the list of keys, which is a cursor or a register.
    fn is_on_list(&self, op: &Op<'_>) -> bool {
        let list = self.loops.get(1).map(|second| &self.program.ops[second.first]);
        list.is_some_and(|list| (op.operands[0], op.tree) == (list.operands[0], list.tree))
    }

    fn has_inner_loop(&self) -> bool {
        let repeats = |at: &usize| self.program.ops[*at].effect.jumps.iter().any(|to| to <= at);
        self.loops[0].body.keys().any(repeats)
    }

    fn check_in_subquery(&self, at: usize, end: usize) -> Checked<()> {
        let (ops, op) = (&self.program.ops, &self.program.ops[at]);
        let stays = |to: &usize| {
            *to == end + 1 || ops.get(*to).is_some_and(|op| op.subquery_end == Some(end))
        };
        require(op.effect.jumps.iter().all(stays), "may leave its scan early")?;

        let reads_row = self.is_on_current_row(op)
            && op.is_any(&["Column", "Rowid"])
            && !self.program.is_guarded_by("Once", at);
        // A DELETE opens the indexes of its table at its first row.
        require(
            op.split_table().is_none() || reads_row || op.name == "OpenWrite",
            SEES_OTHER_ROWS,
        )?;
        self.check_call(op)
    }

    /// A subquery that occurs twice is compiled once, and called from the other place.
    fn check_call(&self, op: &Op<'_>) -> Checked<()> {
        let called = usize::try_from(op.operands[1]).ok().and_then(|to| self.program.ops.get(to));
        let is_subquery = called.is_some_and(|called| called.subquery_end.is_some());
        require(op.name != "Gosub" || is_subquery, "combines rows")
    }

    fn check_in_loop(&self, at: usize, inside: &Loop) -> Checked<()> {
        let op = &self.program.ops[at];
        let is_stale =
            |read: &i64| self.changing.contains(read) && !inside.body[&at].contains(read);
        let contents = op.effect.cursor.filter(|_| op.name != "OpenEphemeral").map(contents_of);
        require(
            !op.effect.reads.iter().chain(&contents).any(is_stale),
            "carries a value from row to row",
        )?;
        self.check_call(op)?;

        let is_own_rowid = |operand: usize| self.holds_rowid(inside, op.operands[operand]);
        let is_allowed = match (op.name, op.split_table()) {
            ("RowSetAdd", _) => self.is_on_list(op) && is_own_rowid(1),
            ("Insert", None) => self.is_on_list(op) && is_own_rowid(2),
            ("RowSetRead", _) => false,
            ("Program", _) => {
                let mut passed = self.passed_rowids.iter().map(|place| op.operands[0] + place);
                passed.all(|register| self.holds_rowid(inside, register))
            }
            // UPDATE FROM lists the new values too. Of several matches, the query's plan would choose one.
            ("Column", None) if self.is_on_list(op) => {
                at > self.loops[0].next && !self.has_inner_loop()
            }
            ("IdxInsert", None) if self.is_on_list(op) => self.inserts_own_key(inside, op),
            (_, None) if op.tree.is_some() && self.is_on_list(op) => {
                op.is_any(&["Rowid", "RowData"])
            }
            // A CHECK builds the list of its IN anew for each row.
            ("IdxInsert", None) => contents.is_some_and(|own| self.changing.contains(&own)),
            (_, None) => !op.is_any(WRITES),
            ("Column" | "Rowid" | "FinishSeek", _) => self.is_on_current_row(op),
            ("OpenRead", _) if self.inserts() => op.effect.cursor != self.scan.effect.cursor,
            (_, Some(table)) if table != self.target => self.finds_own_parent(at, inside),
            ("Insert" | "IdxInsert" | "NewRowid", _) if self.inserts() => true,
            ("NotExists" | "NoConflict", _) if self.inserts() => self.program.ops[at + 1].fails(),
            ("IdxInsert" | "IdxDelete", _) if !op.key.is_of_table() => !self.inserts(),
            ("IdxInsert", _) => self.is_on_current_row(op) && self.inserts_own_key(inside, op),
            ("NotFound", _) => self.listed_row_search().is_some_and(|own| std::ptr::eq(own, op)),
            ("Delete", _) => self.is_on_current_row(op),
            ("Insert" | "NotExists", _) => self.is_on_current_row(op) && is_own_rowid(2),
            _ => false,
        };
        require(
            is_allowed,
            if op.split_table().is_some() { SEES_OTHER_ROWS } else { "combines rows" },
        )
    }

    /// Whether the instruction at `at` checks a foreign key of a new row, whose value is the key of
    /// the current row. A parent that a part has also exists among all rows. If it lacks one, it
    /// fails, provided that nothing takes that violation back.
    fn finds_own_parent(&self, at: usize, inside: &Loop) -> bool {
        let (ops, search) = (&self.program.ops, &self.program.ops[at]);
        let is_violation =
            |at: usize| ops.get(at).is_some_and(|op| op.name == "FkCounter" && op.operands[1] > 0);
        let mut earlier = ops[..at].iter().rev();
        let copy = earlier.find(|op| op.effect.writes.contains(&search.operands[2]));
        let Some(value) = copy.filter(|op| op.is_any(&["Copy", "SCopy"])).map(|op| op.operands[0])
        else {
            return false;
        };
        let is_check = match (search.name, search.key) {
            ("NotExists", TreeKey::Rowid) => {
                is_violation(at + 2)
                    && (ops[at + 1].name, &ops[at + 1].effect.jumps[..]) == ("Goto", &[at + 3][..])
                    && self.holds_rowid(inside, value)
            }
            ("Found", TreeKey::Index(field)) => {
                is_violation(at + 1) && self.holds_field(inside, value, field)
            }
            ("Found", TreeKey::Fields(_)) => {
                is_violation(at + 1) && self.holds_field(inside, value, 0)
            }
            _ => false,
        };
        is_check
            && search.effect.jumps == [at + 2]
            && self.inserts()
            && search.tree == self.scan.tree
            && search.effect.cursor != self.scan.effect.cursor
            && ops.iter().all(|op| op.name != "FkCounter" || op.operands[1] > 0)
    }

    fn check_outside(&self, at: usize) -> Checked<()> {
        let (ops, op) = (&self.program.ops, &self.program.ops[at]);
        // The first instruction jumps to the constants at the end, and those jump back.
        let constants = ops[0].effect.jumps.first().copied().unwrap_or(ops.len());
        let is_last = at + 1 == ops.len() && op.effect.jumps == [1];
        if is_last || self.loops.iter().any(|one| at == one.first || at == one.next) {
            return Ok(());
        }

        let enters = |to: &usize| {
            let is_inside =
                |one: &Loop| (one.first + 1..=one.next).contains(to) || one.body.contains_key(to);
            self.loops.iter().any(is_inside) && ops[*to].name != "Yield"
        };
        let repeats = op.effect.jumps.iter().any(|to| *to <= at || enters(to));
        require(!repeats && op.name != "Gosub", "scans its table inside another loop")?;

        let follows_scan = (self.loops[0].first..constants).contains(&at);
        let uses_result = follows_scan && !op.effect.reads.is_empty();
        let is_for_row = op.is_any(WRITES) || op.is_any(&["Yield", "Program"]);
        require(!uses_result && !is_for_row, "combines rows")?;
        require(op.split_table().is_none() || op.is_any(OPENS_TREE), SEES_OTHER_ROWS)
    }

    /// The instructions of a loop that give `register` a value.
    fn writers(&self, inside: &Loop, register: i64) -> Vec<&Op<'s>> {
        let ops = inside.body.keys().chain([&inside.first]).map(|at| &self.program.ops[*at]);
        // An INSERT clears the column of the rowid after copying it, and assigns one only for NULL.
        let ops = ops.filter(|op| !op.is_any(&["SoftNull", "NewRowid"]));
        let writes = |op: &&Op<'_>| {
            op.effect.writes.contains(&register) || op.effect.accumulates == Some(register)
        };
        ops.filter(writes).collect()
    }

    /// Whether `register` holds the rowid of the current row, directly or as a copy.
    fn holds_rowid(&self, inside: &Loop, register: i64) -> bool {
        let writers = match self.writers(inside, register)[..] {
            [copy] if copy.is_any(&["Copy", "SCopy"]) && copy.effect.reads.len() == 1 => {
                self.writers(inside, copy.operands[0])
            }
            ref others => others.to_vec(),
        };
        matches!(writers[..], [op] if op.is_any(&["Rowid", "RowSetRead"])
            && (self.is_on_current_row(op) || self.is_on_list(op)))
    }

    /// Whether the record of an `IdxInsert` begins with the key of the current row.
    fn inserts_own_key(&self, inside: &Loop, insert: &Op<'_>) -> bool {
        let TreeKey::Fields(count) = self.scan.key else { return false };
        (0..count.into()).all(|field| self.holds_field(inside, insert.operands[2] + field, field))
    }

    /// Whether `register` holds that `field` of the current row, directly or as a copy.
    fn holds_field(&self, inside: &Loop, mut register: i64, field: i64) -> bool {
        const COPIES_MAX: usize = 3;
        for _ in 0..=COPIES_MAX {
            let converts = |op: &Op<'_>| op.name == "Cast" && op.operands[0] == register;
            let [op] = self.writers(inside, register)[..] else { break };
            match op.name {
                _ if self.program.ops.iter().any(converts) => break,
                "Column" => return self.is_on_current_row(op) && op.operands[1] == field,
                "Copy" | "SCopy" => register += op.operands[0] - op.operands[1],
                _ => break,
            }
        }
        false
    }

    fn change(&self) -> Checked<Change> {
        let find = |name: &str| {
            let is_it = |op: &Op<'_>| op.name == name && op.split_table() == Some(self.target);
            self.program.ops.iter().find(|op| is_it(op))
        };
        if !self.inserts() {
            let writes_row = find("Insert").or_else(|| find("IdxInsert")).is_some();
            return Ok(if writes_row { Change::Update } else { Change::Delete });
        }

        let from = self.scan.split_table().expect("the scan is one of a split table");
        let insert = |rowids| Ok(Change::Insert { from, rowids });
        let Some(new) = find("NewRowid").map(|op| op.operands[1]) else {
            // REPLACE into a table without rowids overwrites a row without looking for it.
            require(find("NoConflict").is_some(), SEES_OTHER_ROWS)?;
            let keeps_key = |op: &Op<'_>| {
                (op.name, op.key) == ("IdxInsert", self.scan.key)
                    && self.inserts_own_key(&self.loops[0], op)
            };
            let is_kept = self.program.ops.iter().any(keeps_key);
            return insert(if is_kept { NewRowids::KeptKey } else { NewRowids::None });
        };
        if self.writers(&self.loops[0], new).is_empty() {
            return insert(NewRowids::Assigned);
        }
        require(find("NotExists").is_some(), SEES_OTHER_ROWS)?;
        let is_kept = self.holds_rowid(&self.loops[0], new);
        insert(if is_kept { NewRowids::Kept } else { NewRowids::Computed })
    }
}
