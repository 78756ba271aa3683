//! The bytes in which a prepared request and its caller travel to another core. They never leave the process.

use interface::spec::Command;
use item::{KeyPlace, Keyspace};
use protocol::Version;

use crate::dispatch::{Caller, Lookup, Prepared};
use crate::verbs;

/// The first number of a memcached verb. Commands have the lower ones.
const FIRST_VERB: u16 = 1 << 15;

/// The flags of the usual request: it has a key, which its core should prefetch.
const PLAIN: u8 = 0b1001;

impl Prepared {
    /// The size of `pack`.
    pub const PACKED_BYTES: usize = 16;

    /// Encodes a request that was routed, and so is valid.
    #[inline(always)]
    pub fn pack(&self, bytes: &mut [u8; Prepared::PACKED_BYTES]) {
        let lookup = match self.lookup {
            Lookup::Command(command) => command.index() as u16,
            Lookup::Memcache(verb) => FIRST_VERB + u16::from(verb.number()),
            Lookup::Invalid(_) => unreachable!("an invalid request is rejected on its client's core"),
        };
        bytes[..8].copy_from_slice(&self.place.hash.to_ne_bytes());
        bytes[8..10].copy_from_slice(&self.place.slot.to_ne_bytes());
        bytes[10..12].copy_from_slice(&self.keyspace.0.to_ne_bytes());
        bytes[12..14].copy_from_slice(&lookup.to_ne_bytes());
        let flags = [self.has_key, self.is_barrier, self.is_timed, self.is_home, self.has_object, self.is_part];
        let flags =
            flags.iter().rev().fold(u8::from(self.copy_reads.is_some()), |bits, flag| 2 * bits + u8::from(*flag));
        bytes[14..].copy_from_slice(&[flags, self.copy_reads.unwrap_or(0)]);
    }

    /// The inverse of `pack`. It passes its result to `take`.
    #[inline(always)]
    pub fn unpack<T>(bytes: &[u8; Prepared::PACKED_BYTES], take: impl FnOnce(Prepared) -> T) -> T {
        let number = |at: usize| u16::from_ne_bytes([bytes[at], bytes[at + 1]]);
        let with = |lookup, flags: u8| Prepared {
            lookup,
            has_key: flags & 1 != 0,
            is_barrier: flags & 1 << 1 != 0,
            is_timed: flags & 1 << 2 != 0,
            is_home: flags & 1 << 3 != 0,
            has_object: flags & 1 << 4 != 0,
            is_part: flags & 1 << 5 != 0,
            needs_only_shards: false,
            copy_reads: (flags & 1 << 6 != 0).then_some(bytes[15]),
            keyspace: Keyspace(number(10)),
            place: KeyPlace { slot: number(8), hash: u64::from_ne_bytes(std::array::from_fn(|at| bytes[at])) },
        };
        // In the first case the compiler stores all flags at once.
        match Command::from_index(number(12).into()) {
            Some(command) if bytes[14] == PLAIN => take(with(Lookup::Command(command), PLAIN)),
            Some(command) => take(with(Lookup::Command(command), bytes[14])),
            None => take(with(Lookup::Memcache(verbs::Verb::from_number(number(12) as u8)), bytes[14])),
        }
    }
}

impl Caller {
    /// The size of `pack`.
    pub const PACKED_BYTES: usize = 14;

    /// Encodes the caller.
    #[inline]
    pub fn pack(&self, bytes: &mut [u8; Caller::PACKED_BYTES]) {
        let flags =
            [self.version == Version::Resp3, self.is_no_touch, self.tracks_reads, self.is_primary, self.is_tls_port];
        bytes[..8].copy_from_slice(&self.id.to_ne_bytes());
        bytes[8] = self.database;
        bytes[9..].copy_from_slice(&flags.map(u8::from));
    }

    /// The inverse of `pack`.
    #[inline]
    pub fn unpack(bytes: &[u8; Caller::PACKED_BYTES]) -> Caller {
        let flag = |at: usize| bytes[at] & 1 == 1;
        Caller {
            id: u64::from_ne_bytes(std::array::from_fn(|at| bytes[at])),
            database: bytes[8],
            version: if flag(9) { Version::Resp3 } else { Version::Resp2 },
            is_no_touch: flag(10),
            tracks_reads: flag(11),
            is_primary: flag(12),
            is_tls_port: flag(13),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn every_command_verb_and_flag_survives_the_trip() {
        let commands = (0..Command::all().len()).filter_map(Command::from_index).map(Lookup::Command);
        let verbs = (0..verbs::Verb::KEYED_COUNT).map(|it| Lookup::Memcache(verbs::Verb::from_number(it)));
        for (number, lookup) in (0u16..).zip(commands.chain(verbs)) {
            let flag = |bit: u16| number >> bit & 1 == 1;
            let prepared = Prepared {
                lookup,
                has_key: flag(0),
                is_barrier: flag(1),
                is_timed: flag(2),
                is_home: flag(3),
                has_object: flag(4),
                is_part: flag(5),
                needs_only_shards: false,
                copy_reads: flag(6).then_some(number as u8),
                keyspace: Keyspace(number + 1),
                place: KeyPlace { slot: number + 2, hash: u64::MAX / (u64::from(number) + 3) },
            };
            let mut bytes = [0; _];
            prepared.pack(&mut bytes);
            assert_eq!(Prepared::unpack(&bytes, |it| format!("{it:?}")), format!("{prepared:?}"));
        }
    }

    #[test]
    fn every_flag_of_a_caller_survives_the_trip() {
        for bit in 0..5 {
            let caller = Caller {
                id: u64::MAX - bit,
                database: 15,
                version: if bit == 0 { Version::Resp3 } else { Version::Resp2 },
                is_no_touch: bit == 1,
                tracks_reads: bit == 2,
                is_primary: bit == 3,
                is_tls_port: bit == 4,
            };
            let mut bytes = [0; _];
            caller.pack(&mut bytes);
            assert_eq!(Caller::unpack(&bytes), caller);
        }
    }
}
