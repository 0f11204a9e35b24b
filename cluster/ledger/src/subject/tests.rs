//! Tests erasure against a model of the cryptography, with the steps in arbitrary order.
//!
//! In the model, a secret is a number, deriving a key hashes it, and a wrapped key contains its secret in
//! plaintext. An attacker has every command that was ever built, and every key-encryption key that has not
//! been destroyed.

use std::hash::{DefaultHasher, Hash, Hasher};

use proptest::prelude::*;

use super::*;

const TENANT: KeyedId = KeyedId([0xee; 16]);

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns one of 256 subjects. They share four cells, so that their paths overlap.
fn id(number: u8) -> SubjectId {
    let mut subject = [0; 16];
    subject[0] = number % 2 * 0x80;
    subject[1] = number / 2 % 2;
    subject[2] = number;
    SubjectId { tenant: TENANT, subject: KeyedId(subject) }
}

/// Returns a subject whose leaf is pseudorandom, like that of a real name.
fn random_id(number: u64) -> SubjectId {
    SubjectId { tenant: TENANT, subject: KeyedId((u128::from(hash(number)) << 64).to_be_bytes()) }
}

fn secret_of(wrapped: &WrappedKeyV1) -> u64 {
    u64::from_le_bytes(*wrapped.bytes.last_chunk().expect("it is long enough"))
}

fn derive(secret: u64, path_bits: impl Iterator<Item = bool>) -> u64 {
    path_bits.fold(secret, |secret, bit| hash((secret, bit)))
}

/// A partition's key state and its leader. The id of a wrapping key is its secret.
#[derive(Default, Clone)]
struct Partition {
    subjects: SubjectKeys,
    revision: u64,
    /// The source of nonces and secrets.
    counter: u64,
    /// Everything that has been wrapped, whether or not its command was applied.
    logged: Vec<WrappedKeyV1>,
    /// The key-encryption keys that have not been destroyed.
    keks: BTreeSet<u64>,
}

impl Partition {
    fn new() -> Self {
        let mut partition = Self::default();
        assert!(partition.rotate());
        partition
    }

    fn random(&mut self) -> u64 {
        self.counter += 1;
        hash(("random", self.counter))
    }

    fn wrap(&mut self, kek_id: u64, secret: u64) -> WrappedKeyV1 {
        let mut bytes = [0; WRAPPED_BYTES];
        bytes[..8].copy_from_slice(&self.random().to_le_bytes());
        bytes[WRAPPED_BYTES - 8..].copy_from_slice(&secret.to_le_bytes());
        self.logged.push(WrappedKeyV1 { kek_id, bytes });
        WrappedKeyV1 { kek_id, bytes }
    }

    fn wrap_with_kek(&mut self, secret: u64) -> WrappedKeyV1 {
        self.wrap(self.subjects.current_kek_id().expect("there is one"), secret)
    }

    /// Decrypts as a node does, and panics if a key is wrong or has been destroyed.
    fn unwrap(&self, wrapped: &WrappedKeyV1, bucket_key: Option<&WrappedKeyV1>) -> u64 {
        match bucket_key {
            Some(bucket_key) => assert_eq!(self.unwrap(bucket_key, None), wrapped.kek_id),
            None => assert!(self.keks.contains(&wrapped.kek_id), "the key-encryption key is destroyed"),
        }
        secret_of(wrapped)
    }

    /// Returns the generation and value of a subject's key.
    fn key(&self, id: &SubjectId) -> (u32, Option<u64>) {
        let (generation, secret) = self.subjects.key(id);
        let derive_key = |secret: WrappedSecret| {
            derive(self.unwrap(&secret.wrapped, secret.bucket_key.as_ref()), secret.path_bits())
        };
        (generation, secret.map(derive_key))
    }

    /// Returns the key with which a body would be encrypted now, and its reference in the command.
    fn build_use(&mut self, id: &SubjectId) -> (u64, KeyUseV1) {
        let (generation, stored) = self.key(id);
        let key = stored.unwrap_or_else(|| self.random());
        let new_key = stored.is_none().then(|| Box::new(self.wrap_with_kek(key)));
        (key, KeyUseV1 { generation, tree_version: self.subjects.tree_version(id), new_key })
    }

    fn apply_use(&mut self, id: SubjectId, key_use: &KeyUseV1) -> bool {
        let is_current = self.subjects.is_current_key(&id, key_use);
        if is_current {
            self.subjects.record_key_use(id, key_use);
        }
        is_current
    }

    fn act(&mut self, id: SubjectId) -> bool {
        let (_, key_use) = self.build_use(&id);
        self.apply_use(id, &key_use)
    }

    fn erase(&mut self, id: SubjectId) -> bool {
        self.revision += 1;
        self.subjects.erase(id, ControlRevision(self.revision))
    }

    fn build_puncture(&mut self) -> Option<PunctureV1> {
        let (subject, tree_node, stored) = self.subjects.next_puncture()?;
        let mut secret = self.unwrap(&stored.wrapped, stored.bucket_key.as_ref());
        let mut siblings = Vec::new();
        for bit in stored.path_bits() {
            siblings.push(self.wrap_with_kek(hash((secret, !bit))));
            secret = hash((secret, bit));
        }
        let cell_secret = self.random();
        Some(PunctureV1 { subject, tree_node, siblings, cell_secret: self.wrap_with_kek(cell_secret) })
    }

    fn rotate(&mut self) -> bool {
        let kek_id = self.random();
        let root = self.random();
        let root = self.subjects.current_kek_id().is_none().then(|| self.wrap(kek_id, root));
        let is_rotated = self.subjects.rotate(&RotationV1 { kek_id, root }, ControlRevision(self.revision));
        if is_rotated {
            self.keks.insert(kek_id);
        }
        is_rotated
    }

    fn build_rewrap(&mut self, count: usize) -> RewrapV1 {
        let mut rewrap = RewrapV1::default();
        for (bucket, old) in self.subjects.stale_bucket_keys().into_iter().take(count) {
            let wrapped = self.wrap_with_kek(self.unwrap(&old.wrapped, None));
            rewrap.bucket_keys.push((bucket, BucketKeyV1 { wrapped, ..old }));
        }

        let mut new_keys = BTreeMap::new();
        for secret in self.subjects.misplaced_secrets(count) {
            let bucket = secret.id.bucket();
            let bucket_key = match secret.bucket_key {
                Some(stored) => self.unwrap(&stored.wrapped, None),
                None => *new_keys.entry(bucket).or_insert_with(|| {
                    let id = self.random();
                    rewrap.bucket_keys.push((bucket, BucketKeyV1 { id, wrapped: self.wrap_with_kek(id) }));
                    id
                }),
            };
            let wrapped = self.wrap(bucket_key, self.unwrap(&secret.wrapped, secret.retired_bucket_key.as_ref()));
            rewrap.secrets.push((secret.id, secret.wrapped.nonce(), wrapped));
        }
        rewrap
    }

    /// Destroys the retired key-encryption keys if that is allowed, and completes some erasures.
    fn complete(&mut self) -> Option<Vec<ErasedV1>> {
        let retired = self.subjects.retired_kek_ids().to_vec();
        if self.subjects.may_complete_erasures() {
            self.keks.retain(|kek| !retired.contains(kek));
        }
        self.subjects.complete_erasures(&retired)
    }

    /// Takes all steps up to the destruction of the old key-encryption key. Returns the number of keys
    /// that were wrapped for that.
    fn prepare_completion(&mut self) -> usize {
        self.logged.clear();
        while let Some(puncture) = self.build_puncture() {
            assert!(self.subjects.puncture(&puncture));
        }
        self.rotate();
        loop {
            let rewrap = self.build_rewrap(256);
            if !self.subjects.rewrap(&rewrap) {
                return self.logged.len();
            }
        }
    }

    fn finish(&mut self) -> usize {
        let wrapped_count = self.prepare_completion();
        while self.complete().is_some() {}
        wrapped_count
    }

    fn is_complete(&self, revision: u64) -> bool {
        self.subjects.erasure_state(ControlRevision(self.revision)).is_complete(ControlRevision(revision))
    }

    /// Returns `true` if the attacker can compute `key` for the subject.
    fn is_recoverable(&self, id: &SubjectId, key: u64) -> bool {
        let mut known = self.keks.clone();
        // The first round unwraps bucket keys, and the second what they wrap.
        for _ in 0..2 {
            let unwrapped: Vec<u64> =
                self.logged.iter().filter(|wrapped| known.contains(&wrapped.kek_id)).map(secret_of).collect();
            known.extend(unwrapped);
        }
        known.contains(&key) || self.ancestors(id, key).iter().any(|secret| known.contains(secret))
    }

    /// Returns the logged secrets from which `key` is derived on the subject's path.
    fn ancestors(&self, id: &SubjectId, key: u64) -> Vec<u64> {
        let wrapped = WrappedKeyV1 { kek_id: 0, bytes: [0; WRAPPED_BYTES] };
        let path = |depth| WrappedSecret { wrapped, bucket_key: None, leaf: leaf_of(id.subject), depth }.path_bits();
        // The subjects of `id` differ only in their first 24 bits, so no stored node is deeper.
        let is_ancestor = |secret: &u64| (0..=24).any(|depth| derive(*secret, path(depth)) == key);
        let secrets: BTreeSet<u64> = self.logged.iter().map(secret_of).collect();
        secrets.into_iter().filter(is_ancestor).collect()
    }
}

/// Creates a partition that has records for subjects 0 to 39.
fn forty() -> Partition {
    let mut partition = Partition::new();
    assert!((0..40).all(|number| partition.act(id(number))));
    partition
}

#[test]
fn a_subject_costs_nothing_until_it_is_erased_and_gets_its_own_key_afterwards() {
    let mut partition = forty();
    assert_eq!(partition.subjects.bytes(), 0);
    let (_, before_erasure) = partition.build_use(&id(7));
    assert!(partition.erase(id(7)) && !partition.erase(id(7)));
    assert_eq!(partition.key(&id(7)), (1, None));
    assert!(!partition.apply_use(id(7), &before_erasure));

    let (key, first) = partition.build_use(&id(7));
    let (_, rival) = partition.build_use(&id(7));
    assert!(partition.apply_use(id(7), &first) && partition.apply_use(id(7), &first));
    assert!(!partition.apply_use(id(7), &rival), "another key for a subject that has one");
    assert_eq!(partition.key(&id(7)), (1, Some(key)));
    assert!(partition.erase(id(7)));
    assert_eq!(partition.key(&id(7)), (2, None));
}

#[test]
fn erasing_a_subject_without_records_completes_immediately() {
    let mut partition = forty();
    assert!(!partition.erase(id(200)) && !partition.subjects.needs_rotation() && partition.is_complete(1));
}

#[test]
fn an_erasure_completes_once_the_other_keys_are_rewrapped_and_the_old_kek_is_destroyed() {
    let mut partition = forty();
    assert!((0..20).all(|number| partition.erase(id(number))));
    assert!(!partition.rotate(), "the tree is not punctured yet");
    while let Some(puncture) = partition.build_puncture() {
        assert!(partition.subjects.puncture(&puncture) && !partition.subjects.puncture(&puncture));
    }
    assert!(partition.rotate() && partition.complete().is_none(), "other keys still need the old one");

    partition.prepare_completion();
    assert!(partition.subjects.complete_erasures(&[3]).is_none(), "of other key-encryption keys");
    assert_eq!(partition.complete().map(|erased| erased.len()), Some(ERASED_PER_LEAF));
    assert!(!partition.is_complete(20));
    assert_eq!(partition.complete().map(|erased| erased.len()), Some(20 - ERASED_PER_LEAF));
    assert!(partition.is_complete(20) && !partition.is_complete(21) && partition.complete().is_none());
}

#[test]
fn a_later_erasure_waits_for_the_next_key_rotation() {
    let mut partition = forty();
    assert!(partition.erase(id(0)));
    partition.prepare_completion();
    assert!(partition.erase(id(1)));
    assert_eq!(partition.complete().map(|erased| erased.len()), Some(1));
    assert!(partition.is_complete(1) && !partition.is_complete(2));
}

#[test]
fn a_repeated_erasure_does_not_complete_before_the_first_one() {
    let mut partition = forty();
    assert!(partition.erase(id(7)) && !partition.erase(id(7)));
    partition.prepare_completion();
    assert!(!partition.is_complete(1) && !partition.is_complete(2));
    partition.complete();
    assert!(partition.is_complete(1) && partition.is_complete(2));
}

#[test]
fn deleting_a_tenant_destroys_one_key_and_frees_the_state_of_its_subjects() {
    let mut partition = forty();
    assert!(partition.erase(id(7)) && partition.act(id(7)));
    assert!(partition.erase(SubjectId::of_tenant(TENANT)));
    assert!(partition.key(&id(8)) == (DELETED_GENERATION, None) && !partition.act(id(8)));
    assert!(!partition.subjects.destroyed_keys().contains(&id(8), 0));

    partition.finish();
    assert!((0..40).all(|number| partition.subjects.destroyed_keys().contains(&id(number), 1)));
    assert_eq!(partition.subjects.generations.len(), 1);
}

#[test]
fn an_erasure_wraps_a_bounded_number_of_keys_and_the_tree_does_not_outgrow_its_subjects() {
    const SUBJECTS: u64 = 40_000;
    let mut partition = Partition::new();
    for number in 0..SUBJECTS {
        partition.subjects.record_derived_key_use(&random_id(number));
    }
    assert!((0..SUBJECTS / 2).all(|number| partition.erase(random_id(number))));
    partition.finish();
    assert!(partition.subjects.store.secrets.len() as u64 <= (1 << CELL_DEPTH) + SUBJECTS / 2);

    assert!(partition.erase(random_id(SUBJECTS - 1)));
    let wrapped_count = partition.finish();
    assert!(wrapped_count < usize::from(key_store::BUCKETS) + 200, "{wrapped_count}");
}

#[test]
fn the_subjects_of_a_saturated_cell_keep_their_keys() {
    let in_one_cell = |number: u64| {
        let subject = KeyedId((u128::from(hash(number) >> CELL_DEPTH) << 64).to_be_bytes());
        SubjectId { tenant: TENANT, subject }
    };
    let mut partition = Partition::new();
    assert!((0..400).all(|number| partition.act(in_one_cell(number))));
    let keys = |partition: &Partition| (3..400).map(|number| partition.key(&in_one_cell(number))).collect::<Vec<_>>();
    let before = keys(&partition);
    assert!((0..3).all(|number| partition.erase(in_one_cell(number))));
    partition.finish();
    assert_eq!(keys(&partition), before);
}

/// A command that the leader has built. It may be applied late, twice or never.
#[derive(Clone)]
enum Command {
    /// The subject, its key, its tenant's key, and the reference in the command.
    Use(SubjectId, u64, Option<u64>, KeyUseV1),
    Puncture(PunctureV1),
    Rewrap(RewrapV1),
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// A key that has encrypted a body stays the same until it is erased. It is reported as destroyed only
    /// once, and only when the attacker can no longer compute it.
    #[test]
    fn a_key_is_usable_until_it_is_erased_and_unrecoverable_once_it_is_reported(
        steps in prop::collection::vec((0..20u8, any::<prop::sample::Index>(), 0..4u8), 1..160),
    ) {
        let mut partition = Partition::new();
        let mut built: Vec<Command> = Vec::new();
        let mut used: BTreeMap<(SubjectId, u32), u64> = BTreeMap::new();
        let mut reported = BTreeMap::new();
        for (step, index, delay) in steps {
            let subject = id(index.index(12) as u8 * 21);
            let built_before = built.len();
            match step {
                0..=4 => {
                    let (key, key_use) = partition.build_use(&subject);
                    built.push(Command::Use(subject, key, partition.key(&SubjectId::of_tenant(TENANT)).1, key_use));
                }
                5..=7 => drop(partition.erase(subject)),
                8..=10 => built.extend(partition.build_puncture().map(Command::Puncture)),
                11 | 12 => drop(partition.rotate()),
                13..=15 => built.push(Command::Rewrap(partition.build_rewrap(*index.get(&[3, 256, 256])))),
                16 | 17 => {
                    for erased in partition.complete().unwrap_or_default() {
                        let key_id = (erased.subject, erased.next_generation - 1);
                        let key = used.remove(&key_id).expect("only a used key is erased, and only once");
                        reported.insert(key_id, key);
                    }
                }
                _ => {}
            }

            let is_new = built.len() > built_before;
            let command = match built.last() {
                Some(newest) if is_new && delay > 0 => Some(newest.clone()),
                Some(_) if step >= 18 => Some(index.get(&built).clone()),
                _ => None,
            };
            match command {
                Some(Command::Use(subject, key, tenant_key, key_use)) if partition.apply_use(subject, &key_use) => {
                    prop_assert_eq!(*used.entry((subject, key_use.generation)).or_insert(key), key);
                    used.entry((SubjectId::of_tenant(TENANT), 0)).or_insert(tenant_key.expect("it is not deleted"));
                }
                Some(Command::Puncture(puncture)) => drop(partition.subjects.puncture(&puncture)),
                Some(Command::Rewrap(rewrap)) => drop(partition.subjects.rewrap(&rewrap)),
                Some(Command::Use(..)) | None => {}
            }

            for ((subject, generation), key) in &used {
                let current = partition.key(subject);
                prop_assert!(current.0 > *generation || current == (*generation, Some(*key)));
                prop_assert!(!partition.subjects.destroyed_keys().contains(subject, *generation));
            }
            let restarted = crate::snapshot::subjects::round_trip(&partition.subjects);
            prop_assert!(restarted == partition.subjects);
        }

        // Nothing that was logged later may reveal a reported key either.
        if let Some(((subject, generation), key)) = reported.last_key_value() {
            prop_assert!(partition.subjects.destroyed_keys().contains(subject, *generation));
            prop_assert!(!partition.is_recoverable(subject, *key));
        }
    }
}

#[test]
fn the_attacker_recovers_an_erased_key_until_the_old_kek_is_destroyed() {
    let mut partition = forty();
    assert!(partition.erase(id(1)));
    partition.finish();
    let key = partition.key(&id(5)).1.expect("it is not erased");
    let earlier = partition.logged.clone();

    assert!(partition.erase(id(5)));
    partition.prepare_completion();
    partition.logged.extend(earlier);
    assert!(partition.is_recoverable(&id(5), key));
    partition.complete();
    assert!(!partition.is_recoverable(&id(5), key));
}

#[test]
fn adopted_keys_keep_an_erasure_and_the_next_erasure_still_rotates() {
    let mut newest = Partition { revision: 89, ..forty() };
    assert!(newest.erase(id(7)));
    newest.finish();

    let mut restored = Partition { subjects: forty().subjects, revision: 10, ..newest.clone() };
    assert_eq!(restored.subjects.adopt(&newest.subjects, ControlRevision(10)), [id(7)]);
    assert!(restored.subjects.destroyed_keys().contains(&id(7), 0) && !restored.subjects.needs_rotation());

    assert!(restored.erase(id(8)) && !restored.is_complete(11));
    restored.finish();
    assert!(restored.is_complete(11));
}

#[test]
fn an_unfinished_erasure_completes_after_its_keys_are_adopted() {
    let mut newest = Partition { revision: 89, ..forty() };
    assert!(newest.erase(id(7)));

    let mut restored = Partition { revision: 10, ..forty() };
    restored.subjects.adopt(&newest.subjects, ControlRevision(10));
    assert!(restored.key(&id(7)).1.is_none() && !restored.subjects.destroyed_keys().contains(&id(7), 0));
    restored.finish();
    assert!(restored.subjects.destroyed_keys().contains(&id(7), 0));
}
