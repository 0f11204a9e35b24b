//! End-to-end test of the audit record that is written when someone views the personal data in a
//! decision. The record is written only once and names the viewer. It is erased when the decision's
//! agent is erased, and the audit trail must still verify afterwards.

use serde_json::{Value, json};

use nethical_tests::shared;

#[test]
fn a_reveal_is_recorded_once_and_is_erased_with_its_agent() {
    let cluster = &shared::cluster();
    let action = json!({ "tenant": "revealed", "agent_id": "clerk", "kind": "tool_call", "name": "find" });
    let (_, decision) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    let id = decision["decision_id"].as_str().expect("an id");
    for node in 1..=3 {
        let (status, entry) = cluster.post(node, &format!("/v1/audit/entries/{id}/reveal"), b"").expect("an answer");
        assert_eq!((status, &entry["body"]["name"]), (200, &json!("find")), "{entry}");
    }
    let notices = |is_awaited: fn(&Value) -> bool| {
        let path = "/v1/audit/entries?tenant=revealed&kind=notice";
        cluster.wait_for_response(2, path, |page| is_awaited(&page["entries"][0]))["entries"].take()
    };
    let shown = notices(|notice| notice["body"].is_object());
    assert_eq!(shown.as_array().map(Vec::len), Some(1), "{shown}");
    assert_eq!(shown[0]["details"]["text"], "personal data was revealed to developer");
    assert_eq!(shown[0]["details"]["decision"], id);

    let (code, erasure) =
        cluster.cli(3, &["audit", "erase", "--tenant", "revealed", "--agent", "clerk"]).expect("it runs");
    assert_eq!(code, 0, "{erasure}");
    let erased = notices(|notice| notice["body_state"] == "erased");
    assert_eq!(erased[0]["details"]["text"], "personal data was revealed");
    assert_eq!(cluster.cli(1, &["audit", "verify"]).expect("it runs").0, 0);
}
