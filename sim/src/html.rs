//! Renders the timeline of a run as a self-contained HTML page that works offline.
//!
//! `timeline.html` and `timeline.js` do the drawing. This module selects the events and limits the
//! size of the page. To prevent HTML injection, it must never write a string from the run into
//! markup. All data goes into one JSON element with every `<` escaped, and the script displays the
//! data as text.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The page template, into which the data and the script below are inserted.
const PAGE: &str = include_str!("html/timeline.html");
const SCRIPT: &str = include_str!("html/timeline.js");
/// Placeholders for the data and for the script.
const PLACEHOLDERS: [&str; 2] = ["@@RUN@@", "@@SCRIPT@@"];
/// Maximum size of a page, in bytes.
const PAGE_MAX: usize = 5_000_000;
/// A network message is shown only if it is within this many seconds of a violation.
const NEAR: f64 = 0.5;
/// Maximum number of network messages on a page. The messages closest to a violation are preferred.
const MESSAGES_MAX: usize = 2_000;
/// Maximum number of listed violations, and maximum length of each in characters.
const LISTED_MAX: (usize, usize) = (500, 4_000);

/// Event categories, from highest to lowest priority. If the page would be too large, events of the
/// lowest priority are dropped first.
const RANKS: [&str; 6] =
    ["faults, crashes and violations", "leader changes", "messages", "operations", "other events", "ticks"];
const MESSAGE: usize = 2;
const OPERATION: usize = 3;

/// A run to render.
pub struct Page<'a> {
    /// Title of the page.
    pub title: &'a str,
    /// Command that replays the run.
    pub replay: &'a str,
    /// The Git commit of the code that was run.
    pub commit: &'a str,
    /// Summary of the run, as pairs of label and value.
    pub summary: &'a [(String, String)],
    /// The trace events, sorted by time.
    pub events: &'a [Value],
    /// Descriptions of the violations. The list is empty if the run passed.
    pub violations: &'a [String],
}

/// Events that are kept or dropped together: either all events of one request, or a single event.
struct Unit {
    rank: usize,
    far: f64,
    events: Vec<(usize, String)>,
}

/// Renders the page of a run.
pub fn page(run: &Page<'_>) -> String {
    let (head, tail) = PAGE.split_once(PLACEHOLDERS[0]).unwrap_or((PAGE, ""));
    let (middle, tail) = tail.split_once(PLACEHOLDERS[1]).unwrap_or((tail, ""));
    let listed = run.violations.iter().take(LISTED_MAX.0);
    let listed: Vec<String> = listed.map(|what| what.chars().take(LISTED_MAX.1).collect()).collect();
    let mut fields = json!({
        "title": run.title, "replay": run.replay, "commit": run.commit, "summary": run.summary,
        "violations": listed, "bad": run.violations.len(),
    });
    let rest = PAGE.len() + SCRIPT.len() + escaped(&fields).len() + 2_000;
    let (units, distant) = units(run.events);
    let (events, notes) = fitting(units, distant, PAGE_MAX.saturating_sub(rest));
    fields["notes"] = json!(notes);
    let fields = escaped(&fields);
    let fields = fields.strip_suffix('}').unwrap_or(&fields);
    format!("{head}{fields},\"events\":[{}]}}{middle}{SCRIPT}{tail}", events.join(",\n"))
}

/// Serializes JSON so that it cannot close the surrounding `<script>` element. In JSON, `<` can
/// only occur inside strings, where it is safe to replace it with a Unicode escape.
fn escaped(value: &Value) -> String {
    value.to_string().replace('<', "\\u003c")
}

fn rank(event: &Value) -> usize {
    match event["kind"].as_str().unwrap_or("") {
        "fleet" | "start" | "started" | "crash" | "fault" | "violation" | "hold" | "policy" | "limit" | "release" => 0,
        "leader" => 1,
        "message" => MESSAGE,
        "call" | "decided" | "problem" => OPERATION,
        "sometimes" => 5,
        _ => 4,
    }
}

/// Groups the events that may appear on the page into units, each of which is kept or dropped as a
/// whole. Also returns the number of network messages that were dropped because they are too far in
/// time from any violation.
fn units(events: &[Value]) -> (Vec<Unit>, usize) {
    let at = |event: &Value| event["at"].as_f64().unwrap_or(0.0);
    let mut wrong: Vec<f64> = events.iter().filter(|event| event["kind"] == "violation").map(at).collect();
    wrong.sort_by(f64::total_cmp);
    let nearest = |at: f64| {
        let next = wrong.partition_point(|&other| other < at);
        let around = [next.checked_sub(1), Some(next)].into_iter().flatten();
        around.filter_map(|i| wrong.get(i)).map(|other| (at - other).abs()).reduce(f64::min)
    };
    let mut units = Vec::<Unit>::new();
    let mut distant = 0;
    let mut requests: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, event) in events.iter().enumerate() {
        let rank = rank(event);
        let near = nearest(at(event));
        if rank == MESSAGE && near.is_none_or(|near| near > NEAR) {
            distant += 1;
            continue;
        }
        // Prefer events close to a violation. If the run has no violations, prefer early events.
        let far = near.unwrap_or_else(|| at(event));
        let request = event["request"].as_str().filter(|_| rank == OPERATION);
        let unit = request.map_or(units.len(), |request| *requests.entry(request).or_insert(units.len()));
        match units.get_mut(unit) {
            Some(unit) => {
                unit.far = unit.far.min(far);
                unit.events.push((index, escaped(event)));
            }
            None => units.push(Unit { rank, far, events: vec![(index, escaped(event))] }),
        }
    }
    (units, distant)
}

/// Returns the JSON of the events that fit into `capacity` bytes, and notes that tell the reader
/// which events were omitted.
fn fitting(mut units: Vec<Unit>, mut distant: usize, capacity: usize) -> (Vec<String>, Vec<String>) {
    units.sort_by(|a, b| a.rank.cmp(&b.rank).then(a.far.total_cmp(&b.far)));
    let mut used = 0;
    let mut messages = 0;
    let mut full = false;
    let mut dropped = [0; RANKS.len()];
    let mut kept: Vec<(usize, String)> = Vec::new();
    for unit in units {
        if unit.rank == MESSAGE && messages == MESSAGES_MAX {
            distant += 1;
            continue;
        }
        let bytes: usize = unit.events.iter().map(|(_, text)| text.len() + 2).sum();
        full |= used + bytes > capacity;
        if full {
            dropped[unit.rank] += unit.events.len();
        } else {
            used += bytes;
            messages += usize::from(unit.rank == MESSAGE);
            kept.extend(unit.events);
        }
    }
    kept.sort_by_key(|(index, _)| *index);
    let mut notes = Vec::new();
    if distant > 0 {
        let most = format!("at most {MESSAGES_MAX}");
        notes.push(format!(
            "{distant} messages were omitted. The page shows only messages within {NEAR} s of a violation ({most})."
        ));
    }
    for (name, count) in RANKS.iter().zip(dropped).filter(|(_, count)| *count > 0) {
        let mb = PAGE_MAX / 1_000_000;
        notes.push(format!("{count} events ({name}) were dropped to keep the page under {mb} MB and are not shown."));
    }
    (kept.into_iter().map(|(_, text)| text).collect(), notes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(events: &[Value], violations: &[String]) -> (String, Value) {
        let title = "</title>";
        let replay = "sim --seed 7";
        let commit = "c0ffee";
        let summary = &[("Seed".into(), "7 <b>".into())];
        let page = page(&Page { title, replay, commit, summary, events, violations });
        let data = page.split_once(r#"id="run">"#).unwrap().1.split_once("</script>").unwrap().0;
        let data = serde_json::from_str(data).unwrap();
        (page, data)
    }

    #[test]
    fn a_script_tag_in_a_string_is_escaped() {
        let evil = "</script><script>alert(1)</script><!-- @@SCRIPT@@ @@RUN@@";
        let event = json!({"at": 1.0, "node": null, "kind": "violation", "check": evil, "what": evil});
        let (page, data) = shown(std::slice::from_ref(&event), &[evil.to_owned()]);
        assert_eq!((page.matches("<script>alert").count(), page.matches("</script").count()), (0, 2));
        assert_eq!((&data["events"], &data["violations"]), (&json!([event]), &json!([evil])));
        assert_eq!((&data["title"], &data["summary"]), (&json!("</title>"), &json!([["Seed", "7 <b>"]])));
    }

    #[test]
    fn messages_far_from_violations_are_dropped() {
        let message = |at: f64| json!({"at": at, "node": 2, "kind": "message", "from": 1, "to": 2, "message": "lost"});
        let mut events: Vec<Value> = (0..100).map(|i| message(f64::from(i) / 10.0)).collect();
        let kept = |events: &[Value]| shown(events, &[]).1["events"].as_array().unwrap().len();
        assert_eq!(kept(&events), 0);
        events.push(json!({"at": 5.02, "node": null, "kind": "violation", "check": "c", "what": "w"}));
        assert_eq!(kept(&events), 1 + 10);
        assert!(shown(&events, &[]).1["notes"][0].as_str().unwrap().starts_with("90 messages"));
        events.extend((0..3_000).map(|_| message(5.1)));
        assert_eq!(kept(&events), 1 + MESSAGES_MAX);
    }

    #[test]
    fn a_run_without_events_renders_a_page() {
        let (page, data) = shown(&[], &[]);
        assert!(page.starts_with("<!doctype html>") && page.trim_end().ends_with("</html>") && page.contains(SCRIPT));
        assert_eq!((&data["events"], &data["notes"]), (&json!([]), &json!([])));
    }

    #[test]
    fn a_long_run_drops_ticks_first_and_never_splits_an_operation() {
        let mut events = vec![json!({"at": 0.0, "node": null, "kind": "fleet", "regions": {}, "length": 60.0})];
        for i in 0..30_000 {
            let at = f64::from(i) / 500.0;
            let request = format!("{i}-{}", "x".repeat(70));
            events.push(json!({"at": at, "node": 1, "kind": "call", "request": request, "client": 0, "attempt": 1}));
            events.push(json!({"at": at, "node": 1, "kind": "sometimes", "what": "snapshot installed"}));
            events.push(json!({"at": at, "node": 1, "kind": "decided", "request": request, "verdict": "allow"}));
        }
        let (page, data) = shown(&events, &[]);
        assert!((PAGE_MAX / 10 * 9..=PAGE_MAX).contains(&page.len()));
        let count = |kind: &str| data["events"].as_array().unwrap().iter().filter(|e| e["kind"] == kind).count();
        assert_eq!((count("fleet"), count("sometimes"), count("call")), (1, 0, count("decided")));
        assert!(data["notes"].to_string().contains("30000 events (ticks) were dropped"));
    }
}
