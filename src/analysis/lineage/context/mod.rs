//! What is known while a statement is traced: the tables, the functions, and the findings about the statement so far.

mod catalog;
mod combining;
mod drivers;
mod functions;
mod nesting;
mod order;
mod statement;

pub(super) use self::catalog::{Catalog, StoredTrigger};
pub(super) use self::combining::{
    min_max_argument, partition_terms, terms_of_window, window_terms,
};
pub(super) use self::functions::{Functions, list_functions};
pub(super) use self::nesting::{Descend, Nesting};
pub(super) use self::order::{FiringTable, READS_OTHER_ROWS, SetColumns, changing_columns};
pub(super) use self::statement::{Reaction, StatementState};
