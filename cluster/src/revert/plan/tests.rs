//! Tests reverts against the control group's state machine. Its history is compacted after every
//! change.

use std::sync::LazyLock;

use proptest::prelude::*;

use nethical_audit::keys::{Keyring, TenantKeys, wrap};
use nethical_policy::digest_of;
use nethical_protocol::control::{HoldScope, HoldSpec, KeyPart, LimitKind, Redaction};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::settings::quarantine::QuarantineWhen;
use nethical_protocol::settings::retention::Age;

use super::*;
use crate::rules::compiled::Prepared;
use crate::rules::ended::TenantDeletedV1;
use crate::rules::signing_keys::EventPosition;
use crate::rules::tenant_policies::TenantPolicyCommandV1;
use crate::rules::{ChangeResult, ChangeV1, ControlState};

/// A simulated control group whose clock advances by one nanosecond with each change.
#[derive(Default)]
struct Control {
    state: ControlState,
    now_ns: u64,
}

fn id_of(tenant: &str) -> KeyedId {
    TenantKeys::new(&[9; 32]).keyed_id("tenant", tenant)
}

fn text(number: u8) -> String {
    format!("@id(\"p{number}\") permit(principal, action, resource);")
}

fn put_limit(tenant: &str, id: u8, cap: u64) -> ChangeRulesV1 {
    let spec = LimitSpec::new(tenant, id.to_string(), LimitKind::Lifetime { cap });
    ControlCommandV1::PutLimit(LimitSpec { key: vec![KeyPart::Agent], ..spec }, LimitEdit::default()).into()
}

impl Control {
    /// Creates a control group with an active policy and the tenants `bank` and `shop`.
    fn new() -> Self {
        let mut control = Self::default();
        control.submit(ChangeRulesV1::PutPolicy(text(0)));
        for name in ["bank", "shop"] {
            control.submit(ChangeRulesV1::PutTenant(TenantSpec::named(name)));
        }
        control
    }

    /// Converts a requested change to a command as the leader would, and applies it.
    fn submit(&mut self, change: ChangeRulesV1) -> ChangeResult {
        let change = match change {
            ChangeRulesV1::Command(command) => command,
            ChangeRulesV1::PutPolicy(text) => ControlCommandV1::PutPolicy { digest: digest_of(&text), text },
            ChangeRulesV1::PutTenant(spec) => {
                ControlCommandV1::PutTenant { spec, wrapped_key: wrap(&[7; 32], 1, [0; 12], &[9; 32]) }
            }
            ChangeRulesV1::TenantPolicy(tenant, change) => {
                ControlCommandV1::TenantPolicy(TenantPolicyCommandV1 { id: id_of(&tenant), tenant, change })
            }
            other => panic!("{other:?}"),
        };
        self.now_ns += 1;
        let entry = ChangeV1 { now_ns: self.now_ns, by: String::new(), change };
        let changed = self.state.apply(&entry, EventPosition::default());
        self.state.compact(self.state.revision(), 0);
        changed
    }

    fn view(&self) -> ControlView {
        static PREPARED: LazyLock<Prepared> = LazyLock::new(Prepared::default);
        let ring = Keyring { first_key: [7; 32], ..Keyring::default() };
        ControlView::of(&self.state, &ring, &PREPARED).expect("it loads")
    }

    /// Executes all steps of a revert to `at_ns`. Returns a description of each step that has a
    /// message.
    fn revert(&mut self, at_ns: u64, tenant: Option<&str>) -> Vec<String> {
        let records = self.state.undo().since(at_ns, tenant, "").collect::<Vec<_>>();
        let mut remarks = Vec::new();
        for record in records {
            for Step { rule, change, message, .. } in steps(&self.view(), &record, at_ns) {
                let state = if change.is_some() { "" } else { " refused" };
                remarks.extend((!message.is_empty()).then(|| format!("{} {rule}{state}: {message}", record.tenant)));
                let changed = change.map(|change| self.submit(change));
                assert!(!matches!(changed, Some(ChangeResult::Refused(_))), "{rule}: {changed:?}");
            }
        }
        remarks
    }

    /// Formats the revertible state of a tenant for comparison. An empty name selects the
    /// cluster-level state.
    fn rules(&self, name: &str) -> String {
        let view = self.view();
        let quarantine = view.quarantine().iter().find(|set| set.tenant == name);
        let Some(tenant) = view.tenant(name) else {
            return format!("{:?}", (view.store().active(), quarantine));
        };
        let limits: Vec<_> = view.limits_of(name).map(|(_, spec)| spec).collect();
        let policy = view.tenant_bundles(tenant.id).and_then(|own| own.active()).map(|(digest, _)| digest);
        let settings = (tenant.storage_redaction(), tenant.text_search(), tenant.time_zone());
        format!("{:?}", (limits, policy, settings, quarantine))
    }
}

fn change(kind: u8, pick: u8) -> ChangeRulesV1 {
    let tenant = if pick < 6 { "bank" } else { "shop" };
    let number = pick % 3;
    let digest = digest_of(&text(number));
    let named = TenantSpec::named(tenant);
    match kind {
        0 | 1 => put_limit(tenant, number, u64::from(kind + pick) + 1),
        2 => ControlCommandV1::RemoveLimit { tenant: tenant.into(), id: number.to_string(), by: LimitOwner::Tenant }
            .into(),
        3 | 4 => ChangeRulesV1::PutPolicy(text(number)),
        5 => ControlCommandV1::ActivateBundle { digest }.into(),
        6 => ControlCommandV1::RollbackPolicy.into(),
        7 => ChangeRulesV1::TenantPolicy(tenant.into(), BundleChangeV1::Put(text(number))),
        8 => ChangeRulesV1::PutTenant(TenantSpec {
            storage_redaction: Some(Redaction::ALL[usize::from(number)]),
            ..named
        }),
        9 => {
            let time_zone = (number == 1).then(|| "Europe/Berlin".to_owned());
            ChangeRulesV1::PutTenant(TenantSpec { text_search: Some(number == 0), time_zone, ..named })
        }
        _ => {
            let rule =
                QuarantineRule { when: QuarantineWhen::Elevated { actions: 3 }, effect: Default::default(), ttl_s: 0 };
            let tenant = if pick < 3 { String::new() } else { tenant.to_owned() };
            ControlCommandV1::PutQuarantine(QuarantineSpec { tenant, rules: vec![rule; usize::from(number)] }).into()
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_revert_restores_the_earlier_state_and_can_itself_be_reverted(
        before in prop::collection::vec((0..11u8, 0..9u8), 0..20),
        after in prop::collection::vec((0..11u8, 0..9u8), 1..20),
    ) {
        let mut control = Control::new();
        let all = |control: &Control| ["", "bank", "shop"].map(|name| control.rules(name));
        let [(early_ns, early), (late_ns, late)] = [before, after].map(|changes| {
            changes.into_iter().for_each(|(kind, pick)| drop(control.submit(change(kind, pick))));
            (control.now_ns, all(&control))
        });
        control.revert(early_ns, Some("bank"));
        prop_assert_eq!(all(&control), [late[0].clone(), early[1].clone(), late[2].clone()]);
        control.revert(early_ns, None);
        prop_assert_eq!(all(&control), early);
        let revision = control.state.revision();
        control.revert(early_ns, None);
        prop_assert_eq!(control.state.revision(), revision, "a repeat changes nothing");
        control.revert(late_ns, None);
        prop_assert_eq!(all(&control), late);
    }
}

#[test]
fn changes_that_cannot_be_reverted_are_reported_and_kept() {
    let mut control = Control::new();
    let own_policy = |change| ChangeRulesV1::TenantPolicy("bank".into(), change);
    control.submit(own_policy(BundleChangeV1::Put(text(0))));
    control.submit(put_limit("shop", 1, 1));
    let at_ns = control.now_ns;

    for number in [1, 2] {
        control.submit(ChangeRulesV1::PutPolicy(text(number)));
        control.submit(own_policy(BundleChangeV1::Put(text(number))));
    }
    control.submit(ControlCommandV1::RemoveBundle { digest: digest_of(&text(0)) }.into());
    control.submit(own_policy(BundleChangeV1::Remove(digest_of(&text(0)))));
    let retention = RetentionSpec { routine: Some(Age::FOREVER), notable: Some(Age::days(1)), administrative: None };
    let retention = Some(retention);
    let tier_ages = Some(TierAges { hot: Some(Age::days(1)), warm: None });
    control.submit(ChangeRulesV1::PutTenant(TenantSpec { retention, tier_ages, ..TenantSpec::named("bank") }));
    control.submit(ChangeRulesV1::PutTenant(TenantSpec::named("new")));
    control.submit(put_limit("new", 1, 1));
    control.submit(ControlCommandV1::PlaceHold(HoldSpec::new(HoldScope::All)).into());
    let end =
        TenantDeletedV1 { tenant: "shop".into(), id: id_of("shop"), reason: String::new(), at_ns: 0, homes: vec![] };
    control.submit(ControlCommandV1::EndTenant(end).into());

    let expected = [
        " policy refused: the bundle is no longer stored",
        "bank policy refused: the bundle is no longer stored",
        "bank retention.routine refused: shorter retention would destroy the content of audit records",
        "bank retention.notable: the content of audit records that has already expired is not restored",
        "bank tier_ages refused: the age at which audit records move",
        "new all rules refused: the tenant was created after the requested time",
        "shop all rules refused: the tenant was deleted",
    ];
    let remarks = control.revert(at_ns, None);
    assert!(remarks.len() == 7 && remarks.iter().zip(expected).all(|(is, was)| is.starts_with(was)), "{remarks:#?}");
    let view = control.view();
    let ages = view.tenant("bank").expect("it stays").retention();
    assert_eq!((ages.routine, ages.notable), (Age::FOREVER, RetentionSpec::default().ages().notable));
    assert_eq!((view.limits_of("new").count(), view.holds(0).count()), (1, 1));
    assert!(!format!("{:?}", control.state.undo()).contains("Lifetime"), "a deleted tenant's limits are gone");
}

#[test]
fn a_change_that_may_predate_the_target_time_is_not_reverted() {
    let mut control = Control::new();
    control.submit(put_limit("bank", 1, 1));
    let before = PreviousValueV1::Limit("1".into(), None);
    let record = UndoV1 { tenant: "bank".into(), from_ns: 10, until_ns: 30, before };
    assert_eq!([9, 10].map(|at_ns| steps(&control.view(), &record, at_ns)[0].change.is_some()), [true, false]);
}
