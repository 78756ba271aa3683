//! `pinion-tune draw`: a picture of a host, with a plan on top.
//!
//! ```text
//! Facts, Plan --picture--> nested parts: socket, node, cache, core, CPU; devices --+--terminal--> text
//!                                                                                  +--svg-------> an image
//! ```

mod picture;
mod svg;
mod terminal;

use std::path::PathBuf;

use crate::{plan, probe, words};

pub use picture::Picture;
pub use svg::svg;
pub use terminal::text;

/// Flags of the subcommand.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The plan to show; without one, only the host is drawn
    plan: Option<PathBuf>,
    /// Print an SVG image
    #[arg(long)]
    svg: bool,
    /// Draw another host, from the output of `pinion-tune probe --json` there
    #[arg(long, value_name = "FILE", conflicts_with = "root")]
    facts: Option<PathBuf>,
    /// Read a copy of another host's sys and proc directories
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

/// Prints the picture.
///
/// # Errors
/// One line that says what is wrong and how to fix it.
pub fn run(args: &Args) -> Result<(), String> {
    let facts = match &args.facts {
        Some(file) => plan::read_json(file, "pinion-tune probe --json")?,
        None => probe::read(&probe::open(&args.root)?),
    };
    let plan = args.plan.as_ref().map(|file| plan::read_for(file, &facts)).transpose()?;
    let picture = Picture::new(&facts, &plan.unwrap_or_default());
    words::print(&if args.svg { svg(&picture) } else { text(&picture, console::colors_enabled()) })
}
