//! Values for replicas that cannot derive them, or join late: exported as deltas, and applied.

pub(crate) mod apply;
pub(crate) mod export;
pub(crate) mod fed;
pub(crate) mod shapes;
pub(crate) mod ship;
pub(crate) mod snapshot;
