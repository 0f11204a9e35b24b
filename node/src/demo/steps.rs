//! The steps of the demo, in the order in which they are reported.
#![allow(clippy::disallowed_methods, reason = "the demo is a client and a parent of processes: it measures time")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;

use nethical_cli::audit::verify::files;
use nethical_cli::audit::{compare, recorded};
use nethical_cli::connect::sender::Decider;
use nethical_cli::load::actions::{Generator, stamp};
use nethical_cli::load::latency::Summary;
use nethical_cli::load::{LoadFiles, LoadResult, Plan, drive};
use nethical_cli::output::Format;
use nethical_protocol::action::Action;
use nethical_protocol::api::GetStatus;
use nethical_protocol::decision::{ItemAnswer, Verdict};

use super::{Demo, LOAD_AGENTS, NODES, SPENDER, SPENDER_CAP, SUSPECT, Step, TENANT};

/// Number of ordinary requests in flight.
const LOAD_IN_FLIGHT: usize = 8;
/// Number of the suspect's actions before its quarantine, and after it, over both listeners.
const SUSPECT_ACTIONS: u64 = 20;
/// Load during which the leader is killed.
const KILL_RPS: f64 = 150.0;
const KILL_LOAD: Duration = Duration::from_secs(14);
/// Time between the start of the load and the kill, and time until the node is restarted.
const BEFORE_KILL: Duration = Duration::from_secs(2);
const AWAY: Duration = Duration::from_secs(4);
/// First sequence numbers of the generator, so that no two steps send the same actions.
const LOAD_FIRST: u64 = 0;
const SUSPECT_FIRST: u64 = 10_000_000;
const SPENDER_FIRST: u64 = 20_000_000;
const KILL_FIRST: u64 = 30_000_000;

/// Sends one agent's actions one by one, alternating between the deciders.
async fn one_by_one(deciders: [&Arc<dyn Decider>; 2], agent: &str, first: u64, count: u64) -> Vec<ItemAnswer> {
    let generator = Generator::new(1, 1);
    let mut answers = Vec::new();
    for sequence in first..first + count {
        let mut action = Action { agent: agent.to_owned(), ..generator.action(TENANT, sequence) };
        stamp(&mut action);
        answers.extend(deciders[(sequence % 2) as usize].decide(vec![action]).await);
    }
    answers
}

fn allowed(answers: &[ItemAnswer]) -> u64 {
    answers.iter().filter(|answer| answer.result.as_ref().is_ok_and(|decision| decision.allowed)).count() as u64
}

fn undecided(answers: &[ItemAnswer]) -> Vec<String> {
    let failed = answers.iter().filter_map(|answer| answer.result.as_ref().err());
    failed.take(3).map(|problem| format!("an action was not decided: {problem}")).collect()
}

fn words(summary: &Summary) -> String {
    let verdicts: Vec<String> = summary.verdicts.iter().map(|(verdict, count)| format!("{count} {verdict}")).collect();
    verdicts.join(", ")
}

impl Demo<'_> {
    fn deciders(&self) -> [&Arc<dyn Decider>; 2] {
        [&self.http, &self.quic]
    }

    /// Sends ordinary actions, half of them over each listener.
    pub(super) async fn background_load(&mut self) -> anyhow::Result<()> {
        for (name, decider, half) in [("http listener", self.http.clone(), 0), ("quic listener", self.quic.clone(), 1)]
        {
            let generator = Generator::new(7, LOAD_AGENTS);
            let (first, count) = (LOAD_FIRST + half * self.actions, self.actions / 2);
            let actions =
                (first..first + count).map(|sequence| (sequence, generator.action(TENANT, sequence))).collect();
            let started = Instant::now();
            let summary = nethical_cli::submit::send_all(decider, actions, 16, LOAD_IN_FLIGHT).await?;
            let rate = summary.submitted as f64 / started.elapsed().as_secs_f64();
            let mut broken = Vec::new();
            if summary.failed > 0 {
                broken.push(format!(
                    "{} actions were not decided on a healthy cluster: {:?}",
                    summary.failed, summary.failures
                ));
            }
            let detail = format!(
                "{} actions: {}; p50 {:.1} ms, p99 {:.1} ms, {rate:.0}/s",
                summary.submitted,
                words(&summary),
                summary.latency_ms.p50,
                summary.latency_ms.p99
            );
            self.report_step(name, detail, broken)?;
        }
        Ok(())
    }

    /// Lets an agent act, quarantines it through another node, and lets it continue. Returns the
    /// time of the acknowledgement.
    pub(super) async fn quarantine(&mut self) -> anyhow::Result<u64> {
        let before = one_by_one(self.deciders(), SUSPECT, SUSPECT_FIRST, SUSPECT_ACTIONS).await;
        let started = Instant::now();
        let acknowledged_ns = self.place_quarantine().await.context("placing the quarantine")?;
        let took_ms = started.elapsed().as_millis();
        let after = one_by_one(self.deciders(), SUSPECT, SUSPECT_FIRST + SUSPECT_ACTIONS, SUSPECT_ACTIONS).await;
        let detail = format!(
            "{} of {} actions allowed before, acknowledged in {took_ms} ms, {} of {} allowed after",
            allowed(&before),
            before.len(),
            allowed(&after),
            after.len()
        );
        let mut broken = undecided(&after);
        if allowed(&before) == 0 {
            broken.push("the agent was not allowed anything before its quarantine: nothing is shown".to_owned());
        }
        self.report_step("quarantine", detail, broken)?;
        Ok(acknowledged_ns)
    }

    /// Lets an agent exhaust its quota with many concurrent requests.
    pub(super) async fn quota(&mut self) -> anyhow::Result<()> {
        let tries = SPENDER_CAP + 15;
        let [http, quic] = self.deciders();
        let half = tries / 2;
        let (left, right) = tokio::join!(
            one_by_one([http, quic], SPENDER, SPENDER_FIRST, half),
            one_by_one([quic, http], SPENDER, SPENDER_FIRST + half, tries - half),
        );
        let answers: Vec<ItemAnswer> = left.into_iter().chain(right).collect();
        let admitted = allowed(&answers);
        let mut broken = undecided(&answers);
        if admitted != SPENDER_CAP && broken.is_empty() {
            broken.push(format!("{admitted} actions were admitted; the limit gives exactly {SPENDER_CAP}"));
        }
        let retry = answers.iter().filter_map(|answer| answer.result.as_ref().ok()?.retry_after_ms).next();
        let retry = if retry.is_some() { ", the refusals say when to come back" } else { "" };
        self.report_step(
            "quota",
            format!("{tries} tries, {admitted} admitted under a limit of {SPENDER_CAP}{retry}"),
            broken,
        )
    }

    /// Kills (`kill -9`) the node that leads most partitions while actions arrive, and restarts it.
    pub(super) async fn kill_under_load(&mut self) -> anyhow::Result<()> {
        let plan = Plan {
            generator: Generator::new(11, LOAD_AGENTS),
            tenant: TENANT.to_owned(),
            rps: KILL_RPS,
            batch: 1,
            in_flight: 512,
            warmup: Duration::ZERO,
            duration: KILL_LOAD,
            first: KILL_FIRST,
        };
        // The load ends after its last request; every successful path below waits for it.
        let mut load = tokio::task::JoinSet::new();
        load.spawn(drive(self.quic.clone(), plan, Arc::new(LoadFiles::default())));
        tokio::time::sleep(BEFORE_KILL).await;
        let (victim, led) = self.busiest_leader().await?;
        self.cluster.kill_node(victim).await?;
        let killed = Instant::now();
        let suspect_while_down = one_by_one(self.deciders(), SUSPECT, SUSPECT_FIRST + 2 * SUSPECT_ACTIONS, 4).await;
        tokio::time::sleep(AWAY.saturating_sub(killed.elapsed())).await;
        self.cluster.start_node(victim)?;
        self.cluster.wait_ready(&[victim], |_| {}).await.context("the killed node's return")?;
        let back_ms = killed.elapsed().saturating_sub(AWAY).as_millis();
        let LoadResult { summary, .. } =
            load.join_next().await.context("the load was started above")?.context("the load ended early")??;
        let mut broken = Vec::new();
        if allowed(&suspect_while_down) > 0 {
            broken.push("the quarantined agent was allowed while a node was down".to_owned());
        }
        if summary.decided == 0 {
            broken.push("nothing was decided while the load ran".to_owned());
        }
        let detail = format!(
            "kill -9 of node {victim}, leader of {led} partitions, under load: {} decided, {} refused, {} unknown; slowest answer {:.0} ms; \
             back and ready {back_ms} ms after its restart",
            summary.decided,
            summary.failed - summary.unknown,
            summary.unknown,
            summary.latency_ms.max
        );
        self.report_step("leader killed", detail, broken)
    }

    /// Returns the node that leads most partitions, and their number.
    async fn busiest_leader(&self) -> anyhow::Result<(u64, usize)> {
        let status = self.admin(1)?.call(GetStatus {}).await?;
        let mut led: BTreeMap<u64, usize> = (1..=NODES).map(|id| (id, 0)).collect();
        for leader in status.groups.iter().filter_map(|group| group.leader) {
            *led.entry(leader).or_default() += 1;
        }
        led.into_iter().max_by_key(|(_, groups)| *groups).context("three nodes were counted")
    }

    /// Compares the client's ledger with the audit trail, read through a node.
    pub(super) async fn compare_with_audit(&mut self, quarantined_ns: u64) -> anyhow::Result<()> {
        let recorded = compare::recorded(&self.admin(3)?).await.context("reading the audit trail")?;
        let received = self.ledger.received();
        let detail = format!("{} acknowledged decisions among {} recorded ones", received.len(), recorded.len());
        self.report_step("exactly once", detail, recorded::told_decisions_are_recorded_once(&received, &recorded))?;

        let attempts = self.ledger.attempts_of(SUSPECT, &recorded);
        let after = attempts.iter().filter(|attempt| attempt.submitted_ns > quarantined_ns).count();
        let detail = format!("{after} actions of {SUSPECT} after the acknowledgement, across the crash: none allowed");
        self.report_step("revocation", detail, recorded::none_is_allowed_after(quarantined_ns, &attempts))?;

        let spent = self.ledger.requests_of(SPENDER);
        let own = recorded.iter().filter(|record| spent.contains(&record.request_id));
        let admitted = own.filter(|record| record.verdict <= Verdict::Restrict).count();
        let detail = format!("{admitted} admitted by the record, {SPENDER_CAP} allowed by the limit");
        self.report_step("admission", detail, recorded::admissions_stay_within(SPENDER_CAP, &spent, &recorded))
    }
}

/// Verifies the files of the stopped nodes, without a running node.
pub(super) fn verify_files(dir: &Path, format: Format) -> anyhow::Result<Step> {
    let report = files::verify(dir)?;
    let broken: Vec<String> = match &report.first_bad {
        Some(bad) => {
            vec![format!("partition {}, leaf {}: {} ({})", bad.group, bad.leaf_index, bad.reason, bad.segment)]
        }
        None if report.ok => Vec::new(),
        None => vec!["the audit trail does not verify".to_owned()],
    };
    let detail = format!(
        "{} entries in {} logs, {} copies compared, from files alone",
        report.entries, report.groups, report.copies
    );
    Step { name: "audit files", detail, broken }.printed(format)
}
