//! What the library and the commands call. Chooses the engine for a migration, and reports on its state.

#[doc(hidden)]
pub mod demo;
#[doc(hidden)]
pub mod engine;
pub(crate) mod facade;
pub(crate) mod fleet;
pub(crate) mod inspect;
