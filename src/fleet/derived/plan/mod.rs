//! From a migration file and a database to a `Plan`: a value that can be printed and is exactly
//! what `run` executes, with what every way of getting there costs. Writes nothing.

mod advice;
mod application;
mod cells;
mod column;
mod cost;
mod estimate;
mod index;
mod preview;
mod publication;
mod schema;
mod schema_of_sql;
mod scratch;
mod set;

pub use crate::derived::kind::column::triggers::UserTrigger;
pub use cells::{Cells, Estimate};
pub use cost::{Cost, DIGEST_BYTES_MAX, Way};
pub use estimate::{ChangePlan, Plan, PlanOptions, plan, predicted_growth};
pub(crate) use index::rough_build_cost;
pub use index::{BuildCost, IndexPlan, build_cost};
pub use preview::Example;
pub use schema::{SchemaStatement, schema};
pub use set::SetPlan;
pub use {
    cost::{bytes_written, bytes_written_beside_writers, wire_bytes},
    estimate::plan_with_publication,
    publication::PublicationCost,
};
