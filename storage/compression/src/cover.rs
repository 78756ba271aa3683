//! One pass of zstd's trainer, which takes about 1 MB. Its default search for parameters takes ten times as much.
#![allow(unsafe_code)]

use zstd_safe::zstd_sys::{ZDICT_fastCover_params_t, ZDICT_params_t, ZDICT_trainFromBuffer_fastCover};

/// A dictionary of at most `capacity` bytes for the samples that `lengths` divides the start of `bytes` into.
pub(crate) fn train(bytes: &[u8], lengths: &[usize], capacity: usize, level: i32) -> Option<Vec<u8>> {
    lengths.iter().try_fold(bytes.len(), |left, length| left.checked_sub(*length))?;
    let (mut content, count) = (vec![0_u8; capacity], u32::try_from(lengths.len()).ok()?);
    let parameters = ZDICT_fastCover_params_t {
        k: 1000,
        d: 8,
        f: 17,
        steps: 0,
        nbThreads: 1,
        splitPoint: 1.0,
        accel: 1,
        shrinkDict: 0,
        shrinkDictMaxRegression: 0,
        zParams: ZDICT_params_t { compressionLevel: level, notificationLevel: 0, dictID: 0 },
    };
    let (target, source) = (content.as_mut_ptr().cast(), bytes.as_ptr().cast());
    // SAFETY: `content` has `capacity` bytes, `lengths` has `count` elements, and their sum is within `bytes`.
    let length =
        unsafe { ZDICT_trainFromBuffer_fastCover(target, capacity, source, lengths.as_ptr(), count, parameters) };
    content.truncate(length);
    // Error codes are close to `usize::MAX`.
    (length <= capacity).then_some(content)
}
