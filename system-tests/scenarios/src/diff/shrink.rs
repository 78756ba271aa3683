//! Reduces a seed to a few steps that still show a difference of the same kind.

use std::io;

use super::play::{Difference, Play};
use super::servers::Pair;
use super::step::{Command, Step};

/// The most replays for one difference.
const ATTEMPTS_MAX: usize = 400;

/// Steps whose last one gets different replies.
pub struct Example {
    pub steps: Vec<Step>,
    pub difference: Difference,
}

struct Shrinker<'a> {
    pair: Pair<'a>,
    settings: &'a [Command],
    best: Example,
    attempts: usize,
}

/// Shrinks the `steps` of a seed, in which `difference` was found.
pub fn shrink(pair: Pair<'_>, settings: &[Command], steps: &[Step], difference: &Difference) -> io::Result<Example> {
    let best = Example { steps: steps[..=difference.step].to_vec(), difference: difference.clone() };
    let mut shrinker = Shrinker { pair, settings, best, attempts: 0 };
    shrinker.remove_steps()?;
    shrinker.unwrap_steps()?;
    shrinker.remove_steps()?;
    shrinker.remove_arguments()?;
    Ok(shrinker.best)
}

impl Shrinker<'_> {
    /// Removes runs of steps before the last one, from long runs to single steps.
    fn remove_steps(&mut self) -> io::Result<()> {
        let mut run = self.best.steps.len() - 1;
        while run > 0 {
            let mut start = 0;
            while start + 1 < self.best.steps.len() {
                let mut steps = self.best.steps.clone();
                steps.drain(start..(start + run).min(steps.len() - 1));
                if !self.attempt(steps)? {
                    start += run;
                }
            }
            run = if run == 1 { 0 } else { run.div_ceil(2) };
        }
        Ok(())
    }

    /// Sends the commands of scripts and transactions directly.
    fn unwrap_steps(&mut self) -> io::Result<()> {
        for index in (0..self.best.steps.len()).rev() {
            if let Some(step @ (Step::Script(..) | Step::Transaction(_))) = self.best.steps.get(index) {
                let mut steps = self.best.steps.clone();
                steps.splice(index..=index, step.commands().iter().cloned().map(Step::Direct));
                self.attempt(steps)?;
            }
        }
        Ok(())
    }

    /// Removes arguments from the end of long commands, in multiples of six, which keep pairs and triples whole.
    fn remove_arguments(&mut self) -> io::Result<()> {
        for index in 0..self.best.steps.len() {
            for count in [384, 96, 24, 6] {
                loop {
                    let mut steps = self.best.steps.clone();
                    let Some(Step::Direct(Command { args })) = steps.get_mut(index) else { break };
                    let Some(kept) = args.len().checked_sub(count).filter(|kept| *kept > 2) else { break };
                    args.truncate(kept);
                    if !self.attempt(steps)? {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Replays `steps`, and keeps them if they show the difference.
    fn attempt(&mut self, mut steps: Vec<Step>) -> io::Result<bool> {
        if self.attempts == ATTEMPTS_MAX {
            return Ok(false);
        }
        self.attempts += 1;
        let [pinion, peer] = &mut self.pair;
        let mut play = Play::start([pinion, peer], self.settings)?;
        play.run(&steps)?;
        let kind = self.best.difference.kind();
        let Some(difference) = play.finish().differences.into_iter().find(|found| found.kind() == kind) else {
            return Ok(false);
        };
        steps.truncate(difference.step + 1);
        self.best = Example { steps, difference };
        Ok(true)
    }
}
