//! The first stage: decides what is copied, and how each copy is cut into slices. It writes nothing.

pub(crate) mod checks;
pub(crate) mod computed;
pub(crate) mod flow;
pub(crate) mod guards;
pub(crate) mod layout;
pub(crate) mod lineage;
pub(crate) mod plan;
pub(crate) mod survey;
pub(crate) mod unused;
