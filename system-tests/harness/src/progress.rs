//! A progress bar on stderr, shown only on a terminal.

use indicatif::{ProgressBar, ProgressStyle};

const STEPS: u64 = 1000;

/// A progress bar, cleared on drop.
pub struct Progress {
    bar: ProgressBar,
}

impl Progress {
    /// A bar at zero.
    pub fn new(name: impl Into<String>) -> Progress {
        let style = ProgressStyle::with_template("{msg:<24} {bar:40.cyan/dim} {percent:>3} %  {eta} left")
            .expect("the template is well-formed")
            .progress_chars("━━─");
        let bar = ProgressBar::new(STEPS).with_style(style).with_message(name.into());
        Progress { bar }
    }

    /// Sets the message next to the bar.
    pub fn label(&self, text: String) {
        self.bar.set_message(text);
    }

    /// Sets the completed fraction, from 0 to 1.
    pub fn set(&self, part: f64) {
        self.bar.set_position((part.clamp(0.0, 1.0) * STEPS as f64) as u64);
    }

    /// Hides the bar while `print` writes to the terminal.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Clears the bar.
    pub fn finish(self) {
        self.bar.finish_and_clear();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
