//! Collects the records for a cold file: a segment's leaves with all readable bodies, decrypted and
//! checked against their leaves. Bodies that nobody may read are left out.

use nethical_audit::body::dropped::split;
use nethical_audit::body::{self, SealedFor, sealed_for};
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::cold::file::{self, Body, Record};
use nethical_audit_store::drop_rule::Rule;

use crate::audit::Failure;
use crate::audit::reader::subject_keys::keys_for;
use crate::audit::storage::cold_tier::Tier;
use crate::audit::storage::{READ_LEAVES, read_batch};

impl Tier<'_> {
    /// Records of a segment with all readable bodies decrypted.
    pub(super) async fn own_records(&self, first: u64, next: u64) -> Result<Vec<Record>, Failure> {
        let rule = self.rule();
        let (rate_limit, mut records) = (self.rate_limit(), Vec::with_capacity((next - first) as usize));
        let mut raw_bytes = 0u64;
        while first + (records.len() as u64) < next {
            let from = first + records.len() as u64;
            for (leaf, stored) in read_batch(&self.replica.store, from, next).await? {
                let body = self.plaintext_of(&rule, &leaf, &stored)?;
                raw_bytes += (leaf.len() + stored.len()) as u64;
                raw_bytes += if let Body::Clear { plaintext, .. } = &body { plaintext.len() as u64 } else { 0 };
                records.push(Record { leaf, body });
            }
            if raw_bytes > file::RAW_BYTES_MAX {
                return Err("its bodies are too many bytes for one file".into());
            }
            rate_limit.spend((READ_LEAVES * 1_024) as usize).await;
        }
        Ok(records)
    }

    /// The decrypted body for a file, or nothing if nobody may read it.
    fn plaintext_of(&self, rule: &Rule, leaf: &[u8], stored: &[u8]) -> Result<Body, Failure> {
        let nothing = || Ok(Body::Stored(Vec::new()));
        let Some(of) = sealed_for(stored) else { return nothing() };
        let leaf = LeafV1::decode(leaf)?;
        if rule.may_drop(&leaf, Some(of)).is_some() {
            return nothing();
        }
        let keys = keys_for(&self.storage.reader, self.replica, &leaf, of).map_err(|problem| problem.detail)?;
        let Some(keys) = keys else { return nothing() };
        let opened = body::open(&keys, stored);
        let (plaintext, commitment) = opened.map_err(|error| format!("leaf {}: {error}", leaf.leaf_index))?;
        if commitment != leaf.body_commitment {
            return Err(format!("leaf {}: the body is not the one that the leaf commits to", leaf.leaf_index).into());
        }
        Ok(Body::Clear { head: split(stored).0.to_vec(), plaintext })
    }

    /// True if the body may still be read, according to the state applied here.
    pub(super) fn may_read(&self, rule: &Rule, leaf: &LeafV1, of: SealedFor) -> bool {
        let is_held = crate::audit::reader::subject_keys::has_keys(self.replica, leaf, of);
        is_held && rule.may_drop(leaf, Some(of)).is_none()
    }
}
