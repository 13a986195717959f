//! Derived values across replicas: comparing them, shipping them, and rolling out a set in stages.

pub mod admit;
pub mod compare;
pub mod epoch;
pub mod replicas;
