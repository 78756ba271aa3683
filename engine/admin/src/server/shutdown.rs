//! SHUTDOWN, which stops the server.

use cache::dispatch::{Cache, Effect};
use interface::spec::{Spec, flag};
use interface::{Call, CommandError};
use protocol::Reply;

pub(crate) const SHUTDOWN: Spec = Spec {
    name: "shutdown",
    arity: -1,
    syntax: "[abort-selector: save-selector-block: [save-selector: NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] \
             | ABORT]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::NO_MULTI | flag::ALLOW_BUSY,
    summary: "Stops the server, optionally saving a snapshot first.",
    ..Spec::PLAIN
};

pub(crate) fn shutdown(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let [mut save, mut nosave, mut abort, mut force, mut now, mut safe, mut failover] = [false; 7];
    for option in call.args_from(1) {
        match option.bytes().to_ascii_lowercase().as_slice() {
            b"save" => save = true,
            b"nosave" => nosave = true,
            b"abort" => abort = true,
            b"now" => now = true,
            b"safe" => safe = true,
            // A primary in a cluster always hands over to a replica.
            b"failover" => failover = true,
            b"force" => force = true,
            _ => return Err(CommandError::SYNTAX),
        }
    }
    if save && nosave || abort && (save || nosave || now || force || safe || failover) {
        return Err(CommandError::SYNTAX);
    }
    if abort {
        if !cache.saves.shutdown().abort() {
            return Err(CommandError::text("ERR No shutdown in progress."));
        }
        reply.ok();
        return Ok(());
    }
    if failover && cache.cluster.membership.is_none() {
        return Err(CommandError::text("ERR SHUTDOWN FAILOVER is only supported in cluster mode."));
    }
    if safe && !force && cache.cluster.membership.as_ref().is_some_and(|it| it.cluster_state.slots().next().is_some()) {
        return Err(CommandError::text("ERR Errors trying to SHUTDOWN. This node serves slots; fail it over first"));
    }
    let saves = if save { Some(true) } else { nosave.then_some(false) };
    cache.effects.push(Effect::Stop { client: call.client, saves, is_forced: force, is_immediate: now });
    Ok(())
}

#[cfg(test)]
mod tests {
    use cache::Effect;
    use rig::Rig;

    #[test]
    fn only_valid_options_stop_the_server() {
        let mut rig = Rig::new();
        rig.check(&[
            ("SHUTDOWN FOO", "-ERR syntax error"),
            ("SHUTDOWN NOSAVE SAVE", "-ERR syntax error"),
            ("SHUTDOWN ABORT", "-ERR No shutdown in progress."),
            ("SHUTDOWN ABORT NOW", "-ERR syntax error"),
            ("SHUTDOWN FAILOVER", "-ERR SHUTDOWN FAILOVER is only supported in cluster mode."),
            ("MULTI", "+OK"),
            ("SHUTDOWN", "-ERR Command not allowed inside a transaction"),
            ("DISCARD", "+OK"),
        ]);
        assert!(!rig.cache().has_effects());
        for (order, expected) in [
            ("SHUTDOWN", (None, false, false)),
            ("SHUTDOWN NOSAVE NOW FORCE", (Some(false), true, true)),
            ("SHUTDOWN SAVE", (Some(true), false, false)),
        ] {
            rig.check(&[(order, "")]);
            let effects = rig.cache().take_effects();
            let [Effect::Stop { saves, is_forced, is_immediate, .. }] = effects[..] else { panic!("{effects:?}") };
            assert_eq!((saves, is_forced, is_immediate), expected, "{order}");
        }
    }
}
