//! Modules that were at the root of the crate in earlier releases. `lib.rs` re-exports them there.

pub use crate::api::inspect::{doctor, status};
pub use crate::api::{demo, engine};
pub use crate::exchange::{digest, segment};
pub use crate::job::{monitor, state, throttle};
pub use crate::text::input;

/// The plans of both engines.
#[doc(hidden)]
pub mod plan {
    pub use crate::derived::plan::{
        BuildCost, Cells, ChangePlan, Cost, DIGEST_BYTES_MAX, Estimate, Example, IndexPlan, Plan,
        PlanOptions, SchemaStatement, SetPlan, UserTrigger, Way, build_cost, plan,
        predicted_growth, schema,
    };
    pub use crate::job::report::planned::{
        FleetCost, IndexWays, SampleRow, ScriptPlan, StatementPlan, Warning,
    };

    #[doc(hidden)]
    #[deprecated(note = "use `engine::RunError`")]
    pub type PlanError = crate::job::error::RunError;
}
