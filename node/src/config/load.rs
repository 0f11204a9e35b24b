//! Merges the layers of configuration: default < TOML file < env file < environment < flags. Later
//! layers win, key by key.
//!
//! The result holds the effective settings with their origins, and all problems, including those of
//! [`super::check`].
#![allow(clippy::disallowed_methods, reason = "configuration files are read before there is an `Env` to read them by")]

use std::path::{Path, PathBuf};

use super::file::{self, Content, RawPeer, Setting};
use super::keys::{self, KEYS, Kind};
use super::{ConfigProblem, NodeConfig, Origin, Severity, check};

/// The sources of the layers. The caller provides `environment`, so that tests can use their own.
#[derive(Debug, Clone, Default)]
pub struct Layers {
    /// The TOML file.
    pub config: Option<PathBuf>,
    /// The env file.
    pub env_file: Option<PathBuf>,
    /// The process environment.
    pub environment: Vec<(String, String)>,
    /// (path of the setting, value, flag as typed).
    pub flags: Vec<(String, String, String)>,
}

/// The merged layers.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// One setting for each key that has a value, in the order of the table.
    pub effective: Vec<Setting>,
    /// Members as the file lists them.
    pub peers: Vec<RawPeer>,
    /// All problems, the worst last within a layer.
    pub problems: Vec<ConfigProblem>,
    /// The checked configuration; `None` if there is an error or refusal.
    pub config: Option<NodeConfig>,
}

impl Loaded {
    /// Returns the highest severity; `None` if there is no problem.
    pub fn worst(&self) -> Option<Severity> {
        self.problems.iter().map(|problem| problem.severity).max()
    }
}

impl Layers {
    /// Reads, merges and checks all layers. Continues after a problem.
    pub fn load(&self) -> Loaded {
        let Content { settings, peers, mut problems } = self.read();
        for setting in &settings {
            let severity = match setting.key.kind {
                Kind::Regions => Severity::Refusal,
                _ => Severity::Error,
            };
            problems.extend(setting.fault().map(|fault| ConfigProblem::at(severity, &setting.origin, fault)));
        }
        let effective = merge(settings);
        let config = check::build(&effective, &peers, &mut problems);
        let blocked = problems.iter().any(|problem| problem.severity > Severity::Warning);
        Loaded { effective, peers, problems, config: config.filter(|_| !blocked) }
    }

    /// Checks a single env file. Settings that it omits are no problem.
    pub fn check_env_file(path: &Path) -> Vec<ConfigProblem> {
        let layers = Layers { env_file: Some(path.to_owned()), ..Layers::default() };
        let Content { settings, mut problems, .. } = layers.read();
        let effective = merge(settings);
        for setting in &effective {
            problems.extend(setting.fault().map(|fault| ConfigProblem::at(Severity::Refusal, &setting.origin, fault)));
        }
        check::region_fits_residency(&effective, &mut problems);
        problems
    }

    fn read(&self) -> Content {
        let mut content = Content::default();
        if let Some((path, text)) = self.config.as_deref().and_then(|path| text_of(path, &mut content.problems)) {
            content = file::read(&path, &text);
            anchor_paths(&mut content.settings, Path::new(&path));
        }
        if let Some((path, text)) = self.env_file.as_deref().and_then(|path| text_of(path, &mut content.problems)) {
            content.add_env_file(&path, &text);
        }
        content.add_environment(&self.environment);
        for (path, value, flag) in &self.flags {
            let origin = Origin::named(flag);
            match keys::key(path) {
                Some(key) => content.settings.push(Setting { key, value: value.clone(), origin }),
                None => {
                    let near = keys::nearest(path).map(|near| format!("; did you mean {near}?")).unwrap_or_default();
                    let message = format!("there is no setting {path}{near}");
                    content.problems.push(ConfigProblem::at(Severity::Error, &origin, message));
                }
            }
        }
        content
    }
}

/// Prefix of the problem of an unreadable file.
pub const UNREAD: &str = "cannot be read";

fn text_of(path: &Path, problems: &mut Vec<ConfigProblem>) -> Option<(String, String)> {
    let name = path.display().to_string();
    match std::fs::read_to_string(path) {
        Ok(text) => Some((name, text)),
        Err(error) => {
            problems.push(ConfigProblem::at(Severity::Error, &Origin::named(name), format!("{UNREAD}: {error}")));
            None
        }
    }
}

/// Makes relative paths in a file relative to that file, so that the directory can move and a
/// service can start anywhere.
fn anchor_paths(settings: &mut [Setting], file: &Path) {
    let base = file.parent().unwrap_or(Path::new(""));
    for setting in settings.iter_mut().filter(|setting| setting.key.kind == Kind::Path && !setting.value.is_empty()) {
        setting.value = base.join(&setting.value).display().to_string();
    }
}

/// Merges settings: the last layer that names a key wins, and other keys keep their default.
fn merge(settings: Vec<Setting>) -> Vec<Setting> {
    KEYS.iter()
        .filter_map(|key| {
            let given = settings.iter().rev().find(|setting| setting.key == key).cloned();
            let default = || Some(Setting { key, value: key.default?.to_owned(), origin: Origin::built_in() });
            given.or_else(default)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
        let path = dir.join(name);
        std::fs::write(&path, text).expect("temporary directory");
        path
    }

    const GOOD: &str = r#"
[cluster]
name = "test"
[home]
residency = "EU_GDPR"
[node]
id = 1
region = "eu-west-1"
data_dir = "data"
[tls]
ca = "ca.pem"
cert = "/abs/cert.pem"
key = "key.pem"
[keys]
keyring = "keyring"
kek = "kek"
[[peers]]
id = 2
region = "virginia"
zone = "a"
peer = "b:9100"
http = "b:8000"
quic = "b:9000"
[[peers]]
id = 1
region = "eu-west-1"
peer = "a:9100"
http = "a:8000"
quic = "a:9000"
[[peers]]
id = 3
region = "eu-west-1"
peer = "c:9100"
http = "c:8000"
quic = "c:9000"
"#;

    #[test]
    fn layers_win_in_their_order_and_origins_are_kept() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let layers = Layers {
            config: Some(write(dir.path(), "n.toml", &format!("[log]\nlevel = \"warn\"\n{GOOD}"))),
            env_file: Some(write(dir.path(), "n.env", "NETHICAL_LOG_LEVEL=error\nNETHICAL_RAFT_HEARTBEAT_MS=150\n")),
            environment: vec![("NETHICAL_LOG_LEVEL".into(), "debug".into())],
            flags: vec![("raft.heartbeat_ms".into(), "100".into(), "--set".into())],
        };
        let loaded = layers.load();
        assert_eq!(loaded.worst(), None, "{:?}", loaded.problems);
        let config = loaded.config.expect("no problems");
        assert_eq!((config.log_level.as_str(), config.heartbeat_ms), ("debug", 100));
        assert_eq!(config.data_dir, dir.path().join("data"));
        assert_eq!(config.cert_path, PathBuf::from("/abs/cert.pem"));
        assert_eq!(config.peers.iter().map(|peer| peer.id.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!((config.peers[1].ring_node().place(), config.partitions), ("virginia/a".to_owned(), None));
        let level = loaded.effective.iter().find(|setting| setting.key.path == "log.level").expect("set");
        assert_eq!(level.origin, Origin::named("$NETHICAL_LOG_LEVEL"));
    }

    #[test]
    fn all_problems_come_at_once_and_a_node_outside_its_own_residency_is_a_refusal() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let bad = GOOD
            .replace("eu-west-1", "eu-west-2")
            .replace("data_dir", "zone = \"b\"\ndata_dir")
            .replace("id = 3", "id = 2")
            .replace("keyring = \"keyring\"", "keyrin = \"keyring\"");
        let layers = Layers {
            config: Some(write(dir.path(), "n.toml", &bad)),
            flags: vec![("raft.election_min_ms".into(), "5000".into(), "--set".into())],
            ..Layers::default()
        };
        let loaded = layers.load();
        assert!(loaded.config.is_none());
        let messages: Vec<String> = loaded.problems.iter().map(ToString::to_string).collect();
        let typos = ["did you mean keys.keyring", "keys.keyring is missing", "node id 2 twice", "election"];
        for wanted in typos.into_iter().chain(["outside the residency EU_GDPR", "say eu-west-2/b, its [[peers]]"]) {
            assert!(messages.iter().any(|line| line.contains(wanted)), "{wanted:?} not in {messages:#?}");
        }
        assert_eq!(loaded.worst(), Some(Severity::Refusal));
    }

    #[test]
    fn a_misspelt_residency_is_a_refusal_in_an_env_file_too() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for residency in ["EU_GDRP", "EU GDPR", ""] {
            let text = &format!("NETHICAL_REGION_ID=eu-west-1\nNETHICAL_DATA_RESIDENCY_POLICY={residency}\n");
            let problems = Layers::check_env_file(&write(dir.path(), "r.env", text));
            assert!(problems.iter().any(|problem| problem.severity == Severity::Refusal), "{text}: {problems:?}");
        }
        let fine = "NETHICAL_REGION_ID=eu-west-1\nNETHICAL_DATA_RESIDENCY_POLICY=EU_GDPR\nNETHICAL_STORAGE_DIR=/d\n";
        assert!(Layers::check_env_file(&write(dir.path(), "r.env", fine)).is_empty());
        let abroad = "NETHICAL_REGION_ID=us-east-1\nNETHICAL_DATA_RESIDENCY_POLICY=EU_GDPR\n";
        let problems = Layers::check_env_file(&write(dir.path(), "r.env", abroad));
        assert_eq!(problems.iter().map(|problem| problem.severity).max(), Some(Severity::Refusal));
    }
}
