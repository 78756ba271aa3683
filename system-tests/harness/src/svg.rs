//! Writes charts as SVG images, in the style of those in the docs.
//!
//! Coordinates are in pixels from the top left corner. Absent on purpose: scales and layout, which each chart chooses.

use std::fmt::Write as _;

/// The width of every image.
const WIDTH: usize = 796;
/// The color of text.
pub const INK: &str = "#1f2328";

/// An image with a title, under construction.
pub struct Svg(String);

/// How a text is set at its position.
#[derive(Clone, Copy)]
pub enum Text {
    /// It starts there.
    Plain,
    /// It starts there, in bold.
    Heading,
    /// It is centered there.
    Centered,
    /// It ends there.
    Right,
}

impl Svg {
    /// An empty image. The title takes the top 40 pixels.
    pub fn new(title: &str, height: f64, font_size: u32) -> Svg {
        let title = escape(title);
        Svg(format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' viewBox='0 0 {WIDTH} {height}' \
             font-family='Helvetica, Arial, sans-serif' font-size='{font_size}' fill='{INK}'>\n\
             <title>{title}</title><rect width='{WIDTH}' height='{height}' rx='8' fill='#f6f8fa'/>\n\
             <text x='16' y='26' font-size='13' fill='#59636e'>{title}</text>\n"
        ))
    }

    /// Adds a text whose baseline is at `y`.
    pub fn text(&mut self, (x, y): (f64, f64), style: Text, text: &str) {
        let style = match style {
            Text::Plain => "",
            Text::Heading => " font-weight='bold'",
            Text::Centered => " text-anchor='middle'",
            Text::Right => " text-anchor='end'",
        };
        let _ = writeln!(self.0, "<text x='{x:.1}' y='{y:.1}'{style}>{}</text>", escape(text));
    }

    /// Adds a filled rectangle.
    pub fn bar(&mut self, (x, y): (f64, f64), (width, height): (f64, f64), color: &str) {
        let _ = writeln!(self.0, "<rect x='{x:.1}' y='{y:.1}' width='{width:.1}' height='{height}' fill='{color}'/>");
    }

    /// Adds a line through `points`.
    pub fn line(&mut self, points: &[(f64, f64)], color: &str, width: u32, is_dashed: bool) {
        let points = Vec::from_iter(points.iter().map(|(x, y)| format!("{x:.1},{y:.1}"))).join(" ");
        let dashes = if is_dashed { " stroke-dasharray='3 3'" } else { "" };
        let _ = writeln!(
            self.0,
            "<polyline points='{points}' fill='none' stroke='{color}' stroke-width='{width}'{dashes}/>"
        );
    }

    /// The text of the file.
    pub fn finish(self) -> String {
        self.0 + "</svg>\n"
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
