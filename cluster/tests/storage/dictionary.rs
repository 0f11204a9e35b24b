//! Trains the dictionary for compressing bodies, and measures its effect on actions outside the
//! training data.
//!
//! All texts are generated word by word from this project's own documents, so none repeats.
//! Training and measuring use different documents. If `NETHICAL_DICTIONARY` contains a path, a
//! dictionary for a future release is trained and written there. A release never changes its own
//! dictionary.

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use nethical_audit::body::pack::DICTIONARY_1;
use nethical_audit::body::{self, OVERHEAD_BYTES, SealedFor};
use nethical_audit::keys::BodyKeys;
use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1, QuotaLeaf};
use nethical_audit::segment::{SegmentMeta, SegmentSeal, WarmWriter};
use nethical_protocol::ids::{GroupId, KeyedId, LogId};

use crate::made_up::{CORPUS, Prose};

/// Size of a dictionary. This is zstd's own default.
const DICTIONARY_BYTES: usize = 112 * 1024;
/// Size of the dictionary for leaves. It is small compared with a frame of 64 KiB.
const LEAF_DICTIONARY_BYTES: usize = 16 * 1024;

fn bodies(prose: &Prose, seed: u64, count: usize) -> Vec<Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(seed);
    (0..count).map(|_| prose.body(&mut rng)).collect()
}

#[test]
#[ignore = "needs NETHICAL_DICTIONARY: the file to write"]
fn a_dictionary_is_trained_where_one_is_asked_for() {
    let path = std::env::var_os("NETHICAL_DICTIONARY").expect("NETHICAL_DICTIONARY names the file to write");
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let documents = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "docs/errors.md", "docs/policy.md"];
    let texts = documents.map(|document| std::fs::read_to_string(root.join(document)).expect("a document"));
    let prose = Prose::of(&texts.join("\n"));
    let dictionary = zstd::dict::from_samples(&bodies(&prose, 1, 8_000), DICTIONARY_BYTES).expect("it trains");
    assert_eq!(dictionary.len(), DICTIONARY_BYTES);
    std::fs::write(path, &dictionary).expect("written");
}

#[test]
fn bodies_of_actions_that_it_was_not_trained_on_take_less_than_half() {
    assert_eq!(DICTIONARY_1.len(), DICTIONARY_BYTES);
    let prose = Prose::of(CORPUS);
    let (keys, bodies) = (BodyKeys::new(&[7; 32], None), bodies(&prose, 2, 2_000));
    let (mut raw, mut stored) = (0, 0);
    for (number, body) in bodies.iter().enumerate() {
        let (sealed, _) =
            body::seal(&keys, SealedFor { generation: 0, person: None }, &body::command_id(1, 2, number as u64), body);
        assert!(sealed.len() <= body.len() + OVERHEAD_BYTES);
        assert_eq!(body::open(&keys, &sealed).map(|(opened, _)| opened).as_ref(), Ok(body));
        (raw, stored) = (raw + body.len(), stored + sealed.len());
    }
    let mean = raw / bodies.len();
    println!("{} bodies of {mean} B: {:.2}:1 with keys and tags", bodies.len(), raw as f64 / stored as f64);
    assert!((1_000..2_000).contains(&mean), "{mean}");
    assert!(raw * 10 > stored * 20, "{raw} of {stored}");
}

/// Generates leaves as in a warm segment: many tenants, with few agents that act often.
fn leaves(seed: u64, count: u64) -> Vec<Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(seed);
    let id = |rng: &mut StdRng| KeyedId(std::array::from_fn(|_| rng.random()));
    let names: Vec<KeyedId> = (0..400).map(|_| id(&mut rng)).collect();
    let mut now_ns = 1_767_225_600_000_000_000;
    let leaf = |index: u64| {
        now_ns += rng.random_range(1_000_000..90_000_000u64);
        let mut name = |count: usize| names[rng.random_range(0..count)];
        let (tenant, agent, session, tool, resource) = (name(12), name(200), name(400), name(40), name(400));
        let mut request = [0; 16];
        rng.fill_bytes(&mut request);
        let (mut mac, mut body_commitment) = ([0; 8], [0; 32]);
        rng.fill_bytes(&mut mac);
        rng.fill_bytes(&mut body_commitment);
        let limit = |rng: &mut StdRng, limit: u32| QuotaLeaf {
            limit,
            cap: 1_000_000 * u64::from(limit),
            remaining: rng.random_range(0..1_000_000),
            reset_ns: rng.random_range(0..60_000_000_000),
            flags: 0,
        };
        let decision = DecisionLeaf {
            request: KeyedId(request),
            request_content: mac,
            issued_at_ms: now_ns / 1_000_000 - rng.random_range(0..200),
            client_chosen: rng.random_ratio(9, 10),
            slot: rng.random_range(0..4_096),
            tenant,
            agent,
            session,
            tool,
            resource,
            policy_rev: 7,
            control_rev: 40 + index / 500,
            epoch: rng.random_range(0..3),
            risk: rng.random_range(0..400),
            verdict: u8::from(rng.random_ratio(1, 10)),
            rules: vec![rng.random_range(1..40u64).to_le_bytes()],
            costs: vec![(names[1], rng.random_range(0..5_000))],
            quota: vec![limit(&mut rng, 1), limit(&mut rng, 2)],
            ..DecisionLeaf::default()
        };
        let event = LeafEvent::Decision(Box::new(decision));
        LeafV1 { group: 3, era: 1, leaf_index: index, now_ns, term: 4, body_commitment, event }.encode()
    };
    (0..count).map(leaf).collect()
}

#[test]
#[ignore = "needs NETHICAL_LEAF_DICTIONARY: the file to write"]
fn a_dictionary_for_leaves_is_trained_where_one_is_asked_for() {
    let path = std::env::var_os("NETHICAL_LEAF_DICTIONARY").expect("NETHICAL_LEAF_DICTIONARY names the file to write");
    let dictionary = zstd::dict::from_samples(&leaves(1, 20_000), LEAF_DICTIONARY_BYTES).expect("it trains");
    assert!(dictionary.len() <= LEAF_DICTIONARY_BYTES);
    std::fs::write(path, &dictionary).expect("written");
}

#[test]
fn leaves_that_it_was_not_trained_on_take_less_than_half_in_a_warm_segment() {
    let log = LogId { group: GroupId(3), era: 1 };
    let meta = SegmentMeta::new("made up", log, 0);
    let seal =
        SegmentSeal { meta, content_digest: [0; 32], tile_hashes: Vec::new(), body_hashes: Vec::new(), warm: None };
    let (mut writer, _) = WarmWriter::create(&seal);
    let keys = BodyKeys::new(&[7; 32], None);
    for (number, leaf) in leaves(2, 8_192).iter().enumerate() {
        let sealed_for = SealedFor { generation: 0, person: None };
        let (stored, _) = body::seal(&keys, sealed_for, &body::command_id(1, 2, number as u64), &[1; 300]);
        writer.push(leaf, &stored);
    }
    let sums = writer.close().1.sums;
    println!("{:.2}:1 with the heads of bodies in the packed part", sums.leaf_bytes as f64 / sums.packed_bytes as f64);
    assert!(sums.leaf_bytes > 2 * sums.packed_bytes, "{sums:?}");
}
