//! Parses the arguments of the commands in test scripts. Also parses the script commands that apply
//! control updates.

use std::error::Error;

use goldenscript::ArgumentConsumer;

use nethical_ledger::agent::behaviour;
use nethical_ledger::hold::region_id;
use nethical_protocol::control::{
    CalendarWindow, ControlUpdate, HoldUpdate, KeyPart, KeyedTools, LimitKind, LimitUpdate, Overrun, Placement,
    TenantUpdate, ZoneOffset,
};
use nethical_protocol::decision::LimitMode;
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};
use nethical_protocol::settings::quarantine::{HoldEffect, KeyedQuarantineRule, KeyedQuarantineWhen, QuarantineUpdate};

use crate::bench::{SECOND_NS, START_NS, id, limit, nanoseconds};

/// The error of a failed script command.
pub type Failure = Box<dyn Error>;

/// Parses a script command as an update to the cluster's configuration. Each update is applied with
/// the next revision number.
pub fn parse_update(name: &str, words: &mut Words<'_>) -> Result<ControlUpdate, Failure> {
    Ok(match name {
        "tenant" => {
            let spread = words.key("placement") == Some("spread");
            let placement = if spread { Placement::Spread } else { Placement::Single };
            ControlUpdate::Tenant(TenantUpdate::new(id(words.next()?), placement))
        }
        "policy" => ControlUpdate::Policy { digest: [words.next()?.len() as u8; 32] },
        "limit" => ControlUpdate::Limit(parse_limit(words)?),
        "unlimit" => ControlUpdate::LimitRemoved(LimitNumber(words.next()?.parse()?)),
        "hold" => {
            let tool = words.key("tool").unwrap_or("");
            ControlUpdate::Hold(HoldUpdate {
                id: ControlRevision(words.next()?.parse()?),
                tenant: id(words.key("tenant").unwrap_or("")),
                cohort: id(words.key("cohort").unwrap_or("")),
                tool: id(tool),
                has_pattern: tool.contains('*'),
                effect: effect(words.key("effect"))?,
                session: id(words.key("session").unwrap_or("")),
                user: id(""),
                region: region_id(words.key("region").unwrap_or("")),
                until_ns: words.key("until").map_or(Ok(0), |text| nanoseconds(text).map(|ns| START_NS + ns))?,
            })
        }
        "unhold" => ControlUpdate::HoldLifted(ControlRevision(words.next()?.parse()?)),
        "rules" => ControlUpdate::Quarantine(parse_quarantine_rules(words)?),
        "bundle" => ControlUpdate::TenantPolicy(id(words.next()?)),
        "nothing" => ControlUpdate::NoOp,
        _ => return Err(format!("no such command: {name}").into()),
    })
}

/// Parses the quarantine rules of a `rules` command, which has this syntax:
///
/// `rules [tenant=t] elevated=N[/effect[/ttl]] violations=COUNT+SEVERITY+TIME[/…]
/// finding=NAME+SEVERITY[/…]`
fn parse_quarantine_rules(words: &mut Words<'_>) -> Result<QuarantineUpdate, Failure> {
    let tenant = id(words.key("tenant").unwrap_or(""));
    let mut rules = Vec::new();
    for what in ["elevated", "violations", "finding"] {
        let Some(text) = words.key(what) else { continue };
        let mut parts = text.split('/');
        let when: Vec<&str> = parts.next().unwrap_or("").split('+').collect();
        let when = match (what, &when[..]) {
            ("elevated", [actions]) => KeyedQuarantineWhen::Elevated { actions: actions.parse()? },
            ("violations", [count, severity, within]) => KeyedQuarantineWhen::Violations {
                count: count.parse()?,
                severity: severity.parse()?,
                within_ns: nanoseconds(within)?,
            },
            ("finding", [name, severity]) => KeyedQuarantineWhen::Finding {
                detector: behaviour::finding_number(name).ok_or("no such detector")?,
                severity: severity.parse()?,
            },
            _ => return Err(format!("no such rule: {what}={text}").into()),
        };
        let effect = effect(parts.next())?;
        rules.push(KeyedQuarantineRule { when, effect, ttl_ns: nanoseconds(parts.next().unwrap_or("0s"))? });
    }
    Ok(QuarantineUpdate { tenant, rules })
}

fn parse_limit(words: &mut Words<'_>) -> Result<LimitUpdate, Failure> {
    let number = words.next()?.parse()?;
    let per = |text: &str| -> Result<(u64, u64), Failure> {
        let (amount, period) = text.split_once('/').ok_or("amount/period")?;
        Ok((amount.parse()?, nanoseconds(period)? / SECOND_NS))
    };
    let kind = if let Some(rate) = words.key("rate") {
        let (amount, period_s) = per(rate)?;
        LimitKind::Rate { amount, period_s, burst: words.key("burst").ok_or("burst=")?.parse()? }
    } else if let Some(cap) = words.key("lifetime") {
        LimitKind::Lifetime { cap: cap.parse()? }
    } else if let Some(cap) = words.key("concurrency") {
        LimitKind::Concurrency { cap: cap.parse()? }
    } else if let Some(rolling) = words.key("rolling") {
        let (cap, window_s) = per(rolling)?;
        LimitKind::Rolling { cap, window_s }
    } else if let Some((cap, window)) = words.key("calendar").and_then(|text| text.split_once('/')) {
        LimitKind::Calendar { cap: cap.parse()?, window: CalendarWindow::from_word(window).ok_or("calendar=")? }
    } else {
        let (cap, window_s) = per(words.key("budget").ok_or("a kind")?)?;
        LimitKind::Budget { cap, window_s }
    };
    let mut update = limit(number, words.key("unit").unwrap_or("requests"), kind);
    let mode = words.key("mode").unwrap_or("enforce");
    update.mode = LimitMode::ALL.into_iter().find(|known| known.as_str() == mode).ok_or("mode=")?;
    update.is_money = words.key("money") == Some("yes");
    update.reserve = words.key("reserve").unwrap_or("0").parse()?;
    if words.key("overrun") == Some("cap") {
        update.overrun = Overrun::Cap;
    }
    update.agent = id(words.key("agent").unwrap_or(""));
    let tools = words.key("tool").unwrap_or("");
    update.tools = KeyedTools { ids: ids(tools), has_pattern: tools.contains('*') };
    if let Some(ahead) = words.key("ahead") {
        update.offsets = vec![ZoneOffset { from_s: i64::MIN, ahead_s: (nanoseconds(ahead)? / SECOND_NS) as i32 }];
    }
    update.except = ids(words.key("except").unwrap_or(""));
    update.cohort = id(words.key("cohort").unwrap_or(""));
    for part in words.key("key").unwrap_or("tenant").split('+') {
        update.key.push(match part {
            "tenant" => KeyPart::Tenant,
            "cohort" => KeyPart::Cohort,
            "agent" => KeyPart::Agent,
            "session" => KeyPart::Session,
            "tool" => KeyPart::Tool,
            "region" => KeyPart::Region,
            "user" => KeyPart::User,
            _ => return Err(format!("no such key part: {part}").into()),
        });
    }
    Ok(update)
}

/// Returns the keyed ids of a comma-separated list of names.
pub fn ids(names: &str) -> Vec<KeyedId> {
    names.split(',').map(id).filter(|id| !id.is_none()).collect()
}

/// The arguments of a script command, which are consumed one at a time.
pub struct Words<'a>(pub ArgumentConsumer<'a>);

impl<'a> Words<'a> {
    pub fn next(&mut self) -> Result<&'a str, Failure> {
        Ok(self.0.next_pos().ok_or("an argument is missing")?)
    }

    pub fn key(&mut self, key: &str) -> Option<&'a str> {
        self.0.take_key(key)
    }
}

pub fn effect(word: Option<&str>) -> Result<HoldEffect, Failure> {
    match word {
        None | Some("block") => Ok(HoldEffect::Block),
        Some("restrict") => Ok(HoldEffect::Restrict),
        Some(other) => Err(format!("no such effect: {other}").into()),
    }
}
