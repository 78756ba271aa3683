//! Draws a picture as an SVG image of nested boxes, which fill rows from left to right.
//!
//! Invariants
//! - Names from the host are escaped, and appear only as text.
//! - The image has its own background, so it reads the same on light and dark pages.

use crate::draw::picture::{Level, Part, Picture, Role};
use crate::words::wrapped;

/// The width at which rows wrap. All lengths are in pixels.
const WIDTH_MAX: usize = 1200;
/// The space inside a box's edge, and between boxes.
const GAP: usize = 8;
const LINE_HEIGHT: usize = 17;
/// An upper estimate of the average character's width, since the viewer chooses the font.
const CHAR_WIDTH: usize = 7;
const CPU_WIDTH: usize = 26;
const CPU_HEIGHT: usize = 18;
const CORE_GAP: usize = 3;
/// Rows of cores wrap at a multiple of this, so that they line up with the usual core counts.
const CORES_STEP: usize = 4;

/// The picture as an SVG document.
pub fn svg(picture: &Picture) -> String {
    let head = picture.head.iter().enumerate().map(|(index, line)| label(line, index == 0, WIDTH_MAX));
    let legend = picture.legend.iter().map(|&role| {
        flow(vec![cpu("", role).into(), label(role.name(), false, WIDTH_MAX).into()], WIDTH_MAX, GAP / 2).into()
    });
    let legend = flow(legend.collect(), WIDTH_MAX, 2 * GAP);
    let body = column([column(head, 0), parts(&picture.parts, WIDTH_MAX), legend], GAP);
    let (width, height) = (body.width + 4 * GAP, body.height + 4 * GAP);
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' \
         font-family='Helvetica, Arial, sans-serif' font-size='12' fill='#1f2328'>\n<title>{}</title>\n\
         <rect width='{width}' height='{height}' rx='8' fill='#fff'/>\n{}</svg>\n",
        escaped(&picture.head.join(". ")),
        body.at(2 * GAP, 2 * GAP)
    )
}

/// SVG elements with their top left corner at the origin.
#[derive(Default)]
struct Shape {
    width: usize,
    height: usize,
    elements: String,
}

impl Shape {
    fn at(&self, x: usize, y: usize) -> String {
        match (x, y) {
            (0, 0) => self.elements.clone(),
            _ => format!("<g transform='translate({x} {y})'>{}</g>\n", self.elements),
        }
    }

    fn add(&mut self, other: &Shape, x: usize, y: usize) {
        (self.width, self.height) = (self.width.max(x + other.width), self.height.max(y + other.height));
        self.elements.push_str(&other.at(x, y));
    }
}

/// A shape with the attributes of its frame, if it has one. The frame is drawn once the row's height is known.
struct Framed(Shape, Option<&'static str>);

impl From<Shape> for Framed {
    fn from(shape: Shape) -> Framed {
        Framed(shape, None)
    }
}

/// Lays out groups and cores, and below them the devices.
fn parts(parts: &[Part], width_max: usize) -> Shape {
    let is_node = |part: &Part| matches!(part, Part::Group { level: Level::Node, .. });
    // Leave room for two nodes in a row.
    let is_paired = parts.iter().filter(|part| is_node(part)).count() > 1;
    let (mut groups, mut devices) = (Vec::new(), Vec::new());
    for part in parts {
        let inner_max = if is_paired && is_node(part) { (width_max - GAP) / 2 } else { width_max } - 2 * GAP;
        match part {
            Part::Cores(all) => groups.push(cores(all, width_max).into()),
            Part::Group { level: Level::Speed, label: text, parts } => {
                groups.push(column([label(text, false, width_max), self::parts(parts, width_max)], 0).into());
            }
            Part::Group { level, label: text, parts } => {
                let title = label(text, *level != Level::Cache, inner_max);
                groups.push(framed(column([title, self::parts(parts, inner_max)], GAP / 4), *level, false));
            }
            Part::Device { level, label: text, planned } => {
                let lines = [text].into_iter().chain(planned).map(|line| label(line, false, inner_max));
                devices.push(framed(column(lines, 0), *level, planned.is_some()));
            }
        }
    }
    column(
        [if is_paired { grid(groups, width_max) } else { flow(groups, width_max, GAP) }, flow(devices, width_max, GAP)],
        GAP,
    )
}

/// Gives the shapes one width, and spreads them evenly over as few rows as possible.
fn grid(mut shapes: Vec<Framed>, width_max: usize) -> Shape {
    let widest = shapes.iter().map(|Framed(shape, _)| shape.width).max().unwrap_or(0);
    shapes.iter_mut().for_each(|Framed(shape, _)| shape.width = widest);
    let row_count = shapes.len().div_ceil(((width_max + GAP) / (widest + GAP)).max(1));
    let column_count = shapes.len().div_ceil(row_count);
    flow(shapes, column_count * (widest + GAP), GAP)
}

fn framed(content: Shape, level: Level, is_planned: bool) -> Framed {
    let frame = match level {
        Level::Socket => "fill='#eaeef2' stroke='#afb8c1'",
        Level::Node => "fill='#fff' stroke='#8c959f'",
        Level::Nic if is_planned => "fill='#fff1c2' stroke='#bf8700'",
        Level::Disk if is_planned => "fill='#dafbe1' stroke='#1a7f37'",
        Level::Nic | Level::Disk => "fill='#fff' stroke='#afb8c1'",
        Level::Cache | Level::Speed => "fill='#f6f8fa' stroke='#d0d7de'",
    };
    let (width, height) = (content.width + 2 * GAP, content.height + 3 * GAP / 2);
    Framed(Shape { width, height, elements: content.at(GAP, GAP * 3 / 4) }, Some(frame))
}

/// Each core is a stack of its CPUs.
fn cores(cores: &[Vec<(usize, Role)>], width_max: usize) -> Shape {
    let core = |threads: &Vec<(usize, Role)>| column(threads.iter().map(|(n, role)| cpu(&n.to_string(), *role)), 0);
    let pitch = CORES_STEP * (CPU_WIDTH + CORE_GAP);
    flow(cores.iter().map(|it| core(it).into()).collect(), (width_max + CORE_GAP) / pitch * pitch, CORE_GAP)
}

fn cpu(number: &str, role: Role) -> Shape {
    let (fill, stroke, ink) = match role {
        Role::EventLoop => ("#0969da", "#0550ae", "#fff"),
        Role::Interrupts => ("#f5c542", "#bf8700", "#1f2328"),
        Role::Both => ("#8250df", "#6639ba", "#fff"),
        Role::Unused => ("#fff", "#afb8c1", "#59636e"),
    };
    let elements = format!(
        "<rect width='{CPU_WIDTH}' height='{CPU_HEIGHT}' fill='{fill}' stroke='{stroke}'/>\
         <text x='{}' y='13' font-size='11' text-anchor='middle' fill='{ink}'>{number}</text>",
        CPU_WIDTH / 2
    );
    Shape { width: CPU_WIDTH, height: CPU_HEIGHT, elements }
}

fn label(text: &str, is_bold: bool, width_max: usize) -> Shape {
    let (weight, char_width) = if is_bold { (" font-weight='bold'", CHAR_WIDTH + 1) } else { ("", CHAR_WIDTH) };
    let line = |line: &String| Shape {
        width: console::measure_text_width(line) * char_width,
        height: LINE_HEIGHT,
        elements: format!("<text y='13'{weight}>{}</text>", escaped(line)),
    };
    column(wrapped(text, width_max / char_width).iter().map(line), 0)
}

/// Stacks the shapes that are not empty.
fn column(shapes: impl IntoIterator<Item = Shape>, gap: usize) -> Shape {
    flow(shapes.into_iter().filter(|shape| shape.height > 0).map(Framed::from).collect(), 0, gap)
}

/// Fills rows of up to `width_max`, with at least one shape each. The frames in a row get the same height.
fn flow(shapes: Vec<Framed>, width_max: usize, gap: usize) -> Shape {
    let (mut rows, mut x) = (Vec::<Vec<(usize, Framed)>>::new(), 0);
    for shape in shapes {
        let width = shape.0.width;
        match rows.last_mut() {
            Some(row) if x + width <= width_max => row.push((x, shape)),
            _ => {
                x = 0;
                rows.push(vec![(x, shape)]);
            }
        }
        x += width + gap;
    }
    let (mut all, mut y) = (Shape::default(), 0);
    for row in rows {
        let height = row.iter().map(|(_, Framed(shape, _))| shape.height).max().unwrap_or(0);
        for (x, Framed(mut shape, frame)) in row {
            if let Some(frame) = frame {
                let rectangle = format!("<rect width='{}' height='{height}' rx='5' {frame}/>", shape.width);
                shape.elements.insert_str(0, &rectangle);
            }
            all.add(&shape, x, y);
        }
        y += height + gap;
    }
    all
}

/// Escapes text for the content of an element. XML also forbids two characters that are not control characters.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace(['\u{fffe}', '\u{ffff}'], "?")
}
