//! Stores a witness's key and the last checkpoint that it signed of each log.
//!
//! Every write is durable when the call returns: a witness that forgot a signed checkpoint could
//! sign another history.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest, Sha256};

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::note::cosign::Cosigner;
use nethical_audit::witness::CosignedTree;

use crate::files::{read_text_if_exists, replace_durably};
use crate::output::{Exit, stop};

/// File with the key's name and seed, one a line.
const KEY_FILE: &str = "key";
/// Default name of a witness.
const NAME_DEFAULT: &str = "nethical-witness";

/// A directory that this process has locked.
pub struct WitnessDirectory {
    dir: PathBuf,
    _lock: File,
}

impl WitnessDirectory {
    /// Opens a directory, or creates it.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
        let path = dir.join("lock");
        let lock = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        let lock = lock.with_context(|| format!("opening {}", path.display()))?;
        let used = || stop(Exit::Refused, format!("another process uses {}", dir.display()));
        lock.try_lock().map_err(|_| used())?;
        Ok(Self { dir: dir.to_owned(), _lock: lock })
    }

    /// Returns the key, which the first start creates. A name can only be given then.
    pub fn cosigner(&self, name: Option<&str>) -> anyhow::Result<Cosigner> {
        let text = match read_text_if_exists(&self.dir.join(KEY_FILE))? {
            Some(text) => text,
            None => self.make_key(name.unwrap_or(NAME_DEFAULT))?,
        };
        let (known, seed) = text.trim_end().split_once('\n').context("the key's file is not a name and a seed")?;
        let seed: [u8; 32] = hex::decode(seed).ok().and_then(|seed| seed.try_into().ok()).context("the key's seed")?;
        if let Some(other) = name.filter(|name| *name != known) {
            let message = format!("{} has the key of {known:?}, not of {other:?}", self.dir.display());
            return Err(stop(Exit::Usage, message));
        }
        Ok(Cosigner::from_seed(known, &seed)?)
    }

    fn make_key(&self, name: &str) -> anyhow::Result<String> {
        let mut seed = [0; 32];
        SystemRandom::new().fill(&mut seed).map_err(|_| anyhow::anyhow!("the system gives no random numbers"))?;
        Cosigner::from_seed(name, &seed)?;
        let text = format!("{name}\n{}\n", hex::encode(seed));
        self.replace(KEY_FILE, text.as_bytes()).context("writing the key")?;
        Ok(text)
    }

    /// Returns the last signed checkpoint of a log; empty if there is none. Unreadable text is an
    /// error, because starting over could sign another history.
    pub fn seen(&self, origin: &str) -> anyhow::Result<CosignedTree> {
        let path = self.dir.join(name_of(origin));
        let Some(note) = read_text_if_exists(&path)? else { return Ok(CosignedTree::nothing()) };
        let checkpoint = Checkpoint::parse_unverified(&note).with_context(|| format!("reading {}", path.display()))?;
        anyhow::ensure!(checkpoint.origin == origin, "{} is of {:?}", path.display(), checkpoint.origin);
        Ok(CosignedTree { size: checkpoint.size, root: checkpoint.root })
    }

    /// Stores a checkpoint durably before it is signed.
    ///
    /// # Errors
    /// If the checkpoint may not be durable. The witness must then sign nothing more.
    pub fn save(&self, origin: &str, note: &str) -> io::Result<()> {
        self.replace(&name_of(origin), note.as_bytes())
    }

    /// Stores a checkpoint that contradicts the last signed one, as evidence. Only the newest one
    /// is kept.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn keep_evidence(&self, origin: &str, note: &str) -> io::Result<()> {
        self.replace(&format!("{}.conflict", name_of(origin)), note.as_bytes())
    }

    /// Replaces a file atomically.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        replace_durably(&self.dir.join(name), bytes, 0o600)
    }
}

/// Returns a file name for an origin, safe from path traversal.
fn name_of(origin: &str) -> String {
    format!("log-{}", hex::encode(&Sha256::digest(origin)[..16]))
}
