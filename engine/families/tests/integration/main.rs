//! Tests of what holds for every registered command.

mod accesses;
mod modules;
mod reference;
mod renames;
mod syntax;
mod table;
