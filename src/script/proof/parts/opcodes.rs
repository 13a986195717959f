//! The instructions of `SQLite` that a file may use in parts, and what each does with its operands.
//! An instruction that is not listed makes the proof run whole.

use std::ops::Range;

use crate::proof::usage::Instruction;

/// An imaginary register for the rows of a private table, which opening it again overwrites.
pub(super) const fn contents_of(cursor: i64) -> i64 {
    -1 - cursor
}

/// What one instruction does.
#[derive(Debug, Default)]
pub(super) struct Effect {
    pub cursor: Option<i64>,
    /// The addresses to which it may jump.
    pub jumps: Vec<usize>,
    /// The registers that it reads, and those that it overwrites. `SQLite` fills the arguments of
    /// a call or a search just before it, so those are not all listed.
    pub reads: Vec<i64>,
    pub writes: Range<i64>,
    /// A register whose new value depends on its old one.
    pub accumulates: Option<i64>,
    /// Whether it serves to combine rows, so that only a subquery may use it.
    pub combines_rows: bool,
}

impl Effect {
    pub fn of(instruction: &Instruction) -> Option<Self> {
        let (opcode, operands) = (instruction.opcode.as_str(), instruction.operands);
        Self::of_value(opcode, operands)
            .or_else(|| Self::of_control(opcode, operands))
            .or_else(|| Self::of_cursor(opcode, operands))
            .or_else(|| Self::of_subquery(opcode, operands))
    }

    fn of_value(opcode: &str, [p1, p2, p3]: [i64; 3]) -> Option<Self> {
        let none = Self::default();
        Some(match opcode {
            "Integer" | "Int64" | "Real" | "String8" | "Blob" | "Param" => none.write(p2, 1),
            "Null" => none.write(p2, (p3 - p2).max(0) + 1),
            "SoftNull" => none.write(p1, 1),
            "Copy" => none.read(p1..=p1 + p3).write(p2, p3 + 1),
            "SCopy" | "IntCopy" | "Not" | "BitNot" | "IsTrue" => none.read([p1]).write(p2, 1),
            "Add" | "Subtract" | "Multiply" | "Divide" | "Remainder" | "Concat" | "BitAnd"
            | "BitOr" | "ShiftLeft" | "ShiftRight" | "And" | "Or" => {
                none.read([p1, p2]).write(p3, 1)
            }
            "ZeroOrNull" => none.read([p1, p3]).write(p2, 1),
            "Function" | "PureFunc" => none.write(p3, 1),
            "MakeRecord" => none.read(p1..p1 + p2).write(p3, 1),
            // These convert values in place, and a second conversion changes nothing.
            "Affinity" | "TypeCheck" | "RealAffinity" | "Cast" | "ClrSubtype" | "CollSeq" => none,
            "AddImm" => none.accumulate(p1),
            "MemMax" | "RowSetAdd" => none.read([p2]).accumulate(p1),
            _ => return None,
        })
    }

    fn of_control(opcode: &str, [p1, p2, p3]: [i64; 3]) -> Option<Self> {
        let none = Self::default();
        Some(match opcode {
            "Noop" | "Explain" | "Transaction" | "TableLock" | "Halt" | "ResultRow" | "FkCheck"
            | "FkCounter" | "Close" | "Gosub" | "Yield" | "EndCoroutine" | "Trace"
            | "ResetCount" => none,
            "Init" | "Goto" | "InitCoroutine" | "ElseEq" | "FkIfZero" | "Program" => none.jump(p2),
            "HaltIfNull" => none.read([p3]),
            "If" | "IfNot" | "IsNull" | "NotNull" | "MustBeInt" => none.read([p1]).jump(p2),
            "IfPos" if p3 == 0 => none.read([p1]).jump(p2),
            "IfPos" | "DecrJumpZero" => none.read([p1]).accumulate(p1).jump(p2),
            "Eq" | "Ne" | "Lt" | "Le" | "Gt" | "Ge" | "Filter" => none.read([p1, p3]).jump(p2),
            "RowSetRead" => none.write(p3, 1).jump(p2),
            _ => return None,
        })
    }

    fn of_cursor(opcode: &str, [p1, p2, p3]: [i64; 3]) -> Option<Self> {
        let own = Self { cursor: Some(p1), ..Self::default() };
        Some(match opcode {
            "OpenRead" | "OpenWrite" | "ReopenIdx" | "VOpen" | "NullRow" | "DeferredSeek"
            | "FinishSeek" | "Delete" => own,
            "OpenEphemeral" => own.write(contents_of(p1), 1),
            "Column" | "VColumn" => own.write(p3, 1),
            "Rowid" | "IdxRowid" | "NewRowid" | "RowData" => own.write(p2, 1),
            "Rewind" | "Last" | "Next" | "Prev" | "VNext" | "IfEmpty" => own.jump(p2),
            "IfNullRow" => own.write(p3, 1).jump(p2),
            "SeekRowid" | "NotExists" | "NoConflict" | "Found" | "NotFound" | "SeekGE"
            | "SeekGT" | "SeekLE" | "SeekLT" | "IdxGE" | "IdxGT" | "IdxLE" | "IdxLT"
            | "VFilter" => own.read([p3]).jump(p2),
            "Insert" => own.read([p2, p3]),
            "IdxInsert" | "IdxDelete" => own.read([p2]),
            _ => return None,
        })
    }

    /// The registers of a subquery are not followed, so these list none.
    fn of_subquery(opcode: &str, [p1, p2, p3]: [i64; 3]) -> Option<Self> {
        let none = Self { combines_rows: true, ..Self::default() };
        Some(match opcode {
            "BeginSubrtn" | "Return" | "AggStep" | "AggFinal" | "Move" | "Compare"
            | "Permutation" | "OffsetLimit" | "FilterAdd" => none,
            "Once" | "IfNotZero" | "RowSetTest" | "SorterSort" | "SorterNext" => none.jump(p2),
            "Jump" => none.jump(p1).jump(p2).jump(p3),
            "OpenAutoindex" | "OpenDup" | "OpenPseudo" | "SorterOpen" | "SorterInsert"
            | "SorterData" | "Sequence" | "Count" => Self { cursor: Some(p1), ..none },
            "Sort" => Self { cursor: Some(p1), ..none.jump(p2) },
            _ => return None,
        })
    }

    fn read(self, registers: impl IntoIterator<Item = i64>) -> Self {
        Self { reads: registers.into_iter().collect(), ..self }
    }

    fn write(self, first: i64, count: i64) -> Self {
        Self { writes: first..first + count, ..self }
    }

    fn accumulate(self, register: i64) -> Self {
        Self { accumulates: Some(register), ..self }
    }

    /// The address 0 stands for no jump.
    fn jump(mut self, to: i64) -> Self {
        self.jumps.extend(usize::try_from(to).ok().filter(|to| *to > 0));
        self
    }
}
