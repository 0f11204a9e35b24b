//! Tests changes to the control state: accepted changes, idempotent repeats, and refused changes
//! with their error codes.

use nethical_protocol::control::caller::HoldAuthority;
use nethical_protocol::control::{
    CalendarWindow, KeyPart, LimitEdit, LimitKind, LimitSpec, Placement, Redaction, ZoneOffset,
};
use nethical_protocol::decision::LimitMode;
use nethical_protocol::limits::LIMIT_NAMES_MAX;
use nethical_protocol::settings::sla::SlaTargets;

use super::super::signing_keys::EventPosition;
use super::super::{ChangeResult, ChangeV1, ControlCommandV1};
use super::*;

const EDIT: LimitEdit = LimitEdit { create_only: false, reset_usage: true };

fn change(state: &mut ControlState, command: ControlCommandV1) -> ChangeResult {
    let is_cluster_wide = match &command {
        ControlCommandV1::PlaceHold(spec) | ControlCommandV1::LiftHold(spec) => spec.authority.is_cluster_wide,
        _ => true,
    };
    let author = Author { credential: "a1".to_owned(), is_cluster_wide };
    state.apply(&ChangeV1 { now_ns: 1_000, author, command }, EventPosition::default())
}

fn tenant(name: &str, placement: Placement) -> ControlCommandV1 {
    ControlCommandV1::PutTenant {
        spec: TenantSpec { placement: Some(placement), ..TenantSpec::new(name) },
        wrapped_key: vec![1],
    }
}

fn limit(tenant: &str, key: Vec<KeyPart>) -> LimitSpec {
    let kind = LimitKind::Rate { amount: 60, period_s: 60, burst: 60 };
    LimitSpec { key, ..LimitSpec::new(tenant, "l", kind) }
}

#[test]
fn the_initial_policy_is_activated_after_other_changes_but_never_replaces_a_policy() {
    let mut state = ControlState::default();
    let first = |text: &str| ControlCommandV1::PutFirstPolicy { digest: [1; 32], text: text.into() };
    let put = |text: &str| ControlCommandV1::PutPolicy { digest: [2; 32], text: text.into() };
    assert_eq!(change(&mut state, tenant("t", Placement::Spread)), ChangeResult::Applied(ControlRevision(1)));
    assert_eq!(change(&mut state, first("a")), ChangeResult::Applied(ControlRevision(2)));
    assert_eq!(change(&mut state, first("b")), ChangeResult::Unchanged(ControlRevision(2)));
    assert_eq!(change(&mut state, put("c")), ChangeResult::Applied(ControlRevision(3)));
    assert_eq!(change(&mut state, first("a")), ChangeResult::Unchanged(ControlRevision(3)));
}

#[test]
fn an_omitted_placement_is_unchanged_and_defaults_to_spread_for_a_new_tenant() {
    let mut state = ControlState::default();
    let put = |name: &str| ControlCommandV1::PutTenant {
        spec: TenantSpec { text_search: Some(true), ..TenantSpec::new(name) },
        wrapped_key: vec![1],
    };
    change(&mut state, tenant("one", Placement::Single));
    assert_eq!(change(&mut state, put("one")), ChangeResult::Applied(ControlRevision(2)));
    assert_eq!(change(&mut state, tenant("one", Placement::Single)), ChangeResult::Unchanged(ControlRevision(2)));
    assert!(matches!(change(&mut state, tenant("one", Placement::Spread)), ChangeResult::Refused(_)));

    assert_eq!(change(&mut state, put("new")), ChangeResult::Applied(ControlRevision(3)));
    assert_eq!(change(&mut state, tenant("new", Placement::Spread)), ChangeResult::Unchanged(ControlRevision(3)));
    assert!(matches!(change(&mut state, tenant("new", Placement::Single)), ChangeResult::Refused(_)));
}

#[test]
fn a_tenants_settings_change_and_its_key_does_not() {
    let mut state = ControlState::default();
    let put = |redaction, off: Option<&[&str]>| ControlCommandV1::PutTenant {
        spec: TenantSpec {
            storage_redaction: redaction,
            detectors_off: off.map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
            ..TenantSpec::new("t")
        },
        wrapped_key: vec![9],
    };
    assert_eq!(change(&mut state, tenant("t", Placement::Spread)), ChangeResult::Applied(ControlRevision(1)));
    let standard = put(Some(Redaction::Standard), None);
    assert_eq!(change(&mut state, standard.clone()), ChangeResult::Applied(ControlRevision(2)));
    assert_eq!(change(&mut state, standard), ChangeResult::Unchanged(ControlRevision(2)));
    let off = put(None, Some(&["phone", "ip", "phone"]));
    assert_eq!(change(&mut state, off), ChangeResult::Applied(ControlRevision(3)));
    assert_eq!(change(&mut state, put(None, None)), ChangeResult::Unchanged(ControlRevision(3)), "omitted: unchanged");
    let stored = state.stored_tenant("t").expect("it was put");
    let spec = &stored.spec;
    let key = stored.wrapped_key.as_slice();
    assert_eq!((spec.storage_redaction, key), (Some(Redaction::Standard), &[1][..]));
    assert_eq!(spec.detectors_off.as_deref(), Some(&["ip".to_owned(), "phone".to_owned()][..]));
    let ChangeResult::Refused(problem) = change(&mut state, put(None, Some(&["mind-reader"]))) else {
        panic!("accepted")
    };
    assert_eq!(problem.code, Code::InvalidChange);
    assert_eq!(change(&mut state, put(None, Some(&[]))), ChangeResult::Applied(ControlRevision(4)));
}

#[test]
fn a_time_zone_must_be_an_iana_name_and_is_kept_when_omitted() {
    let mut state = ControlState::default();
    let put = |zone: Option<&str>| ControlCommandV1::PutTenant {
        spec: TenantSpec { time_zone: zone.map(str::to_owned), ..TenantSpec::new("t") },
        wrapped_key: vec![1],
    };
    let ChangeResult::Refused(problem) = change(&mut state, put(Some("Berlin"))) else { panic!("accepted") };
    assert!(problem.detail.contains("Europe/Berlin"), "{problem:?}");
    assert_eq!(change(&mut state, put(Some("Europe/Berlin"))), ChangeResult::Applied(ControlRevision(1)));
    assert_eq!(change(&mut state, put(None)), ChangeResult::Unchanged(ControlRevision(1)));
}

#[test]
fn slo_targets_are_validated_and_kept_when_omitted() {
    let mut state = ControlState::default();
    let put =
        |sla| ControlCommandV1::PutTenant { spec: TenantSpec { sla, ..TenantSpec::new("t") }, wrapped_key: vec![1] };
    let strict = SlaTargets { availability_ppm: 999_900, ..SlaTargets::default() };
    assert_eq!(change(&mut state, put(Some(strict))), ChangeResult::Applied(ControlRevision(1)));
    assert_eq!(change(&mut state, put(None)), ChangeResult::Unchanged(ControlRevision(1)));
    assert_eq!(state.stored_tenant("t").expect("it was put").spec.sla, Some(strict));
    let endless = SlaTargets { availability_ppm: 1_000_000, ..strict };
    let ChangeResult::Refused(problem) = change(&mut state, put(Some(endless))) else { panic!("accepted") };
    assert_eq!(problem.code, Code::InvalidChange);
}

#[test]
fn a_shared_limit_is_refused_unless_it_can_be_leased() {
    let mut state = ControlState::default();
    assert_eq!(change(&mut state, tenant("s", Placement::Spread)), ChangeResult::Applied(ControlRevision(1)));
    assert_eq!(change(&mut state, tenant("one", Placement::Single)), ChangeResult::Applied(ControlRevision(2)));
    let steep = |burst| LimitKind::Rate { amount: 60, period_s: 1, burst };
    let put =
        |burst| ControlCommandV1::PutLimit(LimitSpec { kind: steep(burst), ..limit("s", vec![KeyPart::Tenant]) }, EDIT);
    let ChangeResult::Refused(problem) = change(&mut state, put(60)) else { panic!("accepted") };
    assert_eq!(problem.code, Code::BurstTooSmall);
    assert!(problem.detail.ends_with("at least 61"), "{problem}");
    let exact = ControlCommandV1::PutLimit(limit("one", vec![KeyPart::Tenant]), EDIT);
    assert_eq!(change(&mut state, exact.clone()), ChangeResult::Applied(ControlRevision(3)));
    assert_eq!(
        change(&mut state, exact),
        ChangeResult::Unchanged(ControlRevision(3)),
        "the same again changes nothing"
    );
    let by_agent = ControlCommandV1::PutLimit(limit("s", vec![KeyPart::Tenant, KeyPart::Agent]), EDIT);
    assert_eq!(change(&mut state, by_agent), ChangeResult::Applied(ControlRevision(4)));
    let budget = LimitSpec {
        id: "shared".into(),
        kind: LimitKind::Budget { cap: 5, window_s: 60 },
        ..limit("s", vec![KeyPart::Tenant])
    };
    let counted = LimitSpec { mode: LimitMode::Shadow, ..budget.clone() };
    assert_eq!(
        change(&mut state, ControlCommandV1::PutLimit(counted, EDIT)),
        ChangeResult::Applied(ControlRevision(5))
    );
    assert_eq!(change(&mut state, ControlCommandV1::PutLimit(budget, EDIT)), ChangeResult::Applied(ControlRevision(6)));
    assert_eq!(change(&mut state, put(61)), ChangeResult::Applied(ControlRevision(7)));
}

#[test]
fn shadow_and_soft_limits_are_leased_like_enforced_limits() {
    let mut state = ControlState::default();
    assert_eq!(change(&mut state, tenant("s", Placement::Spread)), ChangeResult::Applied(ControlRevision(1)));
    let kinds = [
        LimitKind::Rate { amount: 5, period_s: 1, burst: 6 },
        LimitKind::Rolling { cap: 5, window_s: 3 },
        LimitKind::Budget { cap: 5, window_s: 60 },
        LimitKind::Lifetime { cap: 5 },
        LimitKind::Concurrency { cap: 5 },
    ];
    let mut revision = 1;
    for (at, kind) in kinds.into_iter().enumerate() {
        for (tenant, key, mode) in [
            ("s", KeyPart::Tool, LimitMode::Shadow),
            ("s", KeyPart::Tenant, LimitMode::Soft),
            ("*", KeyPart::Tenant, LimitMode::Soft),
        ] {
            let spec = LimitSpec { id: format!("{at}-{mode:?}"), kind, mode, ..limit(tenant, vec![key]) };
            revision += 1;
            assert_eq!(
                change(&mut state, ControlCommandV1::PutLimit(spec, EDIT)),
                ChangeResult::Applied(ControlRevision(revision)),
                "{kind:?}"
            );
        }
    }
    // A rate limit whose burst is too small to be divided among partitions is refused in every
    // limit mode.
    for mode in LimitMode::ALL {
        let kind = LimitKind::Rate { amount: 60, period_s: 1, burst: 60 };
        let spec = LimitSpec { id: "steep".into(), kind, mode, ..limit("s", vec![KeyPart::Tenant]) };
        let ChangeResult::Refused(problem) = change(&mut state, ControlCommandV1::PutLimit(spec, EDIT)) else {
            panic!("accepted")
        };
        assert_eq!(problem.code, Code::BurstTooSmall, "{mode:?}");
    }
}

#[test]
fn amounts_and_windows_outside_their_bounds_are_refused_with_a_code() {
    let mut state = ControlState::default();
    change(&mut state, tenant("t", Placement::Single));
    let mut put = |kind| change(&mut state, ControlCommandV1::PutLimit(LimitSpec { kind, ..limit("t", vec![]) }, EDIT));
    for bad in [
        LimitKind::Lifetime { cap: 0 },
        LimitKind::Concurrency { cap: 0 },
        LimitKind::Lifetime { cap: (1 << 48) + 1 },
        LimitKind::Rolling { cap: 0, window_s: 60 },
        LimitKind::Rolling { cap: 1, window_s: 0 },
        LimitKind::Rolling { cap: 1, window_s: u64::MAX },
    ] {
        let ChangeResult::Refused(problem) = put(bad) else { panic!("{bad:?} was accepted") };
        assert_eq!(problem.code, Code::InvalidLimit);
    }
    assert_eq!(put(LimitKind::Lifetime { cap: 1 << 48 }), ChangeResult::Applied(ControlRevision(2)));
    assert_eq!(put(LimitKind::Rolling { cap: 1, window_s: 1 }), ChangeResult::Applied(ControlRevision(3)));
}

#[test]
fn a_guarded_hold_needs_distinct_named_approvers_and_each_approval_is_a_revision() {
    let mut state = ControlState::default();
    let scope = HoldScope::Region { tenant: String::new(), region: "eu-west-1".into() };
    let names: Vec<String> = ["ann", "ben", "cy"].map(str::to_owned).into();
    let request = HoldSpec { approvers: 2, approver_names: names, ..HoldSpec::new(scope) };
    let lift = |state: &mut ControlState, person: &str| {
        change(
            state,
            ControlCommandV1::LiftHold(HoldSpec { approver: person.into(), ..HoldSpec::new(request.scope.clone()) }),
        )
    };
    assert_eq!(
        change(&mut state, ControlCommandV1::PlaceHold(request.clone())),
        ChangeResult::Applied(ControlRevision(1))
    );
    assert_eq!(
        change(&mut state, ControlCommandV1::PlaceHold(request.clone())),
        ChangeResult::Unchanged(ControlRevision(1))
    );
    for nobody in ["", "eve"] {
        assert!(matches!(lift(&mut state, nobody), ChangeResult::Refused(_)), "{nobody:?}");
    }
    assert_eq!(lift(&mut state, "ann"), ChangeResult::Applied(ControlRevision(2)));
    assert_eq!(
        lift(&mut state, "ann"),
        ChangeResult::Unchanged(ControlRevision(2)),
        "a repeated approval does not count twice"
    );
    assert_eq!(lift(&mut state, "cy"), ChangeResult::Applied(ControlRevision(3)));
    assert!(matches!(&state.retained_events()[2].event, EventV1::HoldLifted { approver, .. } if approver == "cy"));
    assert!(matches!(lift(&mut state, "ben"), ChangeResult::Refused(_)), "nothing is held any more");
    let never = HoldSpec { approvers: 4, ..request.clone() };
    assert!(
        matches!(change(&mut state, ControlCommandV1::PlaceHold(never)), ChangeResult::Refused(_)),
        "three approvers cannot give four approvals"
    );
}

const CLUSTER: HoldAuthority = HoldAuthority { is_cluster_wide: true, created_rev: ControlRevision(0) };

/// Returns the authority to lift holds for a caller that belongs to a tenant. `created_rev` is the
/// revision at which the tenant created the caller's API key, or 0 if the tenant did not create the
/// caller's credential.
fn of_tenant(minted_at: u64) -> HoldAuthority {
    HoldAuthority { is_cluster_wide: false, created_rev: ControlRevision(minted_at) }
}

/// Returns a hold on the tenant `t`.
fn hold(authority: HoldAuthority, names: &[&str], approver: &str) -> HoldSpec {
    let approver_names = names.iter().map(|name| (*name).to_owned()).collect();
    let approver = approver.to_owned();
    HoldSpec { authority, approver_names, approver, ..HoldSpec::new(HoldScope::Tenant { tenant: "t".into() }) }
}

#[test]
fn only_authorized_callers_can_lift_a_hold() {
    for (placer, names, lifter, name, is_lifted) in [
        (of_tenant(0), vec![], of_tenant(9), "eve", true),
        (CLUSTER, vec![], of_tenant(0), "eve", false),
        (CLUSTER, vec![], CLUSTER, "zak", true),
        (CLUSTER, vec!["zoe"], CLUSTER, "zak", false),
        (CLUSTER, vec!["zoe"], of_tenant(1), "zoe", false),
        (CLUSTER, vec!["zoe"], of_tenant(0), "zoe", true),
        (of_tenant(0), vec!["ann"], of_tenant(0), "eve", false),
        (of_tenant(0), vec!["ann"], of_tenant(3), "ann", false),
        (of_tenant(0), vec!["ann"], of_tenant(1), "ann", true),
    ] {
        let mut state = ControlState::default();
        change(&mut state, tenant("t", Placement::Single));
        change(&mut state, ControlCommandV1::PlaceHold(hold(placer, &names, "")));
        change(&mut state, ControlCommandV1::LiftHold(hold(lifter, &[], name)));
        assert_eq!(active_holds(&state).is_empty(), is_lifted, "{placer:?} {names:?} {lifter:?} {name}");
    }
}

#[test]
fn an_approval_to_lift_a_hold_is_attributed_to_the_holds_tenant() {
    let mut state = ControlState::default();
    change(&mut state, tenant("t", Placement::Single));
    change(&mut state, ControlCommandV1::PlaceHold(HoldSpec { approvers: 2, ..hold(CLUSTER, &[], "") }));
    change(&mut state, ControlCommandV1::LiftHold(hold(CLUSTER, &[], "ann")));
    let summary = state.retained_events().last().expect("an event").summary();
    assert_eq!((summary.description.as_str(), summary.tenant.as_str()), ("approval to lift hold 2 recorded", "t"));
}

#[test]
fn a_tenants_own_hold_does_not_replace_a_cluster_wide_hold() {
    let mut state = ControlState::default();
    change(&mut state, tenant("t", Placement::Single));
    for authority in [of_tenant(0), CLUSTER] {
        change(&mut state, ControlCommandV1::PlaceHold(hold(authority, &[], "")));
    }
    let mut lift = || change(&mut state, ControlCommandV1::LiftHold(hold(of_tenant(0), &[], "eve")));
    assert!(matches!(lift(), ChangeResult::Applied(_)));
    assert!(matches!(lift(), ChangeResult::Refused(problem) if problem.code == Code::Forbidden));
}

#[test]
fn a_replaced_limit_keeps_its_number_and_a_recreated_limit_gets_a_new_number() {
    let mut state = ControlState::default();
    change(&mut state, tenant("t", Placement::Single));
    change(&mut state, ControlCommandV1::PutLimit(limit("t", vec![]), EDIT));
    let mut wider = limit("t", vec![]);
    wider.kind = LimitKind::Budget { cap: 5, window_s: 60 };
    change(&mut state, ControlCommandV1::PutLimit(wider, EDIT));
    change(&mut state, ControlCommandV1::RemoveLimit { tenant: "t".into(), id: "l".into() });
    change(&mut state, ControlCommandV1::PutLimit(limit("t", vec![]), EDIT));
    let numbers: Vec<u32> = state
        .retained_events()
        .iter()
        .filter_map(|event| match &event.event {
            EventV1::Limit { number, .. } => Some(number.0),
            _ => None,
        })
        .collect();
    assert_eq!(numbers, [1, 1, 2]);
}

#[test]
fn names_in_limits_are_bounded_and_a_time_zone_needs_utc_offsets() {
    let mut state = ControlState::default();
    change(&mut state, tenant("t", Placement::Single));
    let limit = || limit("t", vec![KeyPart::Agent]);
    let month = LimitSpec { kind: LimitKind::Calendar { cap: 5, window: CalendarWindow::Month }, ..limit() };
    let tokyo = LimitSpec { timezone: "Asia/Tokyo".into(), ..month.clone() };
    let clocks = vec![ZoneOffset { from_s: i64::MIN, ahead_s: 32_400 }];
    let many = |name: &str| (0..=LIMIT_NAMES_MAX).map(|at| format!("{name}{at}")).collect::<Vec<_>>();
    for (bad, reason) in [
        (LimitSpec { tools: many("t"), ..limit() }, "tools has 65 names"),
        (LimitSpec { except: many("a"), ..limit() }, "except has 65 names"),
        (LimitSpec { tools: vec![String::new()], ..limit() }, "a name in tools"),
        (LimitSpec { timezone: "Asia/Tokyo".into(), ..limit() }, "only with a calendar window"),
        (tokyo.clone(), "no time zone"),
    ] {
        let ChangeResult::Refused(problem) = change(&mut state, ControlCommandV1::PutLimit(bad, EDIT)) else {
            panic!("{reason}")
        };
        assert!(problem.detail.contains(reason), "{problem}");
    }
    assert_eq!(change(&mut state, ControlCommandV1::PutLimit(month, EDIT)), ChangeResult::Applied(ControlRevision(2)));
    let tokyo = LimitSpec { offsets: clocks, ..tokyo };
    assert_eq!(
        change(&mut state, ControlCommandV1::PutLimit(tokyo.clone(), EDIT)),
        ChangeResult::Applied(ControlRevision(3))
    );
    assert_eq!(
        change(&mut state, ControlCommandV1::PutLimit(tokyo, EDIT)),
        ChangeResult::Unchanged(ControlRevision(3))
    );
}

#[test]
fn a_tenant_has_a_bounded_number_of_patterns_in_limits_and_holds_together() {
    let mut state = ControlState::default();
    change(&mut state, tenant("t", Placement::Single));
    let hold = |tool: String| HoldSpec::new(HoldScope::Tool { tenant: "t".into(), tool });
    for at in 1..TOOL_PATTERNS_MAX {
        assert!(matches!(
            change(&mut state, ControlCommandV1::PlaceHold(hold(format!("{at}*")))),
            ChangeResult::Applied(_)
        ));
    }
    let put = |tools: &[&str]| {
        let tools = tools.iter().map(|tool| (*tool).to_owned()).collect();
        ControlCommandV1::PutLimit(LimitSpec { tools, ..limit("t", vec![]) }, EDIT)
    };
    assert!(matches!(change(&mut state, put(&["a*", "b*"])), ChangeResult::Refused(_)));
    assert!(matches!(change(&mut state, put(&["a*", "1*", "b"])), ChangeResult::Applied(_)));
    assert!(matches!(change(&mut state, ControlCommandV1::PlaceHold(hold("b*".into()))), ChangeResult::Refused(_)));
    assert!(matches!(change(&mut state, ControlCommandV1::PlaceHold(hold("a*".into()))), ChangeResult::Applied(_)));
}

#[test]
fn one_tenant_cannot_use_up_the_capacity_for_holds() {
    let mut state = ControlState::default();
    for name in ["greedy", "modest"] {
        change(&mut state, tenant(name, Placement::Spread));
    }
    let hold = |tenant: &str, cohort: u32| {
        ControlCommandV1::PlaceHold(HoldSpec::new(HoldScope::Cohort {
            tenant: tenant.into(),
            cohort: format!("c{cohort}"),
        }))
    };
    let placed = |changed: &ChangeResult| matches!(changed, ChangeResult::Applied(_));
    let flood = (0..).take_while(|cohort| placed(&change(&mut state, hold("greedy", *cohort)))).count();
    assert_eq!(flood, ControlTable::Holds.capacity() / 2);
    assert!(placed(&change(&mut state, hold("modest", 0))));
    assert!(placed(&change(&mut state, ControlCommandV1::PlaceHold(HoldSpec::new(HoldScope::All)))));
    assert!(matches!(change(&mut state, hold("greedy", 0)), ChangeResult::Unchanged(_)), "it is held already");
}
