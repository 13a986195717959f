//! Why the framework has to run a migration itself, and what the user can do about it.

/// Precedes a remedy that needs an edit of the migration, which the operator of another's application cannot make.
pub(super) const FOR_AUTHOR: &str = "advice for the migration's author";

#[derive(Clone)]
pub(super) struct Cause {
    /// A clause that follows "because".
    pub why: String,
    pub remedy: Remedy,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Remedy {
    Loop,
    IgnoreResult,
    Subquery,
    /// As `Subquery`, for a result that has changed before the switch.
    OutdatedRead,
    SharedTable,
    Repeatable,
    RepeatableCode,
    /// For a loop that has missed a write.
    Restart,
    OneStatement,
    TransactionControl,
    Function,
    Connection,
    ForeignKeys,
    Plan,
    EachFirst,
    EachLast,
    EachFilter,
    EachOrder,
    #[default]
    #[serde(other)]
    Separate,
}

impl Remedy {
    pub fn because(self, why: impl Into<String>) -> Cause {
        Cause { why: why.into(), remedy: self }
    }
}

impl Cause {
    /// "because ..; REMEDY". `each_example` is the adapter's way to write a loop, if it has one.
    pub fn explain(&self, each_example: Option<&str>) -> String {
        let why = &self.why;
        let remedy = match (self.remedy, each_example) {
            (Remedy::Loop, Some(example)) => {
                return format!(
                    "because {why}; {FOR_AUTHOR}: to run a loop in batches, write `{example}`, and \
                     declare it repeatable if later migrations change its table"
                );
            }
            (Remedy::Loop, None) => "write the loop as one UPDATE",
            (Remedy::IgnoreResult, _) => {
                "write it as a statement whose count, id and error the code does not use, or move it \
                 into a migration of its own"
            }
            (Remedy::Subquery | Remedy::OutdatedRead, _) => {
                "make the query a subquery of the write, or remove it"
            }
            (Remedy::SharedTable, _) => {
                "to stay online, write their loops as UPDATE statements or as one repeatable `each`"
            }
            (Remedy::Repeatable, _) => {
                "to stay online, pass repeatable=True (repeatable: true) if a second call of the function \
                 does no harm"
            }
            (Remedy::RepeatableCode, _) => {
                "to stay online, declare the migration repeatable if a second run of its code does no harm"
            }
            (Remedy::Restart, _) => "to stay online, write the loop as one statement",
            (Remedy::OneStatement, _) => "execute one statement at a time",
            (Remedy::TransactionControl, _) => {
                "leave the transaction to the framework, and end the migration where it commits"
            }
            (Remedy::Function, _) => "use a built-in one",
            (Remedy::Connection, _) => {
                return format!("because {why}; migrate on a connection without that difference");
            }
            (Remedy::ForeignKeys, _) => "write child rows explicitly",
            (Remedy::Plan, _) => {
                "`dotfill plan` on a file with its SQL shows what would run online"
            }
            (Remedy::EachFirst, _) => "move the changes before `each` into an earlier migration",
            (Remedy::EachLast, _) => "move the changes after `each` into a later migration",
            (Remedy::EachFilter, _) => "to run it in batches, choose its rows with a filter",
            (Remedy::EachOrder, _) => "remove that order if the function does not need it",
            (Remedy::Separate, _) => {
                "to keep its other operations online, move that part into a migration of its own"
            }
        };
        let for_anyone = match self.remedy {
            Remedy::SharedTable | Remedy::Repeatable => "apply the later step in another deploy; ",
            Remedy::Restart => "set max_lock to stop instead; ",
            Remedy::Function => "give it to dotfill with the option functions or load_extension; ",
            Remedy::ForeignKeys => "correct what `PRAGMA foreign_key_check` reports; ",
            _ => "",
        };
        format!("because {why}; {for_anyone}{FOR_AUTHOR}: {remedy}")
    }
}
