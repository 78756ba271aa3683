//! The words of the templates in `operations.rs`, whose commands are separated by `; `.

use harness::template::{Template, Vocabulary};

/// A prime above any size, so that stepping by it visits every element once before it repeats.
const STRIDE: u128 = 2_654_435_761;

/// The values of the placeholders.
#[derive(Clone, Copy)]
pub struct Values {
    /// `$size`, from which `$last`, `$middle`, `$middle_plus_99` and `$most` (90%) derive.
    pub size: u64,
    /// `$i`: the number of an element. `$shifted` is half a size more, and `$longitude $latitude` its position.
    pub element: u64,
    /// `$serial`: different in each repetition.
    pub serial: u64,
    /// `$script`, as one word.
    pub script: &'static str,
}

impl Values {
    /// The values for repetition number `serial`, which picks elements in a scattered order.
    pub fn scattered(size: u64, serial: u64, script: &'static str) -> Values {
        Values { size, element: (u128::from(serial) * STRIDE % u128::from(size)) as u64, serial, script }
    }

    /// Spreads the elements evenly over one degree, with an irrational step.
    fn coordinate(self, origin: f64, step: f64) -> String {
        format!("{:.6}", origin + (self.element as f64 * step).fract())
    }
}

impl Vocabulary for Values {
    fn word(&mut self, name: &str) -> Vec<u8> {
        match name {
            "size" => self.size.to_string(),
            "last" => (self.size - 1).to_string(),
            "middle" => (self.size / 2).to_string(),
            "middle_plus_99" => (self.size / 2 + 99).to_string(),
            "from_middle" => format!("[member:{}", self.size / 2),
            "most" => (self.size / 10 * 9).to_string(),
            "i" => self.element.to_string(),
            "shifted" => (self.element + self.size / 2).to_string(),
            "longitude" => self.coordinate(13.0, 0.754_877_666_246_693),
            "latitude" => self.coordinate(48.0, 0.569_840_290_998_053),
            "serial" => self.serial.to_string(),
            "script" => self.script.to_owned(),
            _ => unreachable!("a template names ${name}"),
        }
        .into_bytes()
    }

    /// Nothing is random, so that both servers get the same commands.
    fn below(&mut self, _: u64) -> u64 {
        0
    }
}

/// Parses each command of `text`.
pub fn commands(text: &'static str) -> Vec<Template> {
    text.split_terminator("; ").map(Template::parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_expanded_in_every_command() {
        let mut values = Values { size: 100, element: 0, serial: 7, script: "return 1" };
        let templates = commands("EVAL $script $size-$serial; GEOADD $longitude $latitude m:$shifted");
        let lines: Vec<_> = templates.iter().map(|template| template.expand(&mut values).join(&b',')).collect();
        assert_eq!(lines, [&b"EVAL,return 1,100-7"[..], b"GEOADD,13.000000,48.000000,m:50"]);
        assert!(commands("").is_empty());
    }

    #[test]
    fn scattered_repetitions_visit_every_element_once() {
        let mut elements: Vec<u64> = (5..105).map(|serial| Values::scattered(100, serial, "").element).collect();
        elements.sort_unstable();
        assert_eq!(elements, (0..100).collect::<Vec<_>>());
    }
}
