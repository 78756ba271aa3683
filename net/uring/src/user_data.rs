//! The layout of `user_data`, which links a completion to its submission.
//!
//! ```text
//! 63        56 55                        32 31                                0
//! +-----------+----------------------------+----------------------------------+
//! | operation |  generation (low 24 bits)  |               slot               |
//! +-----------+----------------------------+----------------------------------+
//! ```
//!
//! Invariants
//! - `decode(encode(code, token))` gives the code back, and the token with its generation cut to 24 bits.
//! - No operation has code 0 or 255, so neither 0 nor `u64::MAX` ever names one.

use crate::ring::Token;

/// The kind of operation, stored in the top byte of `user_data`. Never 0 or 255, so that 0 and `u64::MAX` are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Code {
    Accept = 1,
    Recv = 2,
    RecvInto = 3,
    Send = 4,
    Cancel = 5,
    Wake = 6,
    Read = 7,
    Write = 8,
}

impl Code {
    #[inline]
    pub(crate) fn from_byte(byte: u8) -> Option<Code> {
        match byte {
            1 => Some(Code::Accept),
            2 => Some(Code::Recv),
            3 => Some(Code::RecvInto),
            4 => Some(Code::Send),
            5 => Some(Code::Cancel),
            6 => Some(Code::Wake),
            7 => Some(Code::Read),
            8 => Some(Code::Write),
            0 | 9.. => None,
        }
    }
}

/// The bits of a token's generation that fit in `user_data`.
pub(crate) const GENERATION_MASK: u32 = 0x00FF_FFFF;

/// Packs an operation and its owner.
#[inline]
pub(crate) fn encode(code: Code, token: Token) -> u64 {
    (code as u64) << 56 | u64::from(token.generation & GENERATION_MASK) << 32 | u64::from(token.slot)
}

/// Unpacks `user_data`; `None` if it names no operation of ours.
#[inline]
pub(crate) fn decode(user_data: u64) -> Option<(Code, Token)> {
    let code = Code::from_byte((user_data >> 56) as u8)?;
    let token = Token { slot: user_data as u32, generation: (user_data >> 32) as u32 & GENERATION_MASK };
    Some((code, token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_and_token_survives_the_round_trip() {
        for code in (1..=8).map(|byte| Code::from_byte(byte).unwrap()) {
            for (slot, generation) in [(0, 0), (1, 2), (u32::MAX, GENERATION_MASK), (7, 0x8000_0000)] {
                let (got, token) = decode(encode(code, Token { slot, generation })).unwrap();
                assert_eq!(got, code);
                assert_eq!(token, Token { slot, generation: generation & GENERATION_MASK });
            }
        }
    }

    #[test]
    fn foreign_user_data_names_no_operation() {
        for foreign in [0, 1, u64::MAX, 200 << 56] {
            assert_eq!(decode(foreign), None);
        }
    }
}
