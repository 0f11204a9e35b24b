//! Tests the validation, expiry, rotation and revocation of credentials.

use nethical_protocol::control::{IssuerSpec, TenantSpec};
use nethical_protocol::ids::{ControlRevision, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::{Change, Member, MemberState, Topology};

use super::super::ChangeResult;
use super::*;
use crate::control::state::signing_keys::EventPosition;
use crate::control::state::topology::TopologyChangeV1;

const KEY: &str = "nth_a1_00ff";

pub(in crate::control::state) fn credential(id: &str, role: Role, tenant: &str) -> Credential {
    Credential {
        id: id.into(),
        name: "ann".into(),
        role,
        tenant: tenant.into(),
        groups: Vec::new(),
        agents: if role == Role::Agent { vec!["bot".into()] } else { vec![] },
        matcher: digest_of_key(KEY),
        until_ns: 0,
        since_ns: 0,
        by: "admin-token".into(),
        lineage: Lineage::default(),
        regions: Vec::new(),
    }
}

fn initial_state() -> ControlState {
    let mut state = ControlState::default();
    let spec = TenantSpec::new("bank");
    let command = ControlCommandV1::PutTenant { spec, wrapped_key: vec![] };
    state.apply(&ChangeV1 { now_ns: 1, author: Author::cluster(), command }, EventPosition::default());
    state
}

/// Returns the author with this id. Only the cluster itself and admin tokens are valid for all tenants.
fn author(id: &str) -> Author {
    Author { credential: id.to_owned(), is_cluster_wide: id.is_empty() || id.starts_with(ADMIN_TOKEN_ID) }
}

fn submit(state: &mut ControlState, now_s: u64, command: ControlCommandV1) -> ChangeResult {
    let by = match &command {
        ControlCommandV1::PutCredential { credential, .. } => author(&credential.by),
        _ => author("x"),
    };
    state.apply(&ChangeV1 { now_ns: now_s * SECOND_NS, author: by, command }, EventPosition::default())
}

fn put(state: &mut ControlState, credential: Credential) -> ChangeResult {
    submit(state, 1, ControlCommandV1::PutCredential { credential, ttl_s: 0, replaces: None })
}

#[test]
fn an_api_key_authenticates_until_it_is_revoked() {
    let mut state = initial_state();
    assert_eq!(put(&mut state, credential("a1", Role::Gateway, "bank")), ChangeResult::Applied(ControlRevision(2)));
    let held = state.credentials().clone();
    assert!(held.find_by_proof(&Proof::Key(KEY.into())).is_some());
    for wrong in ["nth_a1_00fe", "nth_a2_00ff", "nth_a1", "", "a1", "nth__", "nth_a1_"] {
        assert_eq!(held.find_by_proof(&Proof::Key(wrong.into())), None, "{wrong}");
    }
    let revoke = |state: &mut ControlState, id: &str| {
        submit(state, 2, ControlCommandV1::RevokeCredential { id: id.into(), keep_children: false })
    };
    assert_eq!(revoke(&mut state, "a1"), ChangeResult::Applied(ControlRevision(3)));
    assert_eq!(revoke(&mut state, "a1"), ChangeResult::Unchanged(ControlRevision(3)), "a repeat is not a failure");
    assert!(matches!(revoke(&mut state, "a9"), ChangeResult::Refused(problem) if problem.code == Code::NotFound));
    assert_eq!(state.credentials().find_by_proof(&Proof::Key(KEY.into())), None);
}

#[test]
fn a_delayed_duplicate_of_its_creation_does_not_revive_a_revoked_key() {
    let mut state = initial_state();
    let key = credential("a1", Role::Gateway, "bank");
    put(&mut state, key.clone());
    assert_eq!(put(&mut state, key.clone()), ChangeResult::Unchanged(ControlRevision(2)));
    submit(&mut state, 1, ControlCommandV1::RevokeCredential { id: "a1".into(), keep_children: false });

    assert!(matches!(put(&mut state, key), ChangeResult::Refused(problem) if problem.code == Code::InvalidChange));
    assert_eq!(state.credentials().find_by_proof(&Proof::Key(KEY.into())), None);
}

#[test]
fn credentials_that_are_invalid_for_their_role_are_refused() {
    let mut state = initial_state();
    let nameless = Credential { name: String::new(), ..credential("a", Role::Gateway, "bank") };
    let agentless = Credential { agents: vec![], ..credential("a", Role::Agent, "bank") };
    let refused = [
        credential("a", Role::Root, ""),
        credential("a", Role::Agent, ""),
        credential("a", Role::TenantAdmin, ""),
        credential("a", Role::ClusterAdmin, "bank"),
        credential("a", Role::Gateway, "nobody"),
        nameless,
        agentless,
        Credential { agents: vec!["bot".into()], ..credential("a", Role::Operator, "bank") },
    ];
    for credential in refused {
        assert!(matches!(put(&mut state, credential.clone()), ChangeResult::Refused(_)), "{credential:?}");
    }
    assert!(matches!(put(&mut state, credential("a", Role::Auditor, "")), ChangeResult::Applied(_)));
}

#[test]
fn a_rotated_key_stays_valid_for_the_overlap_but_not_past_its_expiry() {
    let mut state = initial_state();
    put(&mut state, credential("a1", Role::Gateway, "bank"));
    let newer = Credential { matcher: digest_of_key("nth_a2_11"), ..credential("a2", Role::Gateway, "bank") };
    let replaces = Some(("a1".to_owned(), 60));
    let change = ControlCommandV1::PutCredential { credential: newer.clone(), ttl_s: 0, replaces };
    assert!(matches!(submit(&mut state, 100, change), ChangeResult::Applied(_)));
    let held = state.credentials().clone();
    let old = held.get("a1").expect("it is in its overlap");
    assert!(old.is_valid(159 * SECOND_NS) && !old.is_valid(160 * SECOND_NS));
    let long = ControlCommandV1::PutCredential {
        credential: Credential { id: "a3".into(), ..newer },
        ttl_s: 0,
        replaces: Some(("a1".to_owned(), 3_600)),
    };
    submit(&mut state, 101, long);
    assert_eq!(state.credentials().get("a1").map(|old| old.until_ns), Some(160 * SECOND_NS));
}

#[test]
fn only_a_rotated_key_expires_by_a_log_time_that_is_ahead_of_the_clock() {
    let mut state = initial_state();
    put(&mut state, credential("a1", Role::Gateway, "bank"));
    let newer = Credential { matcher: digest_of_key("nth_a2_11"), ..credential("a2", Role::Gateway, "bank") };
    let replaces = Some(("a1".to_owned(), 0));
    submit(&mut state, 7_300, ControlCommandV1::PutCredential { credential: newer, ttl_s: 60, replaces });

    let held = state.credentials();
    let is_live = |id: &str| held.is_live(held.get(id).expect("it exists"), 200 * SECOND_NS, || 7_400 * SECOND_NS);
    assert!(!is_live("a1") && is_live("a2"));
}

#[test]
fn a_certificate_maps_to_only_one_credential() {
    let mut state = initial_state();
    let named = |id: &str| Credential {
        matcher: CredentialMatch::Certificate("spiffe://bank/gateway".into()),
        ..credential(id, Role::Gateway, "bank")
    };
    assert!(matches!(put(&mut state, named("c1")), ChangeResult::Applied(_)));
    assert!(matches!(put(&mut state, named("c2")), ChangeResult::Refused(_)));
    let names = vec!["localhost".to_owned(), "spiffe://bank/gateway".to_owned()];
    let held = state.credentials().clone();
    assert_eq!(held.find_by_proof(&Proof::Certificate(names)).map(|found| found.id.as_str()), Some("c1"));
    assert_eq!(held.find_by_proof(&Proof::Certificate(vec!["localhost".into()])), None);
}

#[test]
fn a_certificate_can_be_reused_after_its_credential_expires() {
    let mut state = initial_state();
    for (id, now_s) in [("c1", 1), ("c2", 99)] {
        let credential = Credential {
            matcher: CredentialMatch::Certificate("gate".into()),
            ..credential(id, Role::Gateway, "bank")
        };
        let change = ControlCommandV1::PutCredential { credential, ttl_s: 9, replaces: None };
        assert!(matches!(submit(&mut state, now_s, change), ChangeResult::Applied(_)), "{id}");
    }
}

#[test]
fn reserved_names_are_refused() {
    let mut state = initial_state();
    let name = "corp".into();
    let url = "https://a.example".into();
    let audience = vec!["nethical".into()];
    submit(&mut state, 1, ControlCommandV1::PutIssuer(IssuerSpec { name, url, audience, ..IssuerSpec::default() }));
    for (name, is_refused) in [("admin-token", true), ("corp:ann", true), ("night:ann", true), ("night-ann", false)] {
        let named = Credential { name: name.into(), ..credential("a", Role::Operator, "bank") };
        assert_eq!(matches!(put(&mut state, named), ChangeResult::Refused(_)), is_refused, "{name}");
    }
    let all = ControlCommandV1::PutTenant { spec: TenantSpec::new("*"), wrapped_key: vec![] };
    assert!(
        matches!(submit(&mut state, 1, all), ChangeResult::Refused(_)),
        "its administrator would limit all tenants"
    );
}

/// Creates the API key `id` on behalf of the credential `by`. If `old` is given, the new key
/// replaces it.
fn create(state: &mut ControlState, by: &str, id: &str, old: Option<&str>) -> ChangeResult {
    let credential = Credential { by: by.into(), ..credential(id, Role::TenantAdmin, "bank") };
    submit(
        state,
        1,
        ControlCommandV1::PutCredential { credential, ttl_s: 0, replaces: old.map(|old| (old.to_owned(), 60)) },
    )
}

/// Returns a control state with the issuer `corp` and the given API keys. Each pair contains the
/// creator's id and the new key's id.
fn state_with_key_tree(keys: &[(&str, &str)]) -> ControlState {
    let mut state = initial_state();
    let name = "corp".into();
    let url = "https://a.example".into();
    let audience = vec!["nethical".into()];
    submit(&mut state, 1, ControlCommandV1::PutIssuer(IssuerSpec { name, url, audience, ..IssuerSpec::default() }));
    for (by, id) in keys {
        assert!(matches!(create(&mut state, by, id, None), ChangeResult::Applied(_)), "{id}");
    }
    state
}

fn is_accepted(state: &mut ControlState, by: &str, command: ControlCommandV1) -> bool {
    let changed = state.apply(&ChangeV1 { now_ns: SECOND_NS, author: author(by), command }, EventPosition::default());
    !matches!(changed, ChangeResult::Refused(_))
}

fn revocation(id: &str, keep_children: bool) -> ControlCommandV1 {
    ControlCommandV1::RevokeCredential { id: id.into(), keep_children }
}

fn ids(state: &ControlState) -> Vec<String> {
    state.credentials().all().map(|held| held.id.clone()).collect()
}

fn revoked_with(state: &ControlState, cause: &str) -> Vec<String> {
    state.credentials().revoked_with(cause).iter().map(|held| held.id.clone()).collect()
}

#[test]
fn a_revocation_cascades_to_all_descendants_and_lists_them_even_when_repeated() {
    let mut state = state_with_key_tree(&[("admin-token", "a"), ("a", "b"), ("b", "c"), ("admin-token", "z")]);
    for _ in 0..2 {
        assert!(is_accepted(&mut state, "z", revocation("a", false)));
        assert_eq!(ids(&state), ["z"]);
        assert_eq!(revoked_with(&state, "a"), ["b", "c"]);
    }
    assert!(matches!(create(&mut state, "c", "late", None), ChangeResult::Refused(_)), "it was under way meanwhile");
}

#[test]
fn a_request_that_was_in_flight_during_its_authors_revocation_changes_nothing() {
    let mut state = state_with_key_tree(&[("admin-token", "a")]);
    for _ in 0..2 {
        assert!(is_accepted(&mut state, "a", revocation("a", false)));
    }
    let block = || ControlCommandV1::BlockNetwork { network: "192.0.2.1".into(), reason: String::new() };
    assert!(!is_accepted(&mut state, "a", block()) && is_accepted(&mut state, "admin-token", block()));
}

#[test]
fn removing_an_issuer_revokes_the_keys_that_its_tokens_created() {
    let keys = [("corp:1f", "a"), ("a", "b"), ("admin-token", "z")];
    let removal = |keep_children| ControlCommandV1::RemoveIssuer { name: "corp".into(), keep_children };
    let mut state = state_with_key_tree(&keys);
    assert!(is_accepted(&mut state, "corp:2e", removal(false)));
    assert_eq!(ids(&state), ["z"]);
    assert_eq!(revoked_with(&state, "corp:"), ["a", "b"]);
    assert!(matches!(create(&mut state, "corp:1f", "late", None), ChangeResult::Refused(_)));
    let mut state = state_with_key_tree(&keys);
    assert!(!is_accepted(&mut state, "corp:2e", removal(true)) && !is_accepted(&mut state, "b", removal(true)));
    assert!(is_accepted(&mut state, "z", removal(true)));
    assert_eq!(ids(&state), ["a", "b", "z"]);
}

#[test]
fn children_that_are_kept_stay_below_their_other_ancestors() {
    let mut state = state_with_key_tree(&[("admin-token", "a"), ("a", "b"), ("a", "c"), ("b", "d")]);
    for thief in ["a", "c", "d"] {
        assert!(!is_accepted(&mut state, thief, revocation("a", true)), "{thief}");
    }
    assert!(is_accepted(&mut state, "c", revocation("b", true)));
    assert_eq!(ids(&state), ["a", "c", "d"]);
    assert!(is_accepted(&mut state, "admin-token", revocation("a", false)));
    assert!(ids(&state).is_empty());
}

#[test]
fn no_rotation_escapes_a_revocation() {
    let rotated = |by: &str| {
        let mut state = state_with_key_tree(&[("admin-token", "a"), ("a", "b"), ("admin-token", "z")]);
        assert!(matches!(create(&mut state, by, "a2", Some("a")), ChangeResult::Applied(_)));
        state
    };
    for (by, revoked, left) in [
        ("a", "a", vec!["z"]),
        ("a", "a2", vec!["z"]),
        ("z", "a2", vec!["z"]),
        ("z", "a", vec!["z"]),
        ("z", "z", vec!["a", "b"]),
    ] {
        let mut state = rotated(by);
        assert!(is_accepted(&mut state, "admin-token", revocation(revoked, false)));
        assert_eq!(ids(&state), left, "{by} rotated, and {revoked} was revoked");
    }
    let mut state = rotated("z");
    assert!(is_accepted(&mut state, "a2", revocation("a", true)));
    assert_eq!(ids(&state), ["a2", "b", "z"], "this only ends the overlap");

    let mut state = rotated("a");
    assert!(!is_accepted(&mut state, "a2", revocation("a", false)), "its holder would lock itself out");
    create(&mut state, "a", "a3", Some("a"));
    assert!(is_accepted(&mut state, "a3", revocation("a2", false)));
    assert_eq!(ids(&state), ["a", "a3", "b", "z"], "a spare successor goes alone");
}

#[test]
fn a_key_that_a_cluster_administrator_creates_with_a_token_is_not_made_by_the_tenant() {
    let minted_at = |is_cluster_wide: bool| {
        let by = Author { credential: "corp:1f".into(), is_cluster_wide };
        tenant_naming_revision(&Credentials::default(), &by, None, ControlRevision(6)).0
    };
    assert_eq!([true, false].map(minted_at), [0, 6]);
}

#[test]
fn a_caller_records_the_revision_at_which_its_tenant_chose_its_name() {
    let mut state = state_with_key_tree(&[("admin-token", "a"), ("a", "b"), ("corp:1f", "c"), ("admin-token", "z")]);
    create(&mut state, "a", "a2", Some("a"));
    create(&mut state, "a", "z2", Some("z"));
    let held = state.credentials().clone();
    let minted_at = |id: &str| caller_of(held.get(id).expect("a key")).authority().created_rev.0;
    assert_eq!(["a", "b", "c", "z", "a2", "z2"].map(minted_at), [0, 4, 5, 0, 0, 8]);
}

#[test]
fn children_that_are_kept_stay_below_their_other_ancestors_after_compaction() {
    for retained in [0, 1_000] {
        let mut state =
            state_with_key_tree(&[("admin-token", "a"), ("a", "b"), ("b", "c"), ("corp:1f", "d"), ("d", "e")]);
        for id in ["b", "d"] {
            assert!(is_accepted(&mut state, "admin-token", revocation(id, true)));
        }
        state.compact(state.revision(), retained);
        assert!(is_accepted(&mut state, "admin-token", revocation("a", false)));
        assert_eq!(ids(&state), ["e"]);
        let removal = ControlCommandV1::RemoveIssuer { name: "corp".into(), keep_children: false };
        assert!(is_accepted(&mut state, "admin-token", removal));
        assert!(ids(&state).is_empty());
    }
}

#[test]
fn an_expired_key_with_descendants_is_never_evicted() {
    let mut state = state_with_key_tree(&[("admin-token", "a"), ("a", "b")]);
    create(&mut state, "a", "a2", Some("a"));
    for round in 0..EVICTION_THRESHOLD as u64 {
        let credential = Credential { by: "b".into(), ..credential(&format!("k{round}"), Role::Operator, "bank") };
        let change = ControlCommandV1::PutCredential { credential, ttl_s: 1, replaces: None };
        assert!(matches!(submit(&mut state, 100 + 2 * round, change), ChangeResult::Applied(_)));
    }
    assert_eq!(ids(&state).len(), EVICTION_THRESHOLD);
    assert!(is_accepted(&mut state, "admin-token", revocation("a", false)));
    assert!(ids(&state).is_empty());
}

#[test]
fn expired_keys_that_have_descendants_are_bounded() {
    let mut state = initial_state();
    let mut parent = "admin-token".to_owned();
    for round in 1..=CREDENTIALS_PER_TENANT_MAX {
        let id = format!("k{round}");
        let until_ns = u64::from(round < CREDENTIALS_PER_TENANT_MAX);
        let lineage = Lineage { parent, ..Lineage::default() };
        let credential = Credential { until_ns, lineage, ..credential(&id, Role::TenantAdmin, "bank") };
        state.commit_event(EventV1::Credential { credential, replaces: None }, &Author::cluster());
        parent = id;
    }
    assert!(matches!(create(&mut state, &parent, "next", None), ChangeResult::Refused(_)));
    assert!(is_accepted(&mut state, "admin-token", revocation("k1", true)));
    assert!(matches!(create(&mut state, &parent, "next", None), ChangeResult::Applied(_)));
}

#[test]
fn one_revocation_covers_ten_thousand_keys_of_a_tenant() {
    let mut state = state_with_key_tree(&[("admin-token", "a")]);
    for round in 0..10_000 {
        let key = Credential { by: "a".into(), ..credential(&format!("k{round}"), Role::Agent, "bank") };
        assert!(matches!(put(&mut state, key), ChangeResult::Applied(_)));
    }

    assert!(is_accepted(&mut state, "admin-token", revocation("a", false)));
    let held = state.credentials();
    assert_eq!(held.revoked_with("a").len(), 10_000);
    assert!(held.by_id.is_empty() && held.by_tenant.is_empty() && held.tenant_bytes.is_empty());
}

#[test]
fn a_tenants_credentials_are_bounded_in_bytes_and_expired_ones_make_room() {
    let mut state = initial_state();
    let mut is_created = |round: u64, now_s: u64| {
        let agents = vec!["a".repeat(NAME_BYTES_MAX); CREDENTIAL_AGENTS_MAX];
        let credential = Credential { agents, ..credential(&format!("k{round}"), Role::Agent, "bank") };
        let change = ControlCommandV1::PutCredential { credential, ttl_s: 10, replaces: None };
        matches!(submit(&mut state, now_s, change), ChangeResult::Applied(_))
    };

    let created = (0..1_000).take_while(|round| is_created(*round, 1)).count();
    assert!((700..768).contains(&created), "{created}");
    assert!(is_created(1_000, 20));
    assert_eq!(ids(&state).len(), created);
}

#[test]
fn a_tenant_chosen_name_stays_marked_as_such_after_an_operator_rotates_the_key() {
    let mut state = state_with_key_tree(&[("admin-token", "a"), ("a", "b")]);
    create(&mut state, "admin-token", "a2", Some("a"));
    create(&mut state, "admin-token", "b2", Some("b"));
    let held = state.credentials().clone();
    assert_eq!(["a2", "b2"].map(|id| held.get(id).expect("a key").lineage.created_rev.0), [0, 4]);
}

fn with_admin_token(token: &str) -> ControlState {
    let mut state = ControlState::default();
    assert!(is_accepted(&mut state, "", ControlCommandV1::AddAdminToken(digest_of_key(token))));
    state
}

fn id_of(state: &ControlState, key: &str) -> Option<String> {
    let found = state.credentials().find_by_proof(&Proof::Key(key.to_owned()));
    found.filter(|held| held.is_valid(u64::MAX)).map(|held| held.id.clone())
}

#[test]
fn a_rotated_admin_token_stays_invalid_although_it_is_still_configured() {
    let mut state = with_admin_token("first");
    let old = state.credentials().get(ADMIN_TOKEN_ID).expect("it is registered").clone();
    let credential = Credential { id: "b2".into(), matcher: digest_of_key("ntha_b2_00"), by: old.id.clone(), ..old };
    let put = |replaces| ControlCommandV1::PutCredential { credential: credential.clone(), ttl_s: 0, replaces };
    assert!(!is_accepted(&mut state, ADMIN_TOKEN_ID, put(None)), "the role cannot be assigned");
    assert!(is_accepted(&mut state, ADMIN_TOKEN_ID, put(Some((ADMIN_TOKEN_ID.to_owned(), 0)))));

    assert_eq!(add_admin_token(&state, &author(""), &digest_of_key("first")), Ok(None));
    assert_eq!([id_of(&state, "first"), id_of(&state, "ntha_b2_00")], [None, Some("b2".to_owned())]);
}

#[test]
fn the_last_admin_token_cannot_be_revoked() {
    let mut state = with_admin_token("first");
    assert!(!is_accepted(&mut state, ADMIN_TOKEN_ID, revocation(ADMIN_TOKEN_ID, false)));

    assert!(is_accepted(&mut state, "", ControlCommandV1::AddAdminToken(digest_of_key("second"))));
    assert!(is_accepted(&mut state, "admin-token-2", revocation(ADMIN_TOKEN_ID, true)));
    assert_eq!([id_of(&state, "first"), id_of(&state, "second")], [None, Some("admin-token-2".to_owned())]);
}

/// Returns a state with the admin token `first`, its key `ann`, and the join token `join` that `by` created.
fn with_join_token(by: &str) -> ControlState {
    let mut state = with_admin_token("first");
    assert!(matches!(put(&mut state, credential("ann", Role::ClusterAdmin, "")), ChangeResult::Applied(_)));
    let credential =
        Credential { by: by.into(), regions: vec!["eu-west-1".into()], ..credential("join", Role::Join, "") };
    let change = ControlCommandV1::PutCredential { credential, ttl_s: 900, replaces: None };
    assert!(matches!(submit(&mut state, 1, change), ChangeResult::Applied(_)));
    state
}

/// Registers an admin token from the configuration of a node that joined with the token `join`.
fn is_registered(state: &mut ControlState, token: &str) -> bool {
    is_accepted(state, "join", ControlCommandV1::AddAdminToken(digest_of_key(token)))
}

#[test]
fn the_admin_token_of_a_joined_node_ends_with_the_key_that_added_the_node() {
    for is_join_token_revoked in [false, true] {
        let mut state = with_join_token("ann");
        if is_join_token_revoked {
            assert!(is_accepted(&mut state, "ann", revocation("join", false)));
        }
        assert!(is_registered(&mut state, "own") && id_of(&state, "own").is_some());

        assert!(is_accepted(&mut state, ADMIN_TOKEN_ID, revocation("ann", false)));
        assert_eq!(ids(&state), [ADMIN_TOKEN_ID]);
        assert!(!is_registered(&mut state, "another"), "a restart with a new token must not regain access");
        assert!(is_registered(&mut state, "first"), "the cluster's own token is still accepted");
    }
}

#[test]
fn revoking_a_join_token_keeps_the_admin_token_of_its_node_below_the_key_that_added_the_node() {
    let mut state = with_join_token("ann");
    assert!(is_registered(&mut state, "own"));
    assert!(is_accepted(&mut state, ADMIN_TOKEN_ID, revocation("join", false)));
    assert_eq!(ids(&state), [ADMIN_TOKEN_ID, "admin-token-2", "ann"]);

    assert!(is_accepted(&mut state, ADMIN_TOKEN_ID, revocation("ann", false)));
    assert_eq!(ids(&state), [ADMIN_TOKEN_ID]);
}

#[test]
fn a_lost_or_leaked_admin_token_can_be_replaced_through_a_joined_node() {
    for (keep_children, left) in [(true, vec!["admin-token-2", "ann", "join"]), (false, vec!["admin-token-2"])] {
        let mut state = with_join_token(ADMIN_TOKEN_ID);
        assert!(is_registered(&mut state, "second"));
        assert!(is_accepted(&mut state, "admin-token-2", revocation(ADMIN_TOKEN_ID, keep_children)));
        assert_eq!(ids(&state), left);
        assert!(is_registered(&mut state, "third"));
    }
}

#[test]
fn a_lost_admin_token_can_be_replaced_after_the_key_that_added_all_members_was_revoked() {
    let mut state = with_join_token("ann");
    let location = |node| RingNode::in_region(NodeId(node), "eu-west-1");
    let initial_topology = Some(Topology::initial(&[location(1)], 1));
    let change = Change::Admitted(Member::new(&location(2), MemberState::Up));
    state.commit_event(EventV1::Topology(TopologyChangeV1 { initial_topology, change }), &Author::cluster_wide("join"));
    assert!(is_accepted(&mut state, "ann", revocation("join", false)));
    assert!(is_accepted(&mut state, ADMIN_TOKEN_ID, revocation("ann", true)));
    assert!(!is_registered(&mut state, "second"), "node 1 can register a token");

    let change = Change::MemberStateChanged { node: NodeId(1), state: MemberState::Left };
    state.commit_event(EventV1::Topology(TopologyChangeV1 { initial_topology: None, change }), &Author::cluster());
    assert!(is_registered(&mut state, "second"));
}

#[test]
fn a_key_that_has_rotated_the_last_admin_token_can_be_revoked() {
    let mut state = with_join_token("ann");
    let old = state.credentials().get(ADMIN_TOKEN_ID).expect("it is registered").clone();
    let credential = Credential { id: "taken".into(), by: "ann".into(), ..old };
    let replaces = Some((ADMIN_TOKEN_ID.to_owned(), 0));
    let rotation = ControlCommandV1::PutCredential { credential, ttl_s: 0, replaces };
    assert!(matches!(submit(&mut state, 1, rotation), ChangeResult::Applied(_)));

    assert!(!is_accepted(&mut state, "taken", revocation("ann", false)), "the caller would lock itself out");
    assert!(is_accepted(&mut state, "zoe", revocation("ann", false)));
    assert_eq!(ids(&state), [ADMIN_TOKEN_ID]);
}
