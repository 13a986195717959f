//! Values for replicas that cannot derive them, or join late: exported as deltas, and applied.

pub mod apply;
pub mod export;
pub(crate) mod fed;
pub(crate) mod shapes;
pub mod ship;
pub mod snapshot;
