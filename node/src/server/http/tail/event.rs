//! The events of a live tail, encoded as server-sent events (WHATWG HTML, section 9.2) or as JSON
//! WebSocket frames.
//!
//! An event's id is the cursor that resumes the tail after that event. An event without data only
//! advances the client's cursor.

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

use nethical_protocol::api::{EntryView, LostRecords, RemoteHome};

use crate::server::http::problem::ProblemDocument;

/// An event in a live tail.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A new audit entry.
    Entry {
        /// The cursor that resumes the tail after this entry.
        id: String,
        /// The entry as `GET /v1/audit/entries` returns it.
        entry: Box<EntryView>,
    },
    /// The set of unresponsive partitions has changed. A partition's entries are delivered once it
    /// responds again.
    Incomplete {
        /// The cursor that resumes the tail after all entries sent so far. A client that resumes
        /// from it still receives the entries of the unresponsive partitions.
        id: String,
        /// The unresponsive partitions. The list is empty if all partitions have recovered.
        groups: Vec<u32>,
        /// The homes that data residency forbids this node to read. Their partitions are reported
        /// as missing, and this node never delivers their entries.
        remote_homes: Vec<RemoteHome>,
    },
    /// A restore has discarded records that the client's cursor had passed. The event has no id, so a
    /// client that is disconnected before the next event receives it again.
    Discarded(Vec<LostRecords>),
    /// Sent at the start of the tail and after a period without events.
    Heartbeat {
        /// The cursor that resumes the tail after all entries sent or filtered out so far.
        id: String,
    },
    /// The error that ended the tail.
    Problem(Box<ProblemDocument>),
}

impl Event {
    /// Encodes the event as a server-sent event. No escaping is needed, because neither the JSON
    /// data nor the base64url cursor contains line breaks.
    pub fn to_sse(&self) -> Bytes {
        let (name, id, data) = self.parts();
        let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
        let text = match data {
            Some(data) => format!("{id}event: {name}\ndata: {data}\n\n"),
            None => format!(": {name}\n{id}\n"),
        };
        Bytes::from(text)
    }

    /// Encodes the event as the JSON text of a WebSocket frame.
    pub fn to_json(&self) -> String {
        let (event, id, data) = self.parts();
        serde_json::to_string(&Frame { event, id, data }).expect(EXPECT_SERIALIZABLE)
    }

    fn parts(&self) -> (&'static str, Option<&str>, Option<Box<RawValue>>) {
        match self {
            Self::Entry { id, entry } => ("entry", Some(id), Some(raw(entry))),
            Self::Incomplete { id, groups, remote_homes } => {
                let mut data = json!({ "partitions": groups });
                if !remote_homes.is_empty() {
                    data["remote_homes"] = json!(remote_homes);
                }
                ("incomplete", Some(id), Some(raw(&data)))
            }
            Self::Discarded(records) => ("discarded", None, Some(raw(&json!({ "records": records })))),
            Self::Heartbeat { id } => ("alive", Some(id), None),
            Self::Problem(document) => ("problem", None, Some(raw(document))),
        }
    }
}

const EXPECT_SERIALIZABLE: &str = "texts, numbers and JSON values serialise";

#[derive(Serialize)]
struct Frame<'a> {
    event: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
}

fn raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect(EXPECT_SERIALIZABLE)
}

#[cfg(test)]
mod tests {
    use nethical_protocol::error::{Code, Problem};

    use super::*;
    use crate::server::scripted::entry;

    fn sse(event: &Event) -> String {
        String::from_utf8(event.to_sse().to_vec()).expect("UTF-8")
    }

    #[test]
    fn events_are_encoded_as_server_sent_events_and_json_frames() {
        let alive = Event::Heartbeat { id: "c1".into() };
        assert_eq!(sse(&alive), ": alive\nid: c1\n\n");
        assert_eq!(alive.to_json(), r#"{"event":"alive","id":"c1"}"#);
        let incomplete = Event::Incomplete { id: "c2".into(), groups: vec![3, 7], remote_homes: vec![] };
        assert_eq!(sse(&incomplete), "id: c2\nevent: incomplete\ndata: {\"partitions\":[3,7]}\n\n");
        let problem = Event::Problem(Box::new(ProblemDocument::new(&Problem::new(Code::UnknownTenant, "t"), "r")));
        assert!(sse(&problem).starts_with("event: problem\ndata: {") && !sse(&problem).contains("id: "));
    }

    #[test]
    fn line_breaks_in_an_entry_cannot_forge_events() {
        let mut nasty = entry(7);
        let spread = "{\"name\":\n\"a\\n\\nid: forged\\r\\nevent: x\u{2028}\",\r\n\"agent\":\"\\u0000\"}";
        nasty.body = Some(serde_json::from_str(spread).expect("JSON"));
        let event = Event::Entry { id: "c".into(), entry: Box::new(nasty.clone()) };
        let text = sse(&event);
        let lines: Vec<&str> = text.split(['\n', '\r']).collect();
        assert_eq!(lines.len(), 5, "{text}");
        let data = lines[2].strip_prefix("data: ").expect("data");
        assert_eq!(serde_json::from_str::<EntryView>(data).expect("an entry"), nasty);
        let frame: serde_json::Value = serde_json::from_str(&event.to_json()).expect("JSON");
        assert_eq!((&frame["event"], &frame["id"]), (&json!("entry"), &json!("c")));
        assert_eq!(frame["data"]["body"], *nasty.body.expect("a body"));
    }
}
