//! Parses a TOML configuration file into settings with their line numbers. This module checks
//! syntax, setting names and TOML types. Values are validated elsewhere.

use toml::de::{DeTable, DeValue};

use super::keys::{self, Key, Kind};
use super::{ConfigProblem, Origin, Severity};

/// The value of a setting in one configuration layer, such as the TOML file or the environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The setting's definition in [`keys::KEYS`].
    pub key: &'static Key,
    /// The value as a string.
    pub value: String,
    /// Source of the value.
    pub origin: Origin,
}

impl Setting {
    /// Returns an error message if the value is invalid.
    pub fn fault(&self) -> Option<String> {
        keys::fault(self.key.kind, &self.value).map(|fault| format!("{}: {fault}", self.key.path))
    }
}

/// The contents of one configuration layer, or of several layers concatenated in order.
#[derive(Debug, Default)]
pub struct Content {
    /// Settings in the order in which they were read.
    pub settings: Vec<Setting>,
    /// Syntax errors and warnings.
    pub problems: Vec<ConfigProblem>,
}

/// Parses the text of a TOML file. `path` is used only in messages.
pub fn read(path: &str, text: &str) -> Content {
    let mut reader = Reader { path, text, content: Content::default() };
    let (table, errors) = DeTable::parse_recoverable(text);
    for error in errors {
        let at = error.span().map_or(0, |span| span.start);
        reader.add_problem(at, format!("not valid TOML: {}", error.message()));
    }
    reader.table("", table.get_ref());
    reader.content
}

struct Reader<'t> {
    path: &'t str,
    text: &'t str,
    content: Content,
}

impl Reader<'_> {
    fn origin(&self, at: usize) -> Origin {
        let line = 1 + self.text.as_bytes()[..at.min(self.text.len())].iter().filter(|byte| **byte == b'\n').count();
        Origin { source: self.path.to_owned(), line: Some(line) }
    }

    fn add_problem(&mut self, at: usize, message: impl Into<String>) {
        let origin = self.origin(at);
        self.content.problems.push(ConfigProblem::at(Severity::Error, &origin, message));
    }

    fn table(&mut self, prefix: &str, table: &DeTable<'_>) {
        for (name, value) in table {
            let path =
                if prefix.is_empty() { name.get_ref().to_string() } else { format!("{prefix}.{}", name.get_ref()) };
            let at = name.span().start;
            match value.get_ref() {
                DeValue::Table(inner) if prefix.is_empty() => self.table(&path, inner),
                found => match keys::key(&path) {
                    Some(key) => self.setting(key, at, found),
                    None => self.add_problem(at, unknown(&path)),
                },
            }
        }
    }

    fn setting(&mut self, key: &'static Key, at: usize, found: &DeValue<'_>) {
        let wanted = match key.kind {
            Kind::Integer(..) => "integer",
            Kind::Flag => "boolean",
            _ => "string",
        };
        if found.type_str() != wanted {
            return self.add_problem(at, format!("{} must be a TOML {wanted}, not {}", key.path, found.type_str()));
        }
        let Some(value) = scalar(found) else {
            return self.add_problem(at, format!("{} must be written in decimal", key.path));
        };
        let origin = self.origin(at);
        self.content.settings.push(Setting { key, value, origin });
    }
}

fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Some(number.as_str().replace('_', "")),
        DeValue::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    }
}

fn unknown(path: &str) -> String {
    match keys::nearest(path) {
        Some(near) => format!("there is no setting {path}; did you mean {near}?"),
        None => format!("there is no setting {path}; see config/reference.toml for all settings"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_line_numbers_and_every_error_is_reported() {
        let text = "[node]\nid = 7\nregoin = \"us-east-1\"\n\n[raft]\nheartbeat_ms = \"fast\"\n";
        let content = read("n.toml", text);
        assert_eq!(content.settings.len(), 1);
        assert_eq!(content.settings[0].origin, Origin { source: "n.toml".into(), line: Some(2) });
        let messages: Vec<String> = content.problems.iter().map(ToString::to_string).collect();
        assert_eq!(messages.len(), 2, "{messages:?}");
        assert!(
            messages.iter().any(|line| line == "n.toml:3: there is no setting node.regoin; did you mean node.region?")
        );
        assert!(messages.iter().any(|line| line.starts_with("n.toml:6: raft.heartbeat_ms must be a TOML integer")));
    }

    #[test]
    fn a_toml_syntax_error_is_reported_with_its_line() {
        let content = read("n.toml", "[node]\nid = = 3\n");
        assert!(content.problems.iter().any(|problem| problem.origin.line == Some(2)), "{:?}", content.problems);
    }
}
