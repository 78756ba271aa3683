//! An action that deletes a user while a node is cut off.

use client::Connection;
use harness::check::{Check, Outcome};

use super::faults::{inject, repair};
use super::network::Fault;
use super::run::Run;

/// Creates a user with a connection to every node, cuts one node off, and deletes the user through another. From the
/// reply on, no node may serve it.
pub fn delete_user(run: &mut Run) -> Outcome {
    run.command(0, &["ACL", "SETUSER", "leaver", "on", ">password", "~*", "+@all"])?;
    let mut connections = Vec::new();
    for index in 0..run.nodes.len() {
        connections.push(run.until(Check::UserMissing, |run| log_in(run, index))?);
    }
    let target = run.choose_target();
    inject(run, target, "is cut off", Fault::Isolated)?;
    run.linger(500);
    run.command((target + 1) % run.nodes.len(), &["ACL", "DELUSER", "leaver"])?;
    for (index, connection) in connections.iter_mut().enumerate() {
        // DBSIZE reads data on any node, whichever slots it has.
        if run.layout[index].primary.is_none() && connection.call(["DBSIZE"]).is_ok() {
            return Err(Check::DeletedUserServed.violated(format!("node {} serves it", run.number(index))));
        }
    }
    repair(run)?;
    run.until(Check::DeletedUserServed, |run| match log_in(run, target) {
        Ok(_) => Err(format!("node {} still knows it", run.number(target))),
        Err(_) => Ok(()),
    })
}

fn log_in(run: &Run, index: usize) -> Result<Connection, String> {
    let failed = |error: &dyn ToString| format!("node {}: {}", run.number(index), error.to_string());
    let mut connection = run.nodes[index].connect().map_err(|error| failed(&error))?;
    connection.login("leaver", "password").map_err(|error| failed(&error))?;
    Ok(connection)
}
