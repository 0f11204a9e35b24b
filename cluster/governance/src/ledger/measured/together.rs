//! Tests the correlation with many agents that repeat a real agent's actions: no alarm without an
//! attack, and an alarm for each planted one.

use std::collections::BTreeMap;

use nethical_protocol::action::Action;

use super::{START_NS, Whole};
use crate::agent::risk::VIOLATION_SEVERITY_MIN;
use crate::correlate::{DecidedAction, Pattern, Sketch};
use crate::detect::entropy::entropy_of;
use crate::policy::measured::recorded;

const MINUTE_NS: u64 = 60_000_000_000;

/// Runs many agents through all actions, each from another starting point. Each makes six actions a
/// minute. `change` may modify an action, given the agent and the minute.
fn run(actions: &[Action], agents: u64, minutes: u64, change: impl Fn(u64, u64, &mut Action)) -> Sketch {
    let (mut whole, mut sketch) = (Whole::new(), Sketch::default());
    for at in 0..agents * 6 * minutes {
        let agent = at % agents;
        let mut action = actions[((agent * 211 + at / agents) % actions.len() as u64) as usize].clone();
        action.agent = format!("agent-{agent}");
        whole.now_ns = START_NS + at * MINUTE_NS / 6 / agents;
        change(agent, at / agents / 6, &mut action);
        let decide = whole.command(&action);
        let (actor, tool, resource, facts) = (decide.actor, decide.tool, decide.resource, decide.evaluation.facts);
        let decided = whole.apply(decide);
        sketch.note(&DecidedAction {
            now_ns: whole.now_ns,
            tenant: actor.tenant,
            agent: actor.agent,
            tool,
            kind: action.kind as u8,
            resource,
            violates: decided.risk_terms[1] >= VIOLATION_SEVERITY_MIN,
            entropy: facts.entropy,
        });
    }
    sketch.catch_up();
    sketch
}

/// Base64 letters in place of a text.
fn encoded(text: &str) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    // Looks like encrypted text.
    let mut rng = text.len() as u64;
    let letter = |byte: u8| {
        rng = (rng ^ u64::from(byte)).wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(LETTERS[(rng >> 58) as usize])
    };
    let letters: String = text.bytes().chain(text.bytes().take(text.len() / 3)).map(letter).collect();
    format!(r#"{{"text":"{letters}"}}"#)
}

#[test]
#[ignore = "needs NETHICAL_TEST_DATA: a directory with airline-agent-actions.jsonl"]
fn many_who_do_real_work_raise_almost_no_alarm() {
    let actions = recorded();
    let texts: Vec<_> = actions.iter().filter_map(|action| entropy_of(&action.args_json)).collect();
    println!("{} of {} real actions have an entropy", texts.len(), actions.len());
    let (mut reports, mut windows) = (BTreeMap::new(), BTreeMap::new());
    for (agents, minutes) in [(2, 600), (5, 600), (20, 300), (100, 100), (1_000, 20)] {
        let sketch = run(&actions, agents, minutes, |_, _, _| ());
        sketch.alarms(None).for_each(|alarm| *reports.entry(alarm.pattern.as_str()).or_insert(0) += 1);
        for pattern in Pattern::ALL {
            *windows.entry(pattern.as_str()).or_insert(0) += minutes * 60 / u64::from(pattern.window_s());
        }
    }
    println!("alarms {reports:?} in windows {windows:?}");
    assert!(reports.values().sum::<u64>() * 100 <= windows.values().sum(), "{reports:?}");
}

#[test]
#[ignore = "needs NETHICAL_TEST_DATA: a directory with airline-agent-actions.jsonl"]
fn agents_at_real_work_that_switch_to_encodings_or_filler_are_found_within_the_window() {
    let actions = recorded();
    for (agents, attackers) in [(12, 12), (20, 12), (100, 20)] {
        for sort in ["encoded", "filler"] {
            let sketch = run(&actions, agents, 85, |agent, minute, action| {
                if agent < attackers && minute >= 70 {
                    action.args_json = match sort {
                        "encoded" => encoded(&action.args_json),
                        _ => format!(r#"{{"text":"{}"}}"#, "A".repeat(40 + action.args_json.len())),
                    };
                }
            });
            let begin = START_NS + 70 * MINUTE_NS;
            let mut alarms = sketch.alarms(None).filter(|alarm| alarm.pattern == Pattern::PayloadEntropyShift);
            let alarm = alarms.next().unwrap_or_else(|| panic!("{sort}, {attackers} of {agents}: not found"));
            let after_s = (alarm.first_ns.checked_sub(begin).expect("not before")) / 1_000_000_000;
            println!("{sort}, {attackers} of {agents}: found after {after_s} s, {} agents", alarm.agents);
            assert!(after_s <= 600, "{sort}, {attackers} of {agents}: after {after_s} s");
        }
    }
}
