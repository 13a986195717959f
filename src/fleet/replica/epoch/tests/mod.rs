//! What the triggers cost, and each condition of a gate holding and failing.

mod counted;
mod gate;
mod seeks;
