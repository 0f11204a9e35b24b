//! Writes `docs/reference/http.md` and `openapi.json` from the declarations of routes.

use std::collections::BTreeSet;

use serde_json::Value;

use nethical_protocol::api::Route;
use nethical_protocol::control::caller::{Role, Verb};

use super::{compare, sentence, table};
use crate::server::http::{openapi, routes};

const HEAD: &str = "# HTTP reference

This page is made from the code: `NETHICAL_WRITE=1 cargo test -p nethical-node reference` writes it. Each
node serves the same as OpenAPI 3.1 at `/openapi.json`; [openapi.json](openapi.json) is a copy.

- A route's **access** is the verb that a caller's role must have; [Callers](#callers) lists them.
  Send the key as `Authorization: Bearer nth_…`. A development cluster needs none on its own machine.
- A failed call is answered with a [problem](#problem) as in RFC 9457. [Errors](../errors.md) says what
  each code means and what to do.
- Unknown fields and unknown query parameters are refused by name.
";

/// Titles of the partitions of routes, by their tag in the document.
const TITLES: [(&str, &str); 6] = [
    ("decisions", "Decisions"),
    ("adapters", "Routes for clients of other systems"),
    ("administration", "Administration"),
    ("audit", "Audit trail and published logs"),
    ("health", "Health and metrics"),
    ("legacy", "Compatibility with V1B3hR/nethical"),
];

fn document() -> Value {
    serde_json::from_str(&openapi::document(&routes::all())).expect("the document is JSON")
}

#[test]
fn the_committed_openapi_document_is_the_one_that_nodes_serve() {
    compare("openapi.json", &format!("{:#}\n", document()));
}

#[test]
fn the_page_of_routes_says_what_the_listener_does() {
    let (document, routes) = (document(), routes::all());
    let of = |tag: &'static str| -> Vec<Described<'_>> {
        routes.iter().filter(|route| route.tag == tag).map(|route| Described::of(route, &document)).collect()
    };
    assert_eq!(TITLES.iter().map(|(tag, _)| of(tag).len()).sum::<usize>(), routes.len(), "a tag has no title");

    let list: Vec<Vec<String>> = TITLES.iter().flat_map(|(tag, _)| of(tag)).map(|one| one.in_list()).collect();
    let mut page = format!("{HEAD}\n{}", table(&["Route", "Access", "What it does"], &list));
    page += &callers();
    for (tag, title) in TITLES {
        page += &format!("## {title}\n\n");
        page.extend(of(tag).iter().map(Described::section));
    }
    page += "## Objects\n\nA field with `*` is required. In requests for decisions, null stands for an absent \
             one.\n\n";
    let schemas = sorted(&document["components"]["schemas"], &Value::Null);
    page.extend(schemas.into_iter().map(|(name, schema)| object(name, schema)));
    compare("http.md", &format!("{}\n", page.trim_end()));
}

/// Returns the table of roles and verbs.
fn callers() -> String {
    let head: Vec<&str> = std::iter::once("Role").chain(Verb::ALL.into_iter().map(Verb::as_str)).collect();
    let row = |role: Role| {
        let may = Verb::ALL.into_iter().map(|verb| if role.may(verb) { "yes" } else { "" }.to_owned());
        std::iter::once(format!("`{}`", role.as_str())).chain(may).collect::<Vec<String>>()
    };
    let rows: Vec<Vec<String>> = Role::ALL.into_iter().map(row).collect();
    format!("## Callers\n\n{}", table(&head, &rows))
}

/// A route with its description in the document.
struct Described<'a> {
    route: &'a Route,
    says: &'a Value,
}

impl<'a> Described<'a> {
    fn of(route: &'a Route, document: &'a Value) -> Self {
        Self { route, says: &document["paths"][openapi::path(route)][route.method.to_ascii_lowercase()] }
    }

    fn title(&self) -> String {
        format!("{} {}", self.route.method, self.route.path)
    }

    /// Returns the route's line in the list of all routes. Its link has the anchor that renderers
    /// of Markdown make of the section's title.
    fn in_list(&self) -> Vec<String> {
        let title = self.title();
        let spaced = title.to_lowercase().replace(' ', "-");
        let anchor: String = spaced.chars().filter(|c| c.is_ascii_alphanumeric() || "-_".contains(*c)).collect();
        vec![format!("[`{title}`](#{anchor})"), self.access().to_owned(), text(self.says, "summary")]
    }

    fn access(&self) -> &'static str {
        self.route.verb.map_or("open", Verb::as_str)
    }

    fn section(&self) -> String {
        let mut parts = vec![format!("### {}", self.title())];
        let about = format!("{} {}", text(self.says, "summary"), text(self.says, "description"));
        parts.push(format!("{} Access: {}.", about.trim(), self.access()));
        parts.push(table(&["Parameter", "In", "Type", "Meaning"], &self.parameters()));
        for (media, content) in entries(&self.says["requestBody"]["content"]) {
            parts.push(format!("Body, `{media}`: {}.", kind(&content["schema"])));
            parts.push(table(&["Field", "Type", "Meaning"], &fields(&content["schema"])));
        }
        let answers: Vec<Vec<String>> =
            entries(&self.says["responses"]).filter(|(status, _)| *status != "default").map(answer).collect();
        parts.push(table(&["Status", "Answer", "Meaning"], &answers));
        let parts: Vec<&str> = parts.iter().map(|part| part.trim_end()).filter(|part| !part.is_empty()).collect();
        format!("{}\n\n", parts.join("\n\n"))
    }

    fn parameters(&self) -> Vec<Vec<String>> {
        let row = |one: &Value| {
            let word = |key: &str| one[key].as_str().unwrap_or_default().to_owned();
            vec![format!("`{}`", word("name")), word("in"), kind(&one["schema"]), text(one, "description")]
        };
        self.says["parameters"].as_array().into_iter().flatten().map(row).collect()
    }
}

fn answer((status, says): (&str, &Value)) -> Vec<String> {
    let kinds: Vec<String> = entries(&says["content"])
        .map(|(media, content)| match media {
            "application/json" | "application/problem+json" => kind(&content["schema"]),
            _ => format!("`{media}`"),
        })
        .collect();
    vec![status.to_owned(), kinds.join(" or "), text(says, "description")]
}

fn object(name: &str, schema: &Value) -> String {
    let about = text(schema, "description");
    let rows = fields(schema);
    // The fields of a flattened or alternative component are listed in its own section.
    let kind = kind(schema);
    let kind = if kind == "object" && !rows.is_empty() { String::new() } else { format!("Type: {kind}.\n\n") };
    let about = if about.is_empty() { about } else { format!("{about}\n\n") };
    format!("### {name}\n\n{about}{kind}{}", table(&["Field", "Type", "Meaning"], &rows))
}

/// Returns the fields of an object and of the objects inside it, with their paths.
fn fields(schema: &Value) -> Vec<Vec<String>> {
    let (mut rows, mut seen) = (Vec::new(), BTreeSet::new());
    collect("", schema, &mut rows);
    // Forms of one object share fields.
    rows.retain(|row| seen.insert(row.clone()));
    rows
}

fn collect(place: &str, schema: &Value, rows: &mut Vec<Vec<String>>) {
    for (name, field) in sorted(&schema["properties"], &schema["required"]) {
        let is_required = is_required(&schema["required"], name);
        let (star, kind) = if is_required { ("*", kind(field)) } else { ("", without_null(&kind(field))) };
        let path = format!("{place}{name}");
        // An `Option` of a component has its description beside the reference.
        let described = if field["description"].is_null() { &field["oneOf"][0] } else { field };
        rows.push(vec![format!("`{path}`{star}"), kind, text(described, "description")]);
        collect(&format!("{path}."), field, rows);
        collect(&format!("{path}[]."), &field["items"], rows);
    }
    for form in ["oneOf", "allOf"].into_iter().filter_map(|key| schema[key].as_array()).flatten() {
        collect(place, form, rows);
    }
}

/// Leaves null out. A field that may be absent does not need it.
fn without_null(kind: &str) -> String {
    kind.replace(" or null", "")
}

/// Returns what a value may be, in words.
fn kind(schema: &Value) -> String {
    let joined = |key: &str, with: &str| {
        let forms = schema[key].as_array()?;
        let mut kinds: Vec<String> = forms.iter().map(kind).collect();
        kinds.dedup();
        Some(kinds.join(with))
    };
    if let Some(name) = schema["$ref"].as_str().and_then(|reference| reference.rsplit('/').next()) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    let literal = |value: &Value| format!("`{}`", value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let base = if let Some(values) = schema["enum"].as_array() {
        values.iter().map(literal).collect::<Vec<_>>().join(", ")
    } else if schema["items"].is_object() {
        format!("list of {}", kind(&schema["items"]))
    } else if schema["additionalProperties"].is_object() && schema["properties"].is_null() {
        format!("map to {}", kind(&schema["additionalProperties"]))
    } else if let (None, Some(forms)) = (schema["properties"].as_object(), joined("oneOf", " or ")) {
        forms
    } else if let (None, Some(forms)) = (schema["properties"].as_object(), joined("allOf", " with ")) {
        forms
    } else {
        match &schema["type"] {
            Value::String(one) => one.clone(),
            Value::Array(many) => many.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" or "),
            _ if schema["properties"].is_object() => "object".to_owned(),
            _ => "any".to_owned(),
        }
    };
    // The largest number of a machine tells readers nothing.
    let limit = |key: &str| schema[key].as_u64().filter(|bound| *bound < 1 << 53);
    let bound = |key: &str, word: &str| limit(key).filter(|bound| *bound > 0).map(|bound| format!(", {word} {bound}"));
    let bounds =
        [bound("minimum", "from"), bound("maximum", "to"), bound("maxLength", "at most"), bound("maxItems", "at most")];
    let default = (!schema["default"].is_null() && schema["default"] != "")
        .then(|| format!("; {} if omitted", literal(&schema["default"])));
    format!("{base}{}{}", bounds.into_iter().flatten().collect::<String>(), default.unwrap_or_default())
}

fn text(says: &Value, key: &str) -> String {
    sentence(says[key].as_str().unwrap_or_default())
}

fn is_required(required: &Value, name: &str) -> bool {
    required.as_array().is_some_and(|names| names.iter().any(|one| one == name))
}

fn entries(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), value))
}

/// Returns the fields of an object by name, the required ones first.
fn sorted<'a>(object: &'a Value, required: &Value) -> Vec<(&'a str, &'a Value)> {
    let mut fields: Vec<_> = entries(object).collect();
    fields.sort_by_key(|(name, _)| (!is_required(required, name), *name));
    fields
}
