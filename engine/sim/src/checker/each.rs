//! Checks multi-key commands whose keys are executed one by one, on their cores. `order` checks that they are atomic.

use std::collections::BTreeSet;

use super::parts::Plan;
use super::{Known, Note, blame, moments, place};
use crate::command::{Command, Key, KeyOp};
use crate::history::{History, Moment};
use crate::model::{Rules, State};
use crate::reply::Reply;

impl Note {
    /// Checks a command whose keys may each be accessed at a different moment. Returns false for any other command.
    pub(super) fn checks_each_key(
        &self,
        history: &mut History,
        known: &mut Known,
        (rules, splits_mset): (Rules, bool),
    ) -> Result<bool, String> {
        match (&self.command, &self.reply) {
            (Command::Mget(keys), Some(Reply::Array(parts))) if parts.len() == keys.len() => {
                // A core omits its part if it would exceed the client's output buffer limit.
                let is_told = |part: &Reply| !rules.limits_replies || *part != Reply::Null2;
                for (key, part) in keys.iter().zip(parts).filter(|(_, part)| is_told(part)) {
                    let plan = Plan::of_touch(key, KeyOp::Element, part.clone());
                    if !self.is_settled(history, known, &plan, rules) {
                        return Err(blame(history, self, (known, &plan), (self.since, history.now())));
                    }
                }
            }
            (Command::Mset(pairs), reply @ (Some(Reply::Simple(_)) | None)) if splits_mset => {
                for key in pairs.iter().map(|(key, _)| key).collect::<BTreeSet<_>>() {
                    // The pairs of a repeated key are one group, unless the command was split.
                    let pairs = Vec::from_iter(pairs.iter().filter(|pair| pair.0 == *key).cloned());
                    let mut settle = |pairs: &[_]| self.is_settled(history, known, &Plan::of_pairs(pairs), rules);
                    // A command without a reply may have been refused.
                    if !settle(&pairs) && !pairs.chunks(1).all(settle) && (reply.is_some() || !rules.refuses) {
                        return Err(blame(
                            history,
                            self,
                            (known, &Plan::of_pairs(&pairs)),
                            (self.since, history.now()),
                        ));
                    }
                    // One group also explains equal pairs that were split, so their other groups may be left.
                    for twins in pairs.windows(2).filter(|it| it[0] == it[1]) {
                        known.add_unknown(Plan::of_pairs(&twins[1..]));
                    }
                }
            }
            (Command::Delete(keys, _), Some(Reply::Integer(sum))) => {
                self.check_sum(history, known, (keys, &KeyOp::Delete, *sum), rules)?;
            }
            (Command::Exists(keys), Some(Reply::Integer(sum))) => {
                self.check_sum(history, known, (keys, &KeyOp::Exists, *sum), rules)?;
            }
            (Command::Size(db), Some(Reply::Integer(sum))) => {
                let (mut least, mut most) = (0, 0);
                for key in history.of_db(*db) {
                    let is_there = |at: &Moment| *history.state(key, *at) != State::Missing;
                    let moments = moments(history, [key].into_iter(), self.since, history.now());
                    least += i64::from(moments.iter().all(|at| history.state(key, *at).is_alive(history.time_ms(*at))));
                    most += i64::from(moments.iter().any(is_there));
                }
                if !(least..=most).contains(sum) {
                    return Err(format!("a sum between {least} and {most} was due: {self:?}"));
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Matches one key's operation to the history and records when it ran. Returns false if it fits nowhere.
    fn is_settled(&self, history: &mut History, known: &mut Known, plan: &Plan, rules: Rules) -> bool {
        let window = known.window(self.since, history, plan, false);
        let Some(place) = place(history, known, plan, window, rules) else { return false };
        known.ran(history, plan, place, false, rules);
        true
    }

    /// Checks the reply to DEL or EXISTS, to which each key adds 0 or 1. Keys for which the history allows both are
    /// resolved if the total forces them all to 0 or all to 1; otherwise their outcome stays unknown.
    fn check_sum(
        &self,
        history: &mut History,
        known: &mut Known,
        (keys, touch, sum): (&[Key], &KeyOp, i64),
        rules: Rules,
    ) -> Result<(), String> {
        let mut open = Vec::new();
        let mut rest = sum;
        for key in keys {
            let [none, one] = [0, 1].map(|part| Plan::of_touch(key, touch.clone(), Reply::Integer(part)));
            let can_be = |plan: &Plan| {
                let window = known.window(self.since, history, plan, false);
                place(history, known, plan, window, rules).is_some()
            };
            match (can_be(&none), can_be(&one)) {
                (false, false) => return Err(blame(history, self, (known, &one), (self.since, history.now()))),
                (true, true) => open.push((none, one)),
                (_, is_one) => {
                    rest -= i64::from(is_one);
                    let _ = self.is_settled(history, known, if is_one { &one } else { &none }, rules);
                }
            }
        }
        if !(0..=open.len() as i64).contains(&rest) {
            return Err(format!(
                "{rest} more than the keys that were surely there, and {} may have been: {self:?}",
                open.len()
            ));
        }
        let is_told = rest == 0 || rest == open.len() as i64;
        for (none, one) in open {
            if !is_told || !self.is_settled(history, known, if rest == 0 { &none } else { &one }, rules) {
                known.add_unknown(one);
            }
        }
        Ok(())
    }
}
