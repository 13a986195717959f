//! Derived values across replicas: comparing them, shipping them, and rolling out a set in stages.

pub mod admit;
pub(crate) mod compare;
pub(crate) mod epoch;
pub(crate) mod replicas;
