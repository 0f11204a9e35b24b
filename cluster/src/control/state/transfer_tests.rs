//! Compares nodes that catch up from a compacted log with a control state that is never compacted.
//! Also tests the size limits of pages and of the control state.

use proptest::prelude::*;

use nethical_audit::keys::{Keyring, wrap};
use nethical_protocol::control::caller::{HoldAuthority, Role};
use nethical_protocol::control::{
    AgentHome, Author, Credential, CredentialMatch, HoldScope, HoldSpec, IssuerSpec, KeyPart, LimitEdit, LimitKind,
    LimitSpec, TenantSpec, ZoneOffset,
};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{CONTROL_STATE_BYTES_MAX, LIMIT_NAMES_MAX, NAME_BYTES_MAX};
use nethical_protocol::settings::quarantine::{QuarantineRule, QuarantineSpec, QuarantineWhen};

use super::*;
use crate::control::state::compile_cache::CompileCache;
use crate::control::state::credentials::EVICTION_THRESHOLD;
use crate::control::state::deleted_tenants::{TenantDeletedV1, TenantErasedV1};
use crate::control::state::signing_keys::EventPosition;
use crate::control::state::view::ControlView;
use crate::control::state::{ChangeResult, ChangeV1, ControlCommandV1, ControlState, ErasureV1};

const SECOND_NS: u64 = 1_000_000_000;

fn submit(state: &mut ControlState, now_s: u64, command: ControlCommandV1) -> ChangeResult {
    let author = match &command {
        ControlCommandV1::PutCredential { credential, .. } => Author::cluster_wide(&credential.by),
        _ => Author::cluster_wide("a1"),
    };
    state.apply(&ChangeV1 { now_ns: now_s * SECOND_NS, author, command }, EventPosition::default())
}

fn tenant(name: &str, text_search: bool) -> ControlCommandV1 {
    let spec = TenantSpec { text_search: Some(text_search), ..TenantSpec::new(name) };
    ControlCommandV1::PutTenant { spec, wrapped_key: wrap(&[7; 32], 1, [0; 12], &[9; 32]) }
}

fn limit(tenant: &str, id: &str, cap: u64) -> LimitSpec {
    LimitSpec { key: vec![KeyPart::Agent], ..LimitSpec::new(tenant, id, LimitKind::Lifetime { cap }) }
}

fn credential(tenant: &str, id: String, ttl_s: u64, replaces: Option<(String, u64)>) -> ControlCommandV1 {
    let name = "ann".to_owned();
    let tenant = tenant.to_owned();
    let agents = Vec::new();
    let by = String::new();
    let role = Role::Operator;
    let matcher = CredentialMatch::Key([1; 32]);
    let credential = Credential {
        id,
        name,
        role,
        tenant,
        agents,
        groups: Vec::new(),
        matcher,
        until_ns: 0,
        since_ns: 0,
        by,
        lineage: Default::default(),
        regions: Vec::new(),
    };
    ControlCommandV1::PutCredential { credential, ttl_s, replaces }
}

fn deletion(tenant: &str) -> ControlCommandV1 {
    let tenant = tenant.to_owned();
    ControlCommandV1::DeleteTenant(TenantDeletedV1 {
        tenant,
        id: KeyedId::NONE,
        reason: String::new(),
        at_ns: 0,
        homes: Vec::new(),
    })
}

fn created_by(creator: String, mut change: ControlCommandV1) -> ControlCommandV1 {
    if let ControlCommandV1::PutCredential { credential, .. } = &mut change {
        credential.by = creator;
    }
    change
}

/// Generates a change to one of a small set of items, so that changes often supersede each other.
fn change(step: usize, kind: u8, pick: u8, known: &[String]) -> ControlCommandV1 {
    let of = if pick < 6 { "bank" } else { "shop" };
    let name = format!("n{}", pick % 3);
    let hold = HoldSpec::new(HoldScope::Cohort { tenant: of.into(), cohort: name.clone() });
    let old = known.get(usize::from(pick) % known.len().max(1)).cloned().unwrap_or_default();
    match kind {
        0 => tenant(of, pick < 3),
        1 | 2 => ControlCommandV1::PutLimit(limit(of, &name, step as u64 + 1), LimitEdit::default()),
        3 => ControlCommandV1::RemoveLimit { tenant: of.into(), id: name },
        4 => ControlCommandV1::PlaceHold(HoldSpec { approvers: pick % 3, ttl_s: u64::from(pick % 2) * 900, ..hold }),
        5 => ControlCommandV1::LiftHold(HoldSpec { approver: format!("p{}", step % 2), ..hold }),
        6 => created_by(old, credential(of, format!("k{step}"), 0, None)),
        7 => credential(of, format!("k{step}"), 0, Some((old, u64::from(pick) * 600))),
        8 => ControlCommandV1::RevokeCredential { id: old, keep_children: step.is_multiple_of(2) },
        9 => {
            let url = format!("https://{name}.example");
            let audience = vec![step.to_string()];
            ControlCommandV1::PutIssuer(IssuerSpec { name, url, audience, ..IssuerSpec::default() })
        }
        10 => ControlCommandV1::RemoveIssuer { name, keep_children: false },
        11 => {
            let when = QuarantineWhen::Elevated { actions: 3 };
            let rule = QuarantineRule { when, effect: Default::default(), ttl_s: 0 };
            ControlCommandV1::PutQuarantine(QuarantineSpec {
                tenant: of.into(),
                rules: vec![rule; usize::from(pick % 3)],
            })
        }
        12 => {
            let subject = KeyedId([pick; 16]);
            ControlCommandV1::Erase(ErasureV1 {
                tenant: of.into(),
                subject,
                is_person: true,
                unrelated_holds: Vec::new(),
                reason: name,
                at_ns: 0,
            })
        }
        13 => ControlCommandV1::CloseErasures(
            (0..step as u64).step_by(1 + usize::from(pick)).map(ControlRevision).collect(),
        ),
        _ if pick == 7 => deletion(of),
        _ => tenant(of, true),
    }
}

fn encoded(config: &Config) -> Vec<u8> {
    cbor::encode(config)
}

/// A node, and the leader's cache from which it is served.
#[derive(Default)]
struct Node {
    view: ControlView,
    loader: SnapshotLoader,
    source: PageSource,
}

impl Node {
    fn fetch(&self, state: &ControlState, bytes_max: usize) -> ControlPageV1 {
        self.source.page(state, self.view.revision(), self.loader.cursor(), bytes_max, Duration::ZERO)
    }

    fn apply(&mut self, page: &ControlPageV1) {
        static COMPILE_CACHE: std::sync::LazyLock<CompileCache> = std::sync::LazyLock::new(CompileCache::default);
        let keyring = Keyring { first_key: [7; 32], ..Keyring::default() };
        self.view.apply_page(page, &mut self.loader, &keyring, &COMPILE_CACHE).expect("the page applies");
    }

    fn read_page(&mut self, state: &ControlState, bytes_max: usize) {
        let page = self.fetch(state, bytes_max);
        self.apply(&page);
    }

    fn caught_up(mut self, state: &ControlState) -> ControlView {
        self.read_page(state, 1_000);
        while self.view.revision() < state.revision() {
            self.read_page(state, 1_000);
        }
        self.view
    }
}

/// Formats a view's current configuration as a string for comparison.
fn describe_state(view: &ControlView, now_ns: u64) -> String {
    let tenants: Vec<_> = view.tenants().map(|tenant| &tenant.spec).collect();
    let limits: Vec<_> =
        view.limits().map(|(at, spec)| (at, view.limit_number(&spec.tenant, &spec.id), spec)).collect();
    let holds: Vec<_> = view.active_holds(now_ns).collect();
    let issuers: Vec<_> = view.issuers().all().collect();
    let rest = (view.credentials().all().collect::<Vec<_>>(), issuers, view.quarantine(), view.deleted_tenants());
    format!("{tenants:#?} {limits:#?} {holds:#?} {rest:#?} {:#?}", view.open_erasures())
}

proptest! {
    #[test]
    fn lagging_nodes_converge_to_the_state_of_the_uncompacted_history(
        steps in prop::collection::vec((0..15u8, 0..8u8, prop::option::weighted(0.2, 0..4u64), 0..10u8), 1..120),
        retained in prop::sample::select(vec![0u64, 6, 1_000]),
    ) {
        let mut whole = ControlState::default();
        let mut state = ControlState::default();
        let mut nodes: Vec<Node> = std::iter::repeat_with(Node::default).take(3).collect();
        for (step, (kind, pick, lag, reader)) in steps.into_iter().enumerate() {
            let known: Vec<String> = whole.credentials().all().map(|held| held.id.clone()).collect();
            let asked = change(step, kind, pick, &known);
            let now_s = 300 * (step as u64 + 1);
            let results = [submit(&mut whole, now_s, asked.clone()), submit(&mut state, now_s, asked)];
            prop_assert_eq!(whole.revision(), state.revision(), "{:?}", results);
            if let Some(lag) = lag {
                state.compact(ControlRevision(state.revision().0.saturating_sub(lag)), retained);
            }
            if let Some(node) = nodes.get_mut(usize::from(reader)) {
                node.read_page(&state, usize::from(reader) * 1_500);
            }
        }
        // A node drops expired holds with every page, and the control group only when it compacts.
        state.compact(state.log().compacted(), retained);
        let model = Node::default().caught_up(&whole);
        for node in nodes.into_iter().chain([Node::default()]) {
            let view = node.caught_up(&state);
            prop_assert!(encoded(&view) == encoded(&state), "the node differs from the control group");
            prop_assert_eq!(describe_state(&view, whole.now_ns), describe_state(&model, whole.now_ns));
            let searchable = view.tenants().filter(|tenant| tenant.has_text_search()).map(|tenant| tenant.id);
            prop_assert_eq!(view.tenants_with_text_search(), searchable.collect::<std::collections::BTreeSet<_>>());
            let updates = |view: &ControlView| view.updates_after(state.log().compacted(), usize::MAX);
            prop_assert_eq!(updates(&view), updates(&model));
            for revision in state.log().horizon().0 + 1..=state.revision().0 {
                prop_assert_eq!(view.change_summary(revision), model.change_summary(revision));
                prop_assert_eq!(view.closed_erasures(Some(revision), 1), model.closed_erasures(Some(revision), 1));
            }
        }
    }
}

/// Returns changes with the fields that JSON omits, rewrites or checks strictly.
fn changes_with_api_types() -> Vec<ControlCommandV1> {
    let authority = HoldAuthority { is_cluster_wide: true, created_rev: ControlRevision(3) };
    let hold = HoldSpec { authority, reason: "drill".into(), ..HoldSpec::new(HoldScope::All) };
    let offsets = vec![ZoneOffset { from_s: -1, ahead_s: -3_600 }];
    let zoned = LimitSpec { offsets, hard_cap: true, ..limit("bank", "zoned", u64::MAX) };
    let issuer =
        IssuerSpec { jwks: format!("{{ \"keys\": [], \"a\": \"{}\" }}", "x".repeat(5_000)), ..IssuerSpec::default() };
    let settings =
        r#"{"tenant":"bank","retention":{"routine":"36h"},"tier_ages":{"warm":"forever"},"sla":{"p95_ms":7}}"#;
    let prices = r#"{"set":{"m":{"unit":"usd_micros","per_million":{"input":1,"output":2,"cache_read":3}}}}"#;
    vec![
        ControlCommandV1::PlaceHold(hold),
        ControlCommandV1::PutLimit(zoned, LimitEdit::default()),
        ControlCommandV1::PutIssuer(issuer),
        ControlCommandV1::PutTenant {
            spec: serde_json::from_str(settings).expect("settings"),
            wrapped_key: vec![200; 60],
        },
        ControlCommandV1::ChangePrices(serde_json::from_str(prices).expect("prices")),
    ]
}

#[test]
fn changes_and_the_resulting_state_survive_their_encoding() {
    let mut state = ControlState::default();
    let kinds = [0_u8, 6, 1, 4, 9, 11, 12, 13, 3];
    let commands = kinds.into_iter().enumerate().map(|(step, kind)| change(step, kind, 1, &[]));
    for command in commands.chain(changes_with_api_types()) {
        assert_eq!(cbor::decode::<ControlCommandV1>(&cbor::encode(&command)).as_ref(), Ok(&command));
        submit(&mut state, 1, command);
    }

    let restored: ControlState = cbor::decode(&cbor::encode(&state)).expect("it decodes");
    assert!(state.revision() > ControlRevision(5));
    assert_eq!(format!("{restored:?}"), format!("{state:?}"));
}

/// Returns a control state in which a limit of about 30 kB was set 150 times.
fn with_large_limit() -> ControlState {
    let mut state = ControlState::default();
    submit(&mut state, 1, tenant("bank", false));
    let names: Vec<String> = (0..LIMIT_NAMES_MAX).map(|at| format!("{at:a<NAME_BYTES_MAX$}")).collect();
    for cap in 1..=150 {
        let spec = LimitSpec { tools: names.clone(), except: names.clone(), ..limit("bank", "one", cap) };
        let result = submit(&mut state, 1, ControlCommandV1::PutLimit(spec, LimitEdit::default()));
        assert!(matches!(result, ChangeResult::Applied(_)));
    }
    state
}

#[test]
fn pages_stay_within_their_size_limit_and_compaction_frees_the_log() {
    let mut state = with_large_limit();
    let page = Node::default().fetch(&state, 1_000_000);
    assert!((950_000..1_000_200).contains(&encoded_bytes(&page)) && (page.events.len() as u64) < page.latest.0);
    assert!(state.is_compaction_due(state.revision(), 256) && !state.is_compaction_due(ControlRevision(0), 256));

    state.compact(state.revision(), 1_000);
    assert!(state.log().bytes() == 0 && state.bytes() < 50_000);
}

#[test]
fn a_snapshot_loads_despite_repeated_chunks_new_changes_and_a_new_leader() {
    let mut state = with_large_limit();
    state.compact(state.revision(), 1_000);
    let compacted = state.revision();
    let mut node = Node::default();
    node.read_page(&state, 0);
    assert_eq!(node.view.revision(), ControlRevision(0), "a part of a snapshot is not used");

    node.source = PageSource::default();
    for round in 0..20 {
        submit(&mut state, 1, tenant(&format!("t{round}"), false));
        let page = node.fetch(&state, 0);
        node.apply(&page);
        node.apply(&page);
    }
    assert!(node.view.revision() > compacted, "the changes do not restart the transfer");
    assert!(encoded(&node.caught_up(&state)) == encoded(&state));
}

#[test]
fn personal_text_and_a_deleted_tenants_key_are_cleared_without_compaction() {
    let mut state = ControlState::default();
    let mut node = Node::default();
    let mut is_stored_after = |now_s: u64, change: ControlCommandV1, secret: &[u8]| {
        assert!(matches!(submit(&mut state, now_s, change), ChangeResult::Applied(_)));
        node.read_page(&state, usize::MAX);
        let copies = [cbor::encode(&state), encoded(&node.view)];
        copies.map(|bytes| bytes.windows(secret.len()).any(|window| window == secret))
    };
    let reason = "Ann Miller asked for it";
    let hold = |ttl_s| HoldSpec { reason: reason.into(), ttl_s, ..HoldSpec::new(HoldScope::All) };

    assert_eq!(is_stored_after(1, ControlCommandV1::PlaceHold(hold(0)), reason.as_bytes()), [true; 2]);
    assert_eq!(is_stored_after(1, ControlCommandV1::LiftHold(hold(0)), reason.as_bytes()), [false; 2]);
    assert_eq!(is_stored_after(1, ControlCommandV1::PlaceHold(hold(5)), reason.as_bytes()), [true; 2]);
    assert_eq!(is_stored_after(6, tenant("bank", false), reason.as_bytes()), [false; 2]);

    let key = wrap(&[7; 32], 1, [0; 12], &[9; 32]);
    let last = TenantErasedV1 { tenant: "bank".into(), id: KeyedId::NONE };
    assert_eq!(is_stored_after(6, tenant("bank", true), &key), [true; 2]);
    assert_eq!(is_stored_after(6, deletion("bank"), &key), [true; 2]);
    assert_eq!(is_stored_after(6, ControlCommandV1::EraseTenant(last), &key), [false; 2]);
}

#[test]
fn a_lagging_partition_receives_an_erasure_after_the_tenants_key_is_destroyed() {
    let mut state = ControlState::default();
    let name = || "bank".to_owned();
    submit(&mut state, 1, tenant("bank", false));
    let erasure = ErasureV1 {
        tenant: name(),
        subject: KeyedId([1; 16]),
        is_person: true,
        unrelated_holds: Vec::new(),
        reason: String::new(),
        at_ns: 0,
    };
    submit(&mut state, 1, ControlCommandV1::Erase(erasure));
    let before = Node::default().caught_up(&state);

    let id = before.tenant("bank").expect("it exists").id;
    let deleted = TenantDeletedV1 { tenant: name(), id, reason: String::new(), at_ns: 0, homes: Vec::new() };
    let last = TenantErasedV1 { tenant: name(), id };
    submit(&mut state, 1, ControlCommandV1::DeleteTenant(deleted));
    submit(&mut state, 1, ControlCommandV1::EraseTenant(last));
    let after = Node::default().caught_up(&state);
    assert_eq!(after.updates_after(ControlRevision(0), 2), before.updates_after(ControlRevision(0), 2));
}

#[test]
fn a_view_lists_pending_homes_and_unfinished_deletions() {
    let mut state = ControlState::default();
    let counts = |state: &ControlState| {
        let view = Node::default().caught_up(state);
        [view.tenants_with_pending_homes().len(), view.unfinished_deletions().len()]
    };
    submit(&mut state, 1, tenant("bank", false));
    assert_eq!(counts(&state), [0, 0]);

    let rule = AgentHome { agents: "jp-*".into(), home: "tokyo".into() };
    let spec = TenantSpec { agent_homes: Some(vec![rule]), ..TenantSpec::new("bank") };
    submit(&mut state, 1, ControlCommandV1::PutTenant { spec, wrapped_key: Vec::new() });
    assert_eq!(counts(&state), [1, 0]);

    submit(&mut state, 1, deletion("bank"));
    assert_eq!(counts(&state), [0, 1]);
}

#[test]
fn a_full_control_state_accepts_only_changes_that_add_no_configuration() {
    let mut state = ControlState::default();
    submit(&mut state, 1, tenant("bank", false));
    submit(&mut state, 1, ControlCommandV1::PutLimit(limit("bank", "one", 1), LimitEdit::default()));
    state.config.items_bytes = CONTROL_STATE_BYTES_MAX - state.log().bytes() - state.authors().bytes();
    assert!(matches!(
        submit(&mut state, 1, ControlCommandV1::PutLimit(limit("bank", "two", 1), LimitEdit::default())),
        ChangeResult::Refused(_)
    ));
    assert!(matches!(
        submit(&mut state, 1, ControlCommandV1::PlaceHold(HoldSpec::new(HoldScope::All))),
        ChangeResult::Applied(_)
    ));
    let removal = ControlCommandV1::RemoveLimit { tenant: "bank".into(), id: "one".into() };
    assert!(matches!(submit(&mut state, 1, removal), ChangeResult::Applied(_)));
    assert!(state.is_compaction_due(state.revision(), 256));
    state.compact(state.revision(), 0);
    assert!(matches!(
        submit(&mut state, 1, ControlCommandV1::PutLimit(limit("bank", "two", 1), LimitEdit::default())),
        ChangeResult::Applied(_)
    ));
}

#[test]
fn expired_credentials_do_not_pile_up() {
    let mut state = ControlState::default();
    submit(&mut state, 1, tenant("bank", false));
    for round in 1..EVICTION_THRESHOLD as u64 + 50 {
        submit(&mut state, round * 2, credential("bank", format!("k{round}"), 1, None));
    }
    let held = state.credentials();
    assert_eq!((held.all().count(), held.get("k1")), (EVICTION_THRESHOLD, None));
}

#[test]
fn a_tenant_with_the_maximum_number_of_limits_can_update_but_not_add_limits() {
    let mut state = ControlState::default();
    submit(&mut state, 1, tenant("bank", false));
    let mut put = |id: usize, cap: u64| {
        matches!(
            submit(
                &mut state,
                1,
                ControlCommandV1::PutLimit(limit("bank", &id.to_string(), cap), LimitEdit::default())
            ),
            ChangeResult::Applied(_)
        )
    };
    let most = nethical_protocol::limits::LIMITS_PER_TENANT_MAX;
    assert_eq!((0..most + 2).filter(|id| put(*id, 1)).count(), most);
    assert!(put(0, 2));
}
