//! From a migration file and a database to a `Plan`: a value that can be printed and is exactly
//! what `run` executes, with what every way of getting there costs. Writes nothing.

mod advice;
mod cells;
mod choose;
mod column;
mod cost;
mod estimate;
mod expression;
mod index;
mod pending;
mod record;
mod resolve;
mod resolve_index;
mod resolve_set;
mod schema;
mod scratch;
mod set;
mod triggers;

pub use cells::{Cells, Estimate};
pub use cost::{Cost, DIGEST_BYTES_MAX, Way};
pub use estimate::{ChangePlan, Plan, PlanOptions, plan, predicted_growth};
pub use expression::expression_cost;
pub use index::{BuildCost, IndexPlan, build_cost};
pub use record::{Records, record_bytes};
pub use resolve::{
    Resolved, ResolvedChange, no_values, resolve, resolve_change, resolve_shipped,
    resolve_shipped_change,
};
pub use resolve_index::{Found, ResolvedIndex, resolve_index};
pub use resolve_set::{ResolvedSet, resolve_set, resolve_set_at, resolve_shipped_set};
pub use schema::{SchemaStatement, schema};
pub use set::SetPlan;
pub use triggers::UserTrigger;
