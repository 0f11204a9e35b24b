//! Runner for the golden scripts. Each file in `tests/scripts` tests one behaviour, which the file
//! name describes.
//!
//! Set `UPDATE_GOLDENFILES=1` to rewrite the expected output, and review the diff before you commit
//! it.

use std::fmt::Write as _;

use goldenscript::{Command, Context, Runner};

use nethical_ledger::agent::behaviour::label_bits;
use nethical_ledger::approval::{Approval, ApprovalKey};
use nethical_ledger::command::{
    ActionFeaturesV1, BudgetGateV1, ChargeV1, CorrectedV1, CostV1, CountersV1, DecideV1, DetectionV1, HeaderV1,
    HoldCommandV1, LeaseDemandV1, LeaseGrantV1, LeaseKey, RequestKey, SettleV1, VerdictOrAllow,
};
use nethical_ledger::dedup::DedupBounds;
use nethical_ledger::hold::region_id;
use nethical_ledger::ledger::{ExpiredItem, Ledger};
use nethical_ledger::outcome::OutcomeV1;
use nethical_ledger::quota::lease::{PIN_NS, slot_of_lease};
use nethical_ledger::targets::TargetStatus;
use nethical_protocol::control::{ControlUpdate, Placement, TenantUpdate};
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};

use crate::bench::{
    Bench, SECOND_NS, START_NS, actor, change_targets, command, control, duration, entry, id, nanoseconds, request,
    subject, targets,
};
use crate::show::{agent_summary, show, show_what, used};
use crate::updates::{Failure, Words, effect, ids, parse_update};

#[test]
fn every_script_holds() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");
    let entries = std::fs::read_dir(directory).expect("the scripts' directory");
    let mut scripts: Vec<_> = entries.map(|entry| entry.expect("a script").path()).collect();
    scripts.sort();
    assert!(scripts.len() >= 15, "scripts are missing: {scripts:?}");
    for script in scripts {
        eprintln!("{}", script.display());
        goldenscript::run(&mut Script::default(), &script)
            .unwrap_or_else(|reason| panic!("{}: {reason}", script.display()));
    }
}

/// Runs one script. `log_term` is the Raft term in which entries are committed, and `entry_term` is
/// the term in which they were proposed.
struct Script {
    bench: Bench,
    log_term: u64,
    entry_term: u64,
}

impl Default for Script {
    fn default() -> Self {
        Self { bench: Bench::empty(Ledger::new(2)), log_term: 1, entry_term: 1 }
    }
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Failure> {
        let mut words = Words(command.consume_args());
        let output = match command.name.as_str() {
            "at" => self.set_time(&mut words)?,
            "terms" => self.set_terms(&mut words)?,
            "bounds" => self.set_bounds(&mut words)?,
            "decide" => self.decide(&mut words)?,
            "every" => self.every(&mut words)?,
            "place" => self.hold_command(&mut words, HeaderV1::PlaceHold)?,
            "lift" => self.hold_command(&mut words, HeaderV1::LiftHold)?,
            "tick" => self.apply(HeaderV1::Tick),
            "settle" => self.settle(&mut words, false)?,
            "release" => self.settle(&mut words, true)?,
            "report" | "debit" | "credit" => self.charge(&command.name, &mut words)?,
            "approve" => self.review(&mut words, true)?,
            "deny" => self.review(&mut words, false)?,
            "approvals" => self.approvals(),
            "always" => self.always(&mut words)?,
            "revoke" => self.apply(change_targets(words.next()?, 0)),
            "targets" => self.targets(words.next()?),
            "control" => self.control(&mut words)?,
            "grant" | "take" | "return" => self.lease(&command.name, &mut words)?,
            "agent" => agent_summary(&self.bench.ledger.agent_summary(&actor("t", words.next()?))),
            "usage" => self.usage(&mut words)?,
            "band" => self.quota_level(&mut words)?,
            "state" => self.state(),
            name => {
                let update = parse_update(name, &mut words)?;
                let from = self.bench.ledger.control_revision().0;
                self.apply(control(from, from + 1, vec![update]))
            }
        };
        words.0.reject_next()?;
        Ok(output)
    }
}

impl Script {
    /// Applies one command in its own log entry.
    ///
    /// The command is also applied to a second ledger that was just restored from a snapshot of the
    /// first. Both ledgers must produce the same result and the same state.
    fn apply(&mut self, header: HeaderV1) -> String {
        let entry = entry(self.entry_term, self.bench.now_ns, vec![command(header)]);
        let bytes = self.bench.ledger.to_bytes().expect("a small ledger");
        let mut twin = Ledger::from_bytes(&bytes).expect("our own snapshot");
        let applied = self.bench.ledger.apply_entry(self.log_term, &entry).remove(0);
        assert_eq!(twin.apply_entry(self.log_term, &entry).remove(0), applied);
        assert_eq!(twin.digest(), self.bench.ledger.digest());
        let expired_items = self.bench.ledger.take_expired();
        assert_eq!(twin.take_expired(), expired_items);
        let show_lapsed = |item: &ExpiredItem| format!("leaf {}: {}", item.leaf_index, show_what(&item.kind));
        expired_items.iter().map(show_lapsed).chain([show(&applied)]).collect()
    }

    /// Runs a `grant`, `take` or `return` command on the lease of a tenant-wide limit. By default,
    /// the command refers to the limit's current time window, and to a limit that was created by
    /// the third configuration update (control revision 3).
    fn lease(&mut self, name: &str, words: &mut Words<'_>) -> Result<String, Failure> {
        let number = LimitNumber(words.next()?.parse()?);
        let window: u64 = nanoseconds(words.key("window").ok_or("window=")?)?;
        let mut count = |name: &str| words.key(name).unwrap_or("0").parse::<u64>();
        let granted = count("granted")?;
        let returned = count("returned")?;
        let needed_units = count("need")?;
        let desired_units = count("want")?;
        let child = count("child")? as u32;
        let created_rev = ControlRevision(count("born")?.max(3));
        let at_ns = count("windows")? * window + self.bench.now_ns;
        let key = KeyedId::NONE;
        // The lease of a limit that refills over time, such as a rate limit, is not tied to a time
        // window. Scripts give the start and end of the lease, and the time of its last charge, in
        // seconds since the start of the script.
        let window_ns = if window == 0 { 0 } else { at_ns - at_ns % window };
        let since_start = |seconds: u64| if seconds == 0 { 0 } else { START_NS + seconds * 1_000_000_000 };
        let lifetime_start_ns = since_start(count("life")?);
        let until_ns = since_start(count("until")?);
        let spent = count("spent")?;
        let spent_at_ns = since_start(count("at")?);
        let counters = CountersV1 { lifetime_start_ns, granted, returned, spent, spent_at_ns, ..CountersV1::default() };
        let lifetime_ns = if window == 0 { (lifetime_start_ns, until_ns) } else { (0, u64::MAX) };
        let is_refused = count("refused")? > 0;
        let wait_ns = count("wait")?;
        let is_critical = count("critical")? > 0;
        let slot = slot_of_lease(number, key);
        let tenant = id("t");
        let lease = LeaseKey { slot, limit: number, created_rev, key, tenant, window_ns };
        Ok(self.apply(match name {
            "grant" => {
                // Scripts do not name the lifetime of a non-refilling limit. A child that has received
                // a grant reports the one that the parent opened.
                let lifetime_start_ns = match self.bench.ledger.granted_lifetime(&lease, child) {
                    Some(opened) if granted > 0 => opened.start_ns,
                    _ => lifetime_start_ns,
                };
                let counters = CountersV1 { lifetime_start_ns, ..counters };
                let waiting_units = count("waiting")?.max(needed_units);
                let pinned_units = count("pinned")?;
                let pinned_ns = 0;
                let immediate_units = needed_units;
                let lease_request = LeaseDemandV1 {
                    lease,
                    child,
                    counters,
                    needed_units,
                    waiting_units,
                    desired_units,
                    pinned_units,
                    pinned_ns,
                    immediate_units,
                    is_critical,
                    is_renewal: false,
                };
                HeaderV1::GrantLease(lease_request)
            }
            "take" => {
                let pinned_units = count("pinned")?;
                let pinned_ns = PIN_NS;
                let used = count("used")?;
                let reported = count("told")?;
                HeaderV1::AcceptLease(LeaseGrantV1 {
                    lease,
                    lifetime_ns,
                    granted,
                    is_refused,
                    wait_ns,
                    is_critical,
                    pinned_units,
                    pinned_ns,
                    used,
                    reported,
                    ..LeaseGrantV1::default()
                })
            }
            _ => HeaderV1::ReturnLease(lease),
        }))
    }

    fn set_time(&mut self, words: &mut Words<'_>) -> Result<String, Failure> {
        self.bench.now_ns = START_NS + nanoseconds(words.next()?)?;
        Ok(String::new())
    }

    fn set_terms(&mut self, words: &mut Words<'_>) -> Result<String, Failure> {
        self.log_term = words.key("log").unwrap_or("1").parse()?;
        self.entry_term = words.key("entry").unwrap_or("1").parse()?;
        Ok(String::new())
    }

    fn set_bounds(&mut self, words: &mut Words<'_>) -> Result<String, Failure> {
        let entries_max = words.key("entries").ok_or("entries=")?.parse()?;
        let window_ms = nanoseconds(words.key("window").ok_or("window=")?)? / 1_000_000;
        self.bench.ledger = Ledger::with_bounds(2, DedupBounds { entries_max, window_ms });
        Ok(String::new())
    }

    fn decide(&mut self, words: &mut Words<'_>) -> Result<String, Failure> {
        let mut decide = self.decision(words)?;
        // With `action=new`, every action differs from all earlier ones.
        let is_new = decide.review.digest == id("new");
        if is_new {
            decide.review.digest = self.new_digest();
        }
        let mut output = String::new();
        let mut times: u32 = words.key("times").unwrap_or("1").parse()?;
        let mut next = Some(decide);
        while let Some(mut decide) = next.take() {
            output = self.apply(HeaderV1::Decide(decide.clone()));
            times -= 1;
            if times > 0 {
                decide.agent_version = self.bench.ledger.agent_version(&decide.actor);
                if is_new {
                    decide.review.digest = self.new_digest();
                }
                if decide.request.id.is_none() {
                    decide.request.content = self.bench.ledger.leaf_count().to_le_bytes();
                }
                next = Some(decide);
            }
        }
        Ok(output)
    }

    fn new_digest(&self) -> KeyedId {
        id(&format!("action {}", self.bench.ledger.leaf_count()))
    }

    /// Repeats an action at a fixed interval, and prints only the decisions that have findings.
    fn every(&mut self, words: &mut Words<'_>) -> Result<String, Failure> {
        let gap_ns = nanoseconds(words.next()?)?;
        let times = words.next()?.parse::<u32>()?;
        let decide = self.decision(words)?;
        let mut output = String::new();
        for time in 1..=times {
            self.bench.now_ns += gap_ns;
            let mut decide = decide.clone();
            decide.request = request("", &time.to_string(), self.bench.now_ns / 1_000_000);
            decide.agent_version = self.bench.ledger.agent_version(&decide.actor);
            let applied = self.bench.apply(HeaderV1::Decide(decide));
            if let OutcomeV1::Decided(decided) = &applied.outcome
                && !decided.findings.is_empty()
            {
                write!(output, "{time}. {}", show(&applied))?;
            }
        }
        Ok(output)
    }

    fn decision(&self, words: &mut Words<'_>) -> Result<DecideV1, Failure> {
        let agent = words.next()?;
        let mut decide = self.bench.decision(agent);
        decide.actor = actor(words.key("tenant").unwrap_or("t"), agent);
        decide.agent_version = self.bench.ledger.agent_version(&decide.actor);
        decide.request = self.request(words)?;
        decide.session = id(words.key("session").unwrap_or(""));
        decide.cohort = id(words.key("cohort").unwrap_or(""));
        decide.tool = id(words.key("tool").unwrap_or("search"));
        decide.tool_aliases = words.key("also").map_or_else(Vec::new, ids);
        if let Some(revision) = words.key("knows") {
            decide.patterns_rev = ControlRevision(revision.parse()?);
        }
        decide.user = id(words.key("user").unwrap_or(""));
        decide.region_in_cluster = region_id(words.key("region").unwrap_or(""));
        if words.key("kind") == Some("model") {
            decide.kind = nethical_protocol::action::ActionKind::ModelCall;
        }
        if let Some(model) = words.key("gate") {
            let gate = BudgetGateV1 { model: id(model), model_aliases: Vec::new(), token_units: vec![id("tokens")] };
            decide.billing.gate = Some(Box::new(gate));
        }
        decide.costs.clear();
        for (unit, amount) in [("requests", "1"), ("tokens", "")] {
            let amount = words.key(unit).unwrap_or(amount);
            if !amount.is_empty() {
                decide.costs.push(CostV1 { unit: id(unit), amount: amount.parse()?, is_reserved: false });
            }
        }
        if let Some(amount) = words.key("reserve") {
            decide.costs.push(CostV1 { unit: id("tokens"), amount: amount.parse()?, is_reserved: true });
            decide.reserve_ttl_s = (nanoseconds(words.key("ttl").unwrap_or("60s"))? / SECOND_NS) as u32;
        }
        if let Some(word) = words.key("verdict") {
            decide.evaluation.verdict = VerdictOrAllow(Verdict::from_word(word).ok_or("verdict=")?);
        }
        if let Some(severity) = words.key("severity") {
            decide.evaluation.detections.push(DetectionV1 { detector: 1, severity: severity.parse()? });
        }
        decide.resource = id(words.key("resource").unwrap_or(""));
        decide.evaluation.features = ActionFeaturesV1 {
            bytes: words.key("bytes").unwrap_or("0").parse()?,
            labels: words.key("labels").unwrap_or("").split('+').fold(0, |bits, label| bits | label_bits(label)),
            sends_outside: words.key("outside") == Some("true"),
            entropy: None,
        };
        if let Some(revision) = words.key("policy") {
            decide.policy_rev = ControlRevision(revision.parse()?);
        }
        if let Some(what) = words.key("action") {
            decide.review.digest = id(what);
        }
        decide.review.targets = words.key("targets").map(|names| Box::new(targets(names)));
        decide.is_observed = words.key("mode") == Some("observe");
        decide.is_critical = words.key("critical").is_some();
        decide.has_requested_lease = words.key("asked").is_some();
        decide.review.expected = words.key("expects").map(str::parse).transpose()?;
        if let Some(word) = words.key("lifted") {
            decide.review.approved_verdict = VerdictOrAllow(Verdict::from_word(word).ok_or("lifted=")?);
        }
        if let Some(ttl) = words.key("asks") {
            decide.review.ttl_s = (nanoseconds(ttl)? / SECOND_NS) as u32;
        }
        if words.key("seen") == Some("new") {
            decide.agent_version = self.bench.ledger.agent_version(&actor("t", "nobody has this name"));
        }
        Ok(decide)
    }

    fn request(&self, words: &mut Words<'_>) -> Result<RequestKey, Failure> {
        let issued_ns = match words.key("issued") {
            Some("never") => 0,
            Some(text) => START_NS + nanoseconds(text)?,
            None => self.bench.now_ns,
        };
        Ok(request(words.key("id").unwrap_or(""), words.key("body").unwrap_or(""), issued_ns / 1_000_000))
    }

    fn settle(&mut self, words: &mut Words<'_>, is_release: bool) -> Result<String, Failure> {
        let decision = words.next()?.parse()?;
        let used = words.key("tokens").map(|text| text.parse::<u64>()).transpose()?;
        let mut content = [u8::from(is_release); 8];
        content[..7].copy_from_slice(&used.unwrap_or(0).to_le_bytes()[..7]);
        let used = used.map(|used| (id("tokens"), used)).into_iter().collect();
        let slot = actor("t", "a").slot;
        let tenant = id("t");
        Ok(self.apply(HeaderV1::SettleReservation(SettleV1 {
            slot,
            tenant,
            decision,
            content,
            is_release,
            used,
            unreserved_cost: None,
            basis: Default::default(),
        })))
    }

    /// Runs a charge without a reservation: `report` for usage, or `debit` or `credit` for an
    /// adjustment. `made` is the time of the decision that an adjustment corrects.
    fn charge(&mut self, name: &str, words: &mut Words<'_>) -> Result<String, Failure> {
        let agent = words.next()?;
        let mut amounts = Vec::new();
        for unit in ["tokens", "usd"] {
            if let Some(text) = words.key(unit) {
                let amount: i64 = text.parse()?;
                amounts.push((id(unit), if name == "credit" { -amount } else { amount }));
            }
        }
        let control_rev = self.bench.ledger.control_revision();
        let made_ns = words.key("made").map(nanoseconds).transpose()?;
        let charge = ChargeV1 {
            request: self.request(words)?,
            actor: actor("t", agent),
            session: KeyedId::NONE,
            cohort: KeyedId::NONE,
            tool: id(words.key("model").unwrap_or("")),
            tool_aliases: Vec::new(),
            patterns_rev: control_rev,
            region: KeyedId::NONE,
            user: id(words.key("user").unwrap_or("")),
            named_user: KeyedId::NONE,
            kind: nethical_protocol::action::ActionKind::ModelCall,
            amounts,
            is_adjustment: name != "report",
            is_estimated: false,
            corrects: made_ns.map(|_| CorrectedV1 { leaf_index: 1, control_rev }),
            effective_ns: made_ns.map(|made_ns| START_NS + made_ns),
            body_commitment: [0; 32],
            encryption: None,
        };
        Ok(self.apply(HeaderV1::Charge(Box::new(charge))))
    }

    fn review(&mut self, words: &mut Words<'_>, approves: bool) -> Result<String, Failure> {
        let word = self.bench.review(words.next()?.parse()?, approves, words.key("by").unwrap_or("ann"));
        Ok(self.apply(HeaderV1::DecideApproval(word)))
    }

    fn approvals(&self) -> String {
        let show = |(key, known): (ApprovalKey, &Approval)| {
            let until = duration(known.until_ns.saturating_sub(START_NS));
            format!("approval {}: {} until {until}\n", key.leaf_index, known.state.as_str())
        };
        self.bench.ledger.approvals().map(show).collect()
    }

    fn always(&mut self, words: &mut Words<'_>) -> Result<String, Failure> {
        let names = words.next()?;
        let ttl_s = nanoseconds(words.key("ttl").unwrap_or("1h"))? / SECOND_NS;
        Ok(self.apply(change_targets(names, ttl_s)))
    }

    /// Shows the state of the targets with these names, separated by `+`.
    fn targets(&self, names: &str) -> String {
        let show = |name: &str| {
            let Some(entry) = self.bench.ledger.targets().get(id(name), self.bench.now_ns) else {
                return format!("{name}: unknown\n");
            };
            match entry.status {
                TargetStatus::Approved { record, .. } => format!("{name}: approved in leaf {}\n", record.leaf_index),
                TargetStatus::Proposed { count } => {
                    format!("{name}: proposed by {count}, last in leaf {}\n", entry.decision.leaf_index)
                }
            }
        };
        names.split('+').map(show).collect()
    }

    fn hold_command(
        &mut self,
        words: &mut Words<'_>,
        header: fn(HoldCommandV1) -> HeaderV1,
    ) -> Result<String, Failure> {
        let agent = words.next()?;
        let ttl_ns = nanoseconds(words.key("ttl").unwrap_or("0s"))?;
        let mut command = self.bench.hold_command(agent, effect(words.key("effect"))?, ttl_ns);
        command.request = self.request(words)?;
        command.approvers = words.key("approvers").unwrap_or("0").parse()?;
        command.approver_names = words.key("names").map_or_else(Vec::new, ids);
        command.approver = id(words.key("by").unwrap_or(""));
        command.authority.is_cluster_wide = words.key("cluster").unwrap_or("false").parse()?;
        command.authority.created_rev = words.key("minted").unwrap_or("0").parse()?;
        Ok(self.apply(header(command)))
    }

    fn control(&mut self, words: &mut Words<'_>) -> Result<String, Failure> {
        let from = words.next()?.parse()?;
        let to = words.next()?.parse()?;
        let mut updates = Vec::new();
        while let Ok(tenant) = words.next() {
            updates.push(ControlUpdate::Tenant(TenantUpdate::new(id(tenant), Placement::Single)));
        }
        Ok(self.apply(control(from, to, updates)))
    }

    fn usage(&self, words: &mut Words<'_>) -> Result<String, Failure> {
        let usage = self.bench.ledger.usage(&subject(words.next()?), self.bench.now_ns);
        Ok(usage.iter().map(used).collect())
    }

    fn quota_level(&self, words: &mut Words<'_>) -> Result<String, Failure> {
        let agent = words.next()?;
        let number = words.next()?.parse()?;
        let mut costs = Vec::new();
        for unit in ["requests", "tokens"] {
            if let Some(amount) = words.key(unit) {
                costs.push(CostV1 { unit: id(unit), amount: amount.parse()?, is_reserved: false });
            }
        }
        let band = self.bench.ledger.quota_level(LimitNumber(number), &subject(agent), &costs, self.bench.now_ns);
        Ok(band.as_str().to_owned())
    }

    fn state(&self) -> String {
        let ledger = &self.bench.ledger;
        let now_ns = ledger.now_ns().saturating_sub(START_NS);
        format!(
            "now={} leaves={} revision={} agents={} buckets={} remembered={} covered={}s reserved={}",
            duration(now_ns),
            ledger.leaf_count(),
            ledger.control_revision(),
            ledger.agent_count(),
            ledger.bucket_count(),
            ledger.dedup_record_count(),
            ledger.dedup_covered_s(),
            ledger.reservation_count(),
        )
    }
}
