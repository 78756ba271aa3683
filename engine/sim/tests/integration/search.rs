//! Search results equal a scan of the keys.

use pinion_sim::search;

#[test]
fn every_result_describes_the_documents_at_its_ticket() {
    let mut total = search::Coverage::default();
    for seed in testkit::seeds(40) {
        total += search::run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
    assert!(total.table().iter().all(|(_, count)| *count > 0), "{total:?}");
}
