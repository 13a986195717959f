//! Modules that were at the root of the crate in earlier releases. `lib.rs` re-exports them there.

pub use crate::api::inspect::{doctor, status};
pub use crate::api::{demo, engine};
pub use crate::derived::plan;
pub use crate::exchange::{digest, segment};
pub use crate::job::{monitor, state, throttle};
pub use crate::migration::input;
