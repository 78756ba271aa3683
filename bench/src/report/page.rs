//! The layout of a report: headline results, then sections of tables and charts.
//!
//! A page renders as HTML, text or CSV. The HTML is self-contained, with its script, style and data inline.

use std::fmt::Write as _;

use harness::about::About;
use harness::host::Machine;

use super::chart::{Chart, Titled};
use super::grid::Grid;
use crate::load::caveat::Caveat;

/// Apache ECharts.
pub const CHART_LIBRARY: &str = include_str!("assets/echarts.js");
/// Our own script.
pub const SCRIPT: &str = concat!(include_str!("assets/report.js"), include_str!("assets/save.js"));
const STYLE: &str = include_str!("assets/report.css");

/// A whole report.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Its heading.
    pub title: String,
    /// The headline of each input file.
    pub results: Vec<Headline>,
    /// The sections, in order.
    pub sections: Vec<Section>,
    /// The metadata of each run, with its file name.
    pub runs: Vec<(String, About)>,
}

/// The result of a file in a few words.
#[derive(Clone, Debug, Default)]
pub struct Headline {
    /// The file's name.
    pub name: String,
    /// What was measured.
    pub what: String,
    /// One or two numbers, with their descriptions.
    pub stats: Vec<(String, String)>,
    /// Reasons why they may mislead.
    pub caveats: Vec<Caveat>,
}

/// One measurement.
#[derive(Clone, Debug, Default)]
pub struct Section {
    /// The heading.
    pub heading: String,
    /// Explanations and warnings.
    pub notes: Vec<Note>,
    /// The table.
    pub grid: Option<Grid>,
    /// The charts.
    pub charts: Vec<Titled>,
}

/// A remark on the results.
#[derive(Clone, Debug)]
pub struct Note {
    /// The results do not reflect the server's speed.
    pub is_severe: bool,
    /// The sentence.
    pub text: String,
}

impl From<(Caveat, String)> for Note {
    fn from((caveat, text): (Caveat, String)) -> Note {
        Note { is_severe: caveat.is_severe(), text }
    }
}

impl From<String> for Note {
    fn from(text: String) -> Note {
        Note { is_severe: false, text }
    }
}

impl Page {
    /// Renders a self-contained HTML file.
    pub fn html(&self) -> String {
        let charts: Vec<&Chart> = self.charts().map(|titled| &titled.chart).collect();
        let data = serde_json::to_string(&charts).expect("numbers and texts are JSON");
        let mut out = String::new();
        let title = escape(&self.title);
        let _ = write!(
            out,
            "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>{title}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n<main>\n<h1>{title}</h1>\n"
        );
        self.write_place(&mut out);
        out.push_str("<div class=\"results\">\n");
        self.results.iter().for_each(|result| result.write_html(&mut out));
        out.push_str("</div>\n");
        let mut number = 0;
        for section in &self.sections {
            section.write_html(&mut out, &mut number);
        }
        self.write_runs(&mut out);
        // Escape the data, because a `</script>` inside a value would end the element.
        let data = data.replace('<', "\\u003c");
        let _ = write!(
            out,
            "</main>\n<script type=\"application/json\" id=\"charts\">{data}</script>\n\
             <script>{CHART_LIBRARY}</script>\n<script>\n{SCRIPT}report.show();\n</script>\n</body>\n</html>\n"
        );
        out
    }

    /// All charts in the order of their numbers.
    pub fn charts(&self) -> impl Iterator<Item = &Titled> {
        self.sections.iter().flat_map(|section| &section.charts)
    }

    /// The machine, if all runs used the same one.
    fn place(&self) -> Option<String> {
        let mut places = self.runs.iter().filter_map(|(_, run)| place_of(run));
        let first = places.next()?;
        places.all(|place| place == first).then_some(first)
    }

    fn write_place(&self, out: &mut String) {
        let mut parts: Vec<String> = self.place().iter().map(|place| escape(place)).collect();
        parts.extend(self.runs.first().filter(|(_, run)| run.at_unix_s > 0).map(|(_, run)| time(run)));
        if !parts.is_empty() {
            let _ = writeln!(out, "<p class=\"faint\">{}</p>", parts.join(" · "));
        }
    }

    fn write_runs(&self, out: &mut String) {
        if self.runs.is_empty() {
            return;
        }
        out.push_str("<section>\n<h2>How it was measured</h2>\n");
        for (name, run) in &self.runs {
            let lines = |text: &str| escape(text).replace('\n', "<br>");
            let _ = write!(out, "<h3>{}</h3>\n<p>{}</p>\n", escape(name), lines(&run.title));
            if !run.command.is_empty() {
                let _ = writeln!(out, "<pre tabindex=\"0\">{}</pre>", escape(&run.command));
            }
            if place_of(run).is_some() {
                let (version, machine) = (escape(&run.version), lines(&run.machine.to_string()));
                let _ = writeln!(out, "<p class=\"faint\">{} · pinion-bench {version}<br>{machine}</p>", time(run));
            }
        }
        out.push_str("</section>\n");
    }

    /// Renders the tables as plain text.
    pub fn text(&self) -> String {
        let mut out = format!("{}\n", self.title);
        if let Some(place) = self.place() {
            let _ = writeln!(out, "{place}");
        }
        out.push('\n');
        for result in &self.results {
            let stats = result.stats.iter().map(|(figure, what)| format!("{figure} {what}"));
            let _ = writeln!(out, "  {}: {}", result.name, stats.collect::<Vec<String>>().join(", "));
            for caveat in &result.caveats {
                let _ = writeln!(out, "    {}: {}", caveat.label(), caveat.name());
            }
        }
        for section in &self.sections {
            let _ = write!(out, "\n{}\n", section.heading);
            for note in &section.notes {
                let _ = writeln!(out, "  {}: {}", if note.is_severe { "WARNING" } else { "note" }, note.text);
            }
            if let Some(grid) = &section.grid {
                let _ = write!(out, "{}", grid.text());
            }
        }
        out
    }

    /// Renders all tables as CSV, separated by blank lines, with the section's name in the first column.
    pub fn csv(&self) -> String {
        let mut out = String::new();
        for section in &self.sections {
            let Some(grid) = &section.grid else { continue };
            if !out.is_empty() {
                out.push('\n');
            }
            grid.write_csv(&section.heading, &mut out);
        }
        out
    }
}

/// A short description of the machine, without values that vary between runs. `None` for imported results that lack it.
fn place_of(run: &About) -> Option<String> {
    let Machine { cpu, cores, kernel, .. } = &run.machine;
    (!cpu.is_empty()).then(|| format!("{cpu}, cores {cores}, Linux {kernel}"))
}

/// A placeholder that the script fills with the viewer's local time.
fn time(run: &About) -> String {
    format!("<time datetime=\"{}\"></time>", run.at_unix_s)
}

impl Headline {
    fn write_html(&self, out: &mut String) {
        let is_flawed = self.caveats.iter().any(|caveat| caveat.is_severe());
        let class = if is_flawed { "result flawed" } else { "result" };
        let _ = write!(out, "<div class=\"{class}\">\n<h2>{}</h2>\n", escape(&self.name));
        for caveat in self.caveats.iter().filter(|caveat| caveat.is_severe()) {
            let _ = writeln!(out, "<p class=\"flaw\">{}</p>", caveat.name());
        }
        for (figure, what) in &self.stats {
            let _ = writeln!(out, "<p class=\"figure\"><b>{}</b> {}</p>", escape(figure), escape(what));
        }
        let _ = write!(out, "<p class=\"faint\">{}</p>\n</div>\n", escape(&self.what).replace('\n', "<br>"));
    }
}

impl Section {
    fn write_html(&self, out: &mut String, number: &mut usize) {
        let _ = write!(out, "<section>\n<h2>{}</h2>\n", escape(&self.heading));
        for note in &self.notes {
            let class = if note.is_severe { "note grave" } else { "note" };
            let _ = writeln!(out, "<p class=\"{class}\">{}</p>", escape(&note.text));
        }
        if let Some(grid) = &self.grid {
            grid.write_html(out);
        }
        for titled in &self.charts {
            let title = escape(&titled.title);
            let _ = write!(
                out,
                "<div class=\"caption\"><h3>{title}</h3>\
                 <button type=\"button\" data-save=\"{number}\">Save as SVG</button></div>\n\
                 <div class=\"key\" id=\"key-{number}\"></div>\n\
                 <div class=\"chart\" id=\"chart-{number}\" role=\"img\" aria-label=\"{title}\"></div>\n"
            );
            *number += 1;
        }
        out.push_str("</section>\n");
    }
}

/// Escapes text for HTML content or a quoted attribute.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
