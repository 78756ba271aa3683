//! Draws a picture as text: a column for each core, and a row for each of its threads.
//!
//! Invariants
//! - Brackets show each CPU's role, so the picture needs no colours.

use console::Style;

use crate::draw::picture::{Level, Part, Picture, Role};

/// Cores in one row, so that the picture fits 80 columns.
const CORES_PER_ROW: usize = 12;
const NUMBER_CHARS_MIN: usize = 3;

/// The picture as text, optionally coloured.
pub fn text(picture: &Picture, has_colours: bool) -> String {
    let plain = Style::new().force_styling(has_colours);
    let mut lines: Vec<String> =
        picture.head.iter().map(|line| plain.clone().bold().apply_to(line).to_string()).collect();
    lines.push(String::new());
    lines.extend(picture.parts.iter().flat_map(|part| draw(part, &plain)));
    if !picture.legend.is_empty() {
        let entry = |role: &Role| format!("{} {}", cell("n", *role, &plain), role.name());
        lines.extend([String::new(), picture.legend.iter().map(entry).collect::<Vec<_>>().join("   ")]);
    }
    lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
}

fn draw(part: &Part, plain: &Style) -> Vec<String> {
    match part {
        Part::Group { level, label, parts } => {
            let inner = parts.iter().flat_map(|part| draw(part, plain));
            if matches!(level, Level::Socket | Level::Node) {
                let top = format!("┌─ {}", plain.clone().bold().apply_to(label));
                [top].into_iter().chain(inner.map(|line| format!("│ {line}"))).chain(["└─".to_owned()]).collect()
            } else {
                [label.clone()].into_iter().chain(inner.map(|line| format!("  {line}"))).collect()
            }
        }
        Part::Cores(cores) => cores.chunks(CORES_PER_ROW).flat_map(|cores| threads(cores, plain)).collect(),
        Part::Device { label, planned: None, .. } => vec![label.clone()],
        Part::Device { level, label, planned: Some(planned) } => {
            let style = if *level == Level::Nic { plain.clone().yellow() } else { plain.clone().green() };
            vec![format!("{label}: {}", style.apply_to(planned))]
        }
    }
}

/// A line for the first threads of `cores`, one for their second threads, and so on.
fn threads(cores: &[Vec<(usize, Role)>], plain: &Style) -> Vec<String> {
    let width = cores.iter().flatten().map(|(cpu, _)| cpu.to_string().len()).fold(NUMBER_CHARS_MIN, usize::max);
    let shown = |thread: Option<&(usize, Role)>| match thread {
        Some((cpu, role)) => cell(&format!("{cpu:width$}"), *role, plain),
        None => " ".repeat(width + 2),
    };
    let depth = cores.iter().map(Vec::len).max().unwrap_or(0);
    (0..depth).map(|thread| cores.iter().map(|core| shown(core.get(thread))).collect::<Vec<_>>().join(" ")).collect()
}

fn cell(number: &str, role: Role, plain: &Style) -> String {
    let (text, style) = match role {
        Role::EventLoop => (format!("[{number}]"), plain.clone().cyan()),
        Role::Interrupts => (format!("({number})"), plain.clone().yellow()),
        Role::Both => (format!("{{{number}}}"), plain.clone().magenta()),
        Role::Unused => (format!(" {number} "), plain.clone()),
    };
    style.apply_to(text).to_string()
}
