//! Checks that closed audit segments contain the same data on all replicas, regardless of disk
//! faults. Segments that were never rewritten must be byte-identical files. A record whose body was
//! deleted on one replica still counts as equal to the original record.

use crate::check::Findings;

/// Finds segments that differ between nodes, or cannot be read.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((group, first), copies) in &findings.segments {
        let mut whole = None;
        let mut file = None;
        for (node, copy) in copies {
            let copy = match copy {
                Ok(copy) => copy,
                Err(why) => {
                    found.push(format!("partition {group} on node {node}: the segment at leaf {first}: {why}"));
                    continue;
                }
            };
            let (other, held) = *whole.get_or_insert((node, copy.records));
            if held != copy.records {
                found.push(format!(
                    "partition {group}: nodes {other} and {node} have different records in the segment that starts \
                     at leaf {first}"
                ));
            }
            let Some(own) = copy.file else { continue };
            let (other, held) = *file.get_or_insert((node, own));
            if held != own {
                found.push(format!(
                    "partition {group}: nodes {other} and {node} have different files for the segment that starts \
                     at leaf {first}"
                ));
            }
        }
    }
    found
}
