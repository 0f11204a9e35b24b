//! Formats outcomes, agents and limits as the output lines of golden scripts.

use std::fmt::Write as _;

use nethical_ledger::agent::AgentStateSummary;
use nethical_ledger::agent::behaviour;
use nethical_ledger::command::{CountersV1, LeaseDemandV1};
use nethical_ledger::ledger::{Applied, ExpiredKindV1};
use nethical_ledger::outcome::{
    ApprovalResolvedV1, ChargedLimitV1, DecidedV1, OutcomeV1, QuotaV1, ReasonV1, RuleNumber, SettledV1,
};
use nethical_ledger::quota::total_usage::LimitUsageV1;

use crate::bench::{SECOND_NS, START_NS, duration};

pub fn show(applied: &Applied) -> String {
    let mut text = match &applied.outcome {
        OutcomeV1::Decided(decided) => decision(decided),
        OutcomeV1::TooOld { low_water_ms } => {
            format!("too old: nothing is known up to {}", duration((low_water_ms * 1_000_000).saturating_sub(START_NS)))
        }
        OutcomeV1::Duplicate { leaf_index, .. } => format!("duplicate of leaf {leaf_index}"),
        OutcomeV1::Conflict { leaf_index, .. } => format!("conflict with leaf {leaf_index}"),
        OutcomeV1::AgentsFull => "too many agents".to_owned(),
        OutcomeV1::Stale(reason) => format!("stale: {reason:?}"),
        OutcomeV1::UnknownTenant => "unknown tenant".to_owned(),
        OutcomeV1::HoldChanged { status, epoch, missing_approvers: 0 } => format!("{} epoch={epoch}", status.as_str()),
        OutcomeV1::HoldChanged { status, epoch, missing_approvers } => {
            format!("{} epoch={epoch}, {missing_approvers} words are missing", status.as_str())
        }
        OutcomeV1::ControlApplied { revision } => format!("revision {revision}"),
        OutcomeV1::NoEffect => "no effect".to_owned(),
        OutcomeV1::NoticeRecorded => "noticed".to_owned(),
        OutcomeV1::LeaseShort(lease_requests) => {
            let asked = lease_requests.iter().map(|lease_request| {
                let LeaseDemandV1 { lease, needed_units, desired_units, counters: reported, .. } = lease_request;
                format!("limit {}: needs {needed_units}, wants {desired_units}; {}", lease.limit, counters(reported))
            });
            format!("short of {}", asked.collect::<Vec<_>>().join(", and of "))
        }
        OutcomeV1::LeaseGranted {
            lifetime_ns: (lifetime_start_ns, until_ns),
            granted,
            wait_ns,
            other_children,
            used,
            ..
        } => {
            let life = match (lifetime_start_ns, until_ns) {
                (0, _) | (_, &u64::MAX) => String::new(),
                _ => format!(
                    " life={}s..{}s",
                    (lifetime_start_ns - START_NS) / SECOND_NS,
                    (until_ns - START_NS) / SECOND_NS
                ),
            };
            let wait_ms = wait_ns / 1_000_000;
            format!("granted={granted}{life} wait={wait_ms}ms others={other_children:?} used={used}")
        }
        OutcomeV1::LeaseTableFull => "lease table full".to_owned(),
        OutcomeV1::LeasesClosed(lifetimes) => format!("{} leases closed", lifetimes.len()),
        OutcomeV1::LeaseChanged(reported) => counters(reported),
        OutcomeV1::Settled(outcome) => settled(outcome),
        OutcomeV1::Charged(limits) => charged("charged", limits),
        OutcomeV1::ChargeRefused(limits) => charged("refused", limits),
        OutcomeV1::RepeatsRecorded => "repeats noted".to_owned(),
        OutcomeV1::NoReservation => "no such reservation".to_owned(),
        OutcomeV1::Reviewed(outcome) => reviewed(outcome),
        OutcomeV1::TargetsChanged { until_ns: 0 } => "targets revoked".to_owned(),
        OutcomeV1::TargetsChanged { until_ns } => format!("targets approved until {}", duration(until_ns - START_NS)),
        OutcomeV1::NoApproval => "no such approval".to_owned(),
        OutcomeV1::SlotElsewhere => "slot elsewhere".to_owned(),
        OutcomeV1::Transferred => "transferred".to_owned(),
        OutcomeV1::KeysChanged => "keys changed".to_owned(),
        OutcomeV1::Erased(keys) => format!("erased {}", keys.len()),
    };
    if let Some(leaf_index) = applied.leaf_index {
        text = format!("leaf {leaf_index}: {text}");
    }
    text
}

fn decision(decided: &DecidedV1) -> String {
    let reasons: Vec<String> = decided.reasons.iter().map(reason).collect();
    let mut text = decided.verdict.as_str().to_owned();
    if !reasons.is_empty() {
        write!(text, " because {}", reasons.join(", ")).expect("a string");
    }
    write!(text, "; {} epoch={}", decided.status.as_str(), decided.epoch).expect("a string");
    write!(text, " risk={} tier={}", decided.risk, decided.tier.as_str()).expect("a string");
    for found in &decided.findings {
        write!(text, " {}={}", behaviour::finding_name(found.detector).expect("a detector"), found.severity)
            .expect("a string");
    }
    if decided.retry_after_ns > 0 {
        write!(text, "; retry after {}", duration(decided.retry_after_ns)).expect("a string");
    }
    for ahead in &decided.prefetches {
        write!(text, "; asks about limit {}", ahead.lease.limit).expect("a string");
    }
    text.push('\n');
    text.extend(decided.quota.iter().map(quota));
    text
}

/// Formats the counters of a lease, with times in seconds since the start of the script.
fn counters(reported: &CountersV1) -> String {
    let CountersV1 { lifetime_start_ns, granted, returned, spent, spent_at_ns, .. } = *reported;
    let life = match lifetime_start_ns {
        0 => String::new(),
        _ => format!("life={}s ", (lifetime_start_ns - START_NS) / SECOND_NS),
    };
    let spent_at = spent_at_ns.saturating_sub(START_NS) / SECOND_NS;
    format!("{life}granted={granted} returned={returned} spent={spent} at={spent_at}s")
}

pub fn settled(settled: &SettledV1) -> String {
    let costs: Vec<String> = settled.costs.iter().map(|(_, held, used)| format!("{used} of {held}")).collect();
    let mut text = format!("reservation {} {}: {}\n", settled.decision, settled.outcome.as_str(), costs.join(", "));
    for of_limit in &settled.quota {
        text.push_str(&quota(&of_limit.quota));
        if of_limit.uncharged > 0 {
            text.insert_str(text.len() - 1, &format!(", {} not charged", of_limit.uncharged));
        }
    }
    text
}

fn charged(outcome: &str, limits: &[ChargedLimitV1]) -> String {
    let mut text = format!("{outcome}\n");
    for limit in limits {
        writeln!(text, "{}; {}", quota(&limit.quota).trim_end(), limit.effect.as_str()).expect("a string");
    }
    text
}

pub fn show_what(what: &ExpiredKindV1) -> String {
    match what {
        ExpiredKindV1::Reservation(ended) => settled(ended),
        ExpiredKindV1::Approval(ended) => reviewed(ended),
    }
}

pub fn reviewed(reviewed: &ApprovalResolvedV1) -> String {
    format!("approval {} {}\n", reviewed.decision, reviewed.event.as_str())
}

fn reason(reason: &ReasonV1) -> String {
    match reason {
        ReasonV1::Policy(_) => "policy".to_owned(),
        ReasonV1::AgentState(status) => format!("agent {}", status.as_str()),
        ReasonV1::AgentHold => "agent hold".to_owned(),
        ReasonV1::AutomaticHold(rule) => format!("rule {} of revision {}", rule.position(), rule.revision()),
        ReasonV1::Hold(id) => format!("hold {id}"),
        ReasonV1::QuotaExceeded(number) => format!("limit {number} exceeded"),
        ReasonV1::CostAboveCap(number) => format!("cost above limit {number}"),
        ReasonV1::Unpriced(number) => format!("no cost that limit {number} counts"),
        ReasonV1::Uncountable(number, fault) => format!("arguments that limit {number} cannot count: {fault:?}"),
        ReasonV1::CountersFull(number) => format!("no capacity for a counter of limit {number}"),
        ReasonV1::OffendersFull => "offenders full".to_owned(),
        ReasonV1::OffenderHoldPlaced(_) | ReasonV1::OffenderHold => "hold on the user or session".to_owned(),
        ReasonV1::ReservationsFull => "too many reservations".to_owned(),
        ReasonV1::ApprovalOpened(until_ns) => format!("approval until {}", duration(until_ns.saturating_sub(START_NS))),
        ReasonV1::ApprovalsFull => "too many approvals".to_owned(),
        ReasonV1::Approved(leaf_index) => format!("approval {leaf_index} used"),
        ReasonV1::ApprovalPending(leaf_index) => format!("approval {leaf_index} pending"),
        ReasonV1::ApprovalDenied(leaf_index) => format!("denied in leaf {leaf_index}"),
        ReasonV1::ApprovedTargets => "approved targets".to_owned(),
        ReasonV1::ApprovalEnded(leaf_index) => format!("approval {leaf_index} has ended"),
        ReasonV1::ApprovalExpired(leaf_index) => format!("approval {leaf_index} has expired"),
        ReasonV1::RiskTier(tier) => format!("risk {}", tier.as_str()),
        ReasonV1::DetectorFailed(cause) => format!("detector {}", cause.as_str()),
        ReasonV1::Repetition(calls) => format!("the same {calls} times"),
    }
}

fn total_usage(reset_ns: u64) -> String {
    match reset_ns {
        0 => "whole".to_owned(),
        u64::MAX => "never whole".to_owned(),
        reset_ns => format!("whole in {}", duration(reset_ns)),
    }
}

pub fn used(limit: &LimitUsageV1) -> String {
    let shared = if limit.lease.is_some() { ", shared" } else { "" };
    format!("limit {}: {} of {} used, {}{shared}\n", limit.limit, limit.used, limit.cap, total_usage(limit.reset_ns))
}

fn quota(quota: &QuotaV1) -> String {
    let reset = total_usage(quota.reset_ns);
    let violated = if quota.violated { ", violated" } else { "" };
    let mode = if quota.mode.is_enforce() { String::new() } else { format!(", {}", quota.mode.as_str()) };
    format!("limit {}: {} of {} left, {reset}{violated}{mode}\n", quota.limit, quota.remaining, quota.cap)
}

pub fn agent_summary(agent_state: &AgentStateSummary) -> String {
    let by = |rule: Option<RuleNumber>| rule.map_or(String::new(), |rule| format!(", rule {}", rule.position()));
    let hold = agent_state
        .hold
        .map_or("none".to_owned(), |hold| format!("{:?} by leaf {}{}", hold.effect, hold.leaf_index, by(hold.rule)));
    format!(
        "known={} {} epoch={} tier={} risk={} actions={} denied={} violations={} hold={hold}",
        agent_state.is_known,
        agent_state.status.as_str(),
        agent_state.epoch,
        agent_state.tier.as_str(),
        agent_state.risk,
        agent_state.actions,
        agent_state.denied,
        agent_state.violations,
    )
}
