//! Measures the size of a cold file with generated traffic.

use super::{encoded, footer_of};
use crate::samples::{raw_bytes, traffic};

#[test]
fn a_record_of_made_up_traffic_takes_a_fifth_and_is_taken_apart() {
    let records = traffic(8_192);
    let file = encoded(0, &records);
    let each = |bytes: u64| bytes as f64 / records.len() as f64;
    let raw = each(raw_bytes(&records) as u64);
    assert!(each(file.len() as u64) < 315.0, "{:.1} B of {raw:.1} B a record", each(file.len() as u64));
    for (name, bytes) in footer_of(&file).column_bytes() {
        let is_kept_as_it_was = ["leaf_bytes", "body_bytes", "stored_body"].contains(&name);
        assert!(!is_kept_as_it_was || each(bytes) < 0.1, "{name} has {bytes} bytes");
    }
}
