//! Measures how well the built-in zstd dictionaries compress audit records (bodies and leaves) that
//! were not in their training data. The dictionaries are trained by the `storage_files` example.

use nethical_audit::body::pack::DICTIONARY_1;
use nethical_audit::body::{self, BodyKeyIds, OVERHEAD_BYTES};
use nethical_audit::keys::BodyKeys;
use nethical_audit::segment::{SegmentMeta, SegmentSeal, WarmWriter};
use nethical_protocol::ids::{GroupId, LogId};

use crate::made_up::{CORPUS, Prose};
use crate::samples::{DICTIONARY_BYTES, bodies, leaves};

#[test]
fn bodies_outside_the_training_data_compress_to_less_than_half() {
    assert_eq!(DICTIONARY_1.len(), DICTIONARY_BYTES);
    let prose = Prose::of(CORPUS);
    let keys = BodyKeys::new(&[7; 32], None);
    let bodies = bodies(&prose, 2, 2_000);
    let mut raw = 0;
    let mut stored = 0;
    for (number, body) in bodies.iter().enumerate() {
        let (sealed, _) =
            body::seal(&keys, BodyKeyIds { generation: 0, person: None }, &body::command_id(1, 2, number as u64), body);
        assert!(sealed.len() <= body.len() + OVERHEAD_BYTES);
        assert_eq!(body::open(&keys, &sealed).map(|(opened, _)| opened).as_ref(), Ok(body));
        raw += body.len();
        stored += sealed.len();
    }
    let mean = raw / bodies.len();
    println!("{} bodies of {mean} B: {:.2}:1 with keys and tags", bodies.len(), raw as f64 / stored as f64);
    assert!((1_000..2_000).contains(&mean), "{mean}");
    assert!(raw * 10 > stored * 20, "{raw} of {stored}");
}

#[test]
fn leaves_outside_the_training_data_compress_to_less_than_half_in_a_warm_segment() {
    let log = LogId { group: GroupId(3), era: 1 };
    let meta = SegmentMeta::new("made up", log, 0);
    let seal =
        SegmentSeal { meta, content_digest: [0; 32], tile_hashes: Vec::new(), body_hashes: Vec::new(), warm: None };
    let (mut writer, _) = WarmWriter::create(&seal);
    let keys = BodyKeys::new(&[7; 32], None);
    for (number, leaf) in leaves(2, 8_192).iter().enumerate() {
        let sealed_for = BodyKeyIds { generation: 0, person: None };
        let (stored, _) = body::seal(&keys, sealed_for, &body::command_id(1, 2, number as u64), &[1; 300]);
        writer.push(leaf, &stored);
    }
    let sums = writer.close().1.sums;
    println!("{:.2}:1 with body headers in the compressed part", sums.leaf_bytes as f64 / sums.packed_bytes as f64);
    assert!(sums.leaf_bytes > 2 * sums.packed_bytes, "{sums:?}");
}
