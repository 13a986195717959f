//! The values in which lineage is expressed, and the pure functions on them. Begin with [`part`].

mod alike;
mod expression;
mod leading;
mod operation;
mod part;
mod scalars;
mod scope;
mod sorting;
mod table;
mod target;
mod value;

pub(super) use self::alike::{is_function_of, text_argument};
pub(super) use self::expression::conditional_value;
pub use self::leading::{Leading, OrderTerm};
pub use self::operation::{Counter, Operation, Probe, Role};
pub(super) use self::operation::{InsertedTable, statements_from};
pub use self::operation::{RowAccess, Use};
pub use self::part::{Anchor, Reach};
pub use self::part::{Key, Node, Part};
pub(super) use self::part::{Link, Nulls, link_equal, link_group, sources_of};
pub use self::scalars::Scalars;
pub(super) use self::scope::{Binding, Found, Relation, Relative, ResultColumns, Scope};
pub(super) use self::sorting::SortKey;
pub use self::table::TableShape;
pub use self::table::{Kind, Object, Source, Sources};
pub(super) use self::target::{Event, Target, Trigger, trigger_rows};
pub(super) use self::value::{Class, Collation, IdOf, Lineage, UNKNOWN, Value, default_of};
pub use self::value::{Column, numeric_sql};
