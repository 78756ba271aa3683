//! The event classes of `notify-keyspace-events`, one letter each.

/// The letters, in display order.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
/// The class `A` is shorthand for the first `ALL_COUNT` classes in `LETTERS`.
const ALL_COUNT: usize = 10;

/// A set of event classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventClasses(u16);

impl EventClasses {
    /// Parses class letters; `None` if one is unknown.
    pub fn parse(text: &str) -> Option<EventClasses> {
        text.bytes().try_fold(EventClasses(0), |classes, letter| {
            let bits = match letter {
                b'A' => (1 << ALL_COUNT) - 1,
                _ => 1 << LETTERS.iter().position(|known| *known == letter)?,
            };
            Some(EventClasses(classes.0 | bits))
        })
    }

    /// True if the set contains this class.
    pub fn has(self, letter: u8) -> bool {
        LETTERS.iter().zip(0..).any(|(known, bit)| *known == letter && self.0 & 1 << bit != 0)
    }

    /// True if events with this name are published.
    pub fn has_event(self, name: &str) -> bool {
        self.has(class_of(name))
    }

    /// True if any class of command events is enabled.
    pub fn has_deeds(self) -> bool {
        b"g$lshztd".iter().any(|letter| self.has(*letter))
    }
}

impl std::fmt::Display for EventClasses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all = (1 << ALL_COUNT) - 1;
        let (text, bits) = if self.0 & all == all { ("A", self.0 & !all) } else { ("", self.0) };
        f.write_str(text)?;
        let set = LETTERS.iter().zip(0..).filter(|(_, bit)| bits & 1 << bit != 0);
        set.map(|(letter, _)| char::from(*letter)).try_for_each(|letter| write!(f, "{letter}"))
    }
}

/// The class of an event.
fn class_of(name: &str) -> u8 {
    match name {
        "expired" => b'x',
        "evicted" => b'e',
        "new" => b'n',
        "keymiss" => b'm',
        "set" | "setrange" | "setbit" | "append" | "incrby" | "incrbyfloat" | "pfadd" => b'$',
        "sortstore" | "rpush" | "rpop" => b'l',
        "geosearchstore" | "georadiusstore" => b'z',
        "del" | "expire" | "persist" | "restore" => b'g',
        _ if name.contains('.') => b'd',
        _ if name.contains("_from") || name.contains("_to") => b'g',
        _ => match name.as_bytes()[0] {
            b'x' => b't',
            class => class,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_shown_as_redis_shows_them() {
        for (text, shown) in [("", ""), ("KA", "AK"), ("gKE", "gKE"), ("$lshzxeKE", "$lshzxeKE"), ("mAEn", "AnEm")] {
            assert_eq!(EventClasses::parse(text).map(|classes| classes.to_string()).as_deref(), Some(shown), "{text}");
        }
        assert_eq!(EventClasses::parse("Kq"), None);
    }

    #[test]
    fn every_event_has_a_class() {
        let events = [("del", b'g'), ("rename_to", b'g'), ("lpush", b'l'), ("sadd", b's'), ("hexpired", b'h')];
        let more = [
            ("zadd", b'z'),
            ("a.set", b'd'),
            ("xgroup-create", b't'),
            ("set", b'$'),
            ("sinterstore", b's'),
            ("hdel", b'h'),
        ];
        for (name, class) in events.into_iter().chain(more) {
            assert_eq!(class_of(name), class, "{name}");
        }
    }
}
