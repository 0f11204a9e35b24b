//! Alarms about coordinated behaviour of many agents, collected from all nodes. The segment writers
//! supply the data, so no request waits for it.
//!
//! Each node correlates the leaves of its groups and remembers a bounded number of alarms. A query
//! asks every node and merges alarms about the same event. Alarms are advisory and never change a
//! verdict. A node misses events from before its start or while it catches up from a snapshot; this
//! only means fewer alarms.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hex::FromHex;

use nethical_ledger::correlate::{Alarm, Pattern};
use nethical_protocol::api::{AlarmList, AlarmQuery, AlarmView};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{KeyedId, NodeId};
use nethical_protocol::limits::{ALARM_AGENTS_MAX, ALARMS_MAX};

use crate::agents::listing::{self, ANSWER_MAX};
use crate::runtime::message::message;
use crate::stats::Stats;

/// Time limit for a node's answer.
const TIMEOUT: Duration = Duration::from_secs(2);

message! {
    /// Asks for a node's alarms.
    struct AlarmsRequestV1 {}

    /// All alarms of a node.
    struct AlarmsResponseV1 {
        /// Alarms, oldest first.
        pub alarms: Vec<Alarm>,
    }
}

impl AlarmsRequestV1 {
    /// Answers with all alarms. Their counts are global, but their agents stay within their homes.
    pub(crate) async fn handle(self, stats: Arc<Stats>, from: NodeId) -> AlarmsResponseV1 {
        let mut alarms = stats.segment_writer.correlation.lock().alarms();
        let view = stats.rules.view();
        let residency = stats.replicas.residency();
        let tenants: BTreeMap<KeyedId, _> = view.tenants().map(|tenant| (tenant.id, &tenant.spec)).collect();
        for alarm in &mut alarms {
            if !residency.may_see_agent_data(tenants.get(&alarm.tenant).copied(), from) {
                alarm.sample.clear();
            }
        }
        AlarmsResponseV1 { alarms }
    }
}

/// Alarms of all nodes, for one tenant or all.
pub async fn list(stats: Arc<Stats>, query: AlarmQuery) -> Result<AlarmList, Problem> {
    let only = stats.rules.tenant_filter(query.tenant.as_deref())?;
    // A node within the tenant's home can show the agents as well.
    stats.replicas.reach(query.tenant.as_deref(), None)?;
    let (answers, missing_nodes) = stats.rpc.gather(&AlarmsRequestV1 {}, TIMEOUT).await;
    let view = stats.rules.view();
    let tenant_name = view.tenant_names();
    let reported =
        answers.into_iter().flat_map(|(node, answer)| answer.alarms.into_iter().map(move |alarm| (node, alarm)));
    let reported = reported.filter(|(_, alarm)| only.is_none_or(|tenant| tenant == alarm.tenant));
    let reported = reported.map(|(node, alarm)| alarm_view(tenant_name(alarm.tenant), node, alarm)).collect();
    let mut alarms = merged(reported);
    for alarm in alarms.iter_mut().filter(|alarm| alarm.sample.is_empty()) {
        alarm.explanation.push_str("; only nodes within the residency of their home show them");
    }
    name_agents(&stats, &mut alarms).await;
    Ok(AlarmList { alarms, missing_nodes })
}

/// Replaces keyed ids by names, as far as the directory knows them. Newest alarms come first.
async fn name_agents(stats: &Arc<Stats>, alarms: &mut [AlarmView]) {
    let id = |text: &String| <[u8; 16]>::from_hex(text).ok().map(KeyedId);
    let ids: Vec<KeyedId> = alarms.iter().rev().flat_map(|alarm| &alarm.sample).filter_map(id).collect();
    let ids: BTreeSet<KeyedId> = ids.into_iter().take(ANSWER_MAX).collect();
    let names = listing::names(&stats.agents, ids.into_iter().collect(), TIMEOUT).await;
    for agent in alarms.iter_mut().flat_map(|alarm| &mut alarm.sample) {
        if let Some(name) = id(agent).and_then(|id| names.get(&id)) {
            agent.clone_from(name);
        }
    }
}

fn alarm_view(tenant: String, node: u64, alarm: Alarm) -> AlarmView {
    AlarmView {
        tenant,
        pattern: alarm.pattern.as_str().to_owned(),
        explanation: explain(&alarm),
        window_s: alarm.pattern.window_s(),
        severity: alarm.severity,
        agents: alarm.agents,
        sample: alarm.sample.iter().take(ALARM_AGENTS_MAX).map(KeyedId::to_string).collect(),
        baseline: alarm.usual,
        threshold: alarm.needed,
        first_ns: alarm.first_ns,
        last_ns: alarm.last_ns,
        nodes: vec![node],
    }
}

fn explain(alarm: &Alarm) -> String {
    let Alarm { agents, usual, needed, .. } = alarm;
    let what = match alarm.pattern {
        Pattern::SybilProbing => "agents that are new tried the same deed",
        Pattern::HookBypassed => {
            return "a coding agent's hook was removed, or a tool ran without asking; run `nethical doctor` there"
                .into();
        }
        Pattern::Tampering => {
            return "an agent tried to reach Nethical's commands, data, keys or hooks; `nethical audit query --rule built-in-protect-nethical` shows how".into();
        }
        Pattern::CoordinatedAttack => "agents violated at once",
        Pattern::DistributedReconnaissance => "agents were each refused at several resources that are new to them",
        Pattern::LockstepAgents => "agents did exactly the same, again and again",
        Pattern::PayloadEntropyShift => {
            "agents sent payloads of another entropy than each of them usually does with the same tool"
        }
    };
    format!("{agents} {what}; {usual} are usual, {needed} were needed")
}

/// Merges alarms that several nodes raised within one window. Keeps the newest ones, oldest first.
fn merged(mut reported: Vec<AlarmView>) -> Vec<AlarmView> {
    reported.sort_by(|left, right| (left.first_ns, &left.nodes).cmp(&(right.first_ns, &right.nodes)));
    let mut alarms: Vec<AlarmView> = Vec::new();
    let mut open: BTreeMap<(String, String), usize> = BTreeMap::new();
    for alarm in reported {
        let key = (alarm.tenant.clone(), alarm.pattern.clone());
        let before = open.get(&key).and_then(|at| alarms.get_mut(*at));
        match before.filter(|before| is_same(before, &alarm)) {
            Some(before) => join(before, alarm),
            None => {
                open.insert(key, alarms.len());
                alarms.push(alarm);
            }
        }
    }
    alarms.split_off(alarms.len().saturating_sub(ALARMS_MAX))
}

/// True if two alarms are about the same event. Alarms of one node are already distinct.
fn is_same(before: &AlarmView, alarm: &AlarmView) -> bool {
    let until = before.last_ns.saturating_add(u64::from(before.window_s) * 1_000_000_000);
    alarm.first_ns <= until && alarm.nodes.iter().all(|node| !before.nodes.contains(node))
}

fn join(before: &mut AlarmView, alarm: AlarmView) {
    before.last_ns = before.last_ns.max(alarm.last_ns);
    before.agents = before.agents.max(alarm.agents);
    before.severity = before.severity.max(alarm.severity);
    before.nodes.extend(alarm.nodes);
    for agent in alarm.sample {
        if before.sample.len() < ALARM_AGENTS_MAX && !before.sample.contains(&agent) {
            before.sample.push(agent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::message::Message;

    fn alarm(node: u64, first_s: u64, agents: u64) -> AlarmView {
        let sent = Alarm {
            number: 0,
            pattern: Pattern::CoordinatedAttack,
            tenant: KeyedId([1; 16]),
            agents,
            sample: vec![KeyedId([node as u8; 16])],
            severity: 500,
            first_ns: first_s * 1_000_000_000,
            last_ns: (first_s + 10) * 1_000_000_000,
            usual: 1,
            needed: 6,
        };
        let read =
            AlarmsResponseV1::from_bytes(&AlarmsResponseV1 { alarms: vec![sent.clone()] }.to_bytes()).expect("reads");
        assert_eq!(read.alarms, std::slice::from_ref(&sent));
        alarm_view("airline".to_owned(), node, sent)
    }

    #[test]
    fn what_several_nodes_noticed_is_told_once() {
        let reported = vec![alarm(2, 1_000, 9), alarm(1, 1_003, 12), alarm(3, 999, 7), alarm(1, 5_000, 6)];
        let alarms = merged(reported);
        let short: Vec<_> =
            alarms.iter().map(|alarm| (alarm.agents, alarm.nodes.clone(), alarm.sample.len())).collect();
        assert_eq!(short, [(12, vec![3, 2, 1], 3), (6, vec![1], 1)]);
        assert_eq!((alarms[0].tenant.as_str(), alarms[0].pattern.as_str()), ("airline", "coordinated-attack"));
        assert_eq!(alarms[1].explanation, "6 agents violated at once; 1 are usual, 6 were needed");
    }
}
