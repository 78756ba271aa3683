//! Tests through the commands.
