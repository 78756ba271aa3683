//! Tests of the grammar, the commands and the limits.

mod commands;
mod grammar;
mod limits;
