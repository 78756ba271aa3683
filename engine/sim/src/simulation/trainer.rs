//! Supplies the dictionary for compression, since a run writes too little for the server to train one.

use cache::compression::{Dictionaries, Samples};

pub(super) struct Trainer {
    dictionaries: Dictionaries,
    /// The text that the clients' values repeat.
    filler: Vec<u8>,
    /// `Dictionaries::flush_count` at the last training.
    flush_count: Option<u64>,
}

impl Trainer {
    /// Returns `None` if compression is off.
    pub(super) fn new(dictionaries: Dictionaries, filler: &[u8]) -> Option<Trainer> {
        dictionaries.is_on().then(|| Trainer { dictionaries, filler: filler.to_vec(), flush_count: None })
    }

    /// Trains at the start, and after each flush, which drops the dictionary.
    pub(super) fn step(&mut self) {
        let flush_count = self.dictionaries.flush_count();
        if self.flush_count.replace(flush_count) == Some(flush_count) {
            return;
        }
        let mut samples = Samples::new(b"");
        samples.flush_count = flush_count;
        for number in 0..100 {
            // The count gives the dictionary a new ID, since a snapshot may still hold the previous one.
            samples.push(&[&flush_count.to_le_bytes(), &self.filler[number * 10..][..1000]].concat());
        }
        let ratio = self.dictionaries.train(&samples, || true);
        assert!(ratio.is_some() || flush_count > 0, "the first dictionary compresses the filler, and has room");
    }
}
