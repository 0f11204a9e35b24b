//! Tests that DuckDB can read a cold file, with the script `tests/acceptance/cold.py`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use nethical_audit::leaf::{LeafEvent, LeafV1};

use super::{KEY, encoded};
use crate::samples::traffic;

const VERDICTS: [&str; 5] = ["allow", "restrict", "escalate", "block", "terminate"];

#[test]
#[ignore = "needs NETHICAL_PYTHON: a Python with duckdb 2"]
fn duckdb_finds_in_a_cold_file_what_was_written_and_refuses_a_changed_one() {
    let python = std::env::var_os("NETHICAL_PYTHON").expect("NETHICAL_PYTHON names a Python with duckdb 2");
    let records = traffic(9_000);
    let (mut risk, mut verdicts) = (0u64, BTreeMap::new());
    for record in &records {
        let leaf = LeafV1::decode(&record.leaf).expect("a leaf");
        let LeafEvent::Decision(decision) = leaf.event else { panic!("a decision") };
        risk += u64::from(decision.risk);
        *verdicts.entry(VERDICTS[usize::from(decision.verdict)]).or_insert(0u64) += 1;
    }
    verdicts.remove("allow");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("segment.parquet");
    std::fs::write(&file, encoded(700, &records_from(700, records))).expect("it is written");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/acceptance/cold.py");
    let output = Command::new(python).arg(script).arg(&file).arg(STANDARD.encode(KEY)).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let output: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let agents = &output["agents"];
    let wanted = json!({ "rows": 9_000, "risk": risk, "agents": agents, "first": 700, "last": 9_699, "verdicts": verdicts, "intents": 9_000 });
    assert_eq!(output, wanted);
    assert!(agents.as_u64().is_some_and(|agents| agents > 1_000), "{agents}");
}

/// The same records with new indexes.
fn records_from(
    first: u64,
    mut records: Vec<nethical_audit_store::cold::file::Record>,
) -> Vec<nethical_audit_store::cold::file::Record> {
    for (index, record) in (first..).zip(&mut records) {
        let mut leaf = LeafV1::decode(&record.leaf).expect("a leaf");
        leaf.leaf_index = index;
        record.leaf = leaf.encode();
    }
    records
}
