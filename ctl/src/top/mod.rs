//! `top`: samples one server repeatedly. On a terminal it redraws one screen; otherwise it prints sample after sample.
//!
//! A thread takes the samples, so keys and signals are handled while the server is silent.

mod frame;
mod sampler;
mod terminal;

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use crate::arguments::TopOptions;
use crate::failure::{Exit, Failure, Kind};
use crate::output::{Output, is_capable};
use crate::target::Target;
use crate::verdict;
use frame::{Frame, Size};
use sampler::{Sample, Sampler};
use terminal::Terminal;

/// The samples that the charts can show.
const HISTORY_MAX: usize = 300;
/// The longest wait before a new sample, a signal or a new size of the terminal is noticed.
const REACTION_TIME: Duration = Duration::from_millis(50);

type Samples = Receiver<Result<Sample, Failure>>;

pub fn run(target: &Target, options: &TopOptions, output: &mut Output) -> Result<Exit, Failure> {
    let mut sampler = Sampler::new(target);
    // A wrong address ends the program. Once the server has answered, its silence is a verdict like any other.
    let first = sampler.take()?;
    let samples = keep_sampling(sampler, options.interval);
    if options.count.is_none() && !output.is_json && is_capable(&io::stdout()) {
        return watch(target, first, &samples, output);
    }
    let count = options.count.map_or(usize::MAX, |count| count as usize);
    for sample in [Ok(first)].into_iter().chain(samples).take(count) {
        let sample = sample.or_else(Sample::of_failure)?;
        let mut lines = Frame { target, sample: &sample, history: &VecDeque::new() }.lines(None);
        lines.push(String::new());
        output.result(&verdict::document(&sample.problems, sample.document()), &lines);
        if output.is_closed {
            break;
        }
    }
    Ok(Exit::Healthy)
}

fn keep_sampling(mut sampler: Sampler, interval: Duration) -> Samples {
    let (sender, samples) = mpsc::sync_channel(0);
    thread::spawn(move || {
        let mut due = Instant::now();
        loop {
            due = (due + interval).max(Instant::now());
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if sender.send(sampler.take()).is_err() {
                return;
            }
        }
    });
    samples
}

fn watch(target: &Target, mut sample: Sample, samples: &Samples, output: &mut Output) -> Result<Exit, Failure> {
    let mut terminal = Terminal::enter().map_err(|error| {
        Kind::Usage.because(format!("cannot control the terminal: {error}; use --count to print samples"))
    })?;
    let mut history = VecDeque::from([sample.point()]);
    let mut drawn: Option<Size> = None;
    while !output.is_closed {
        let size = terminal.size();
        if drawn.replace(size) != Some(size) {
            terminal.draw(&Frame { target, sample: &sample, history: &history }.lines(Some(size)), output);
        }
        match terminal.wait(REACTION_TIME) {
            terminal::Event::Quit => break,
            terminal::Event::Redraw => drawn = None,
            terminal::Event::Nothing => {}
        }
        if let Ok(next) = samples.try_recv() {
            (sample, drawn) = (next.or_else(Sample::of_failure)?, None);
            history.truncate(HISTORY_MAX - 1);
            history.push_front(sample.point());
        }
    }
    Ok(Exit::Healthy)
}
