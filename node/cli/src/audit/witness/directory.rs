//! The data directory of a witness, which stores its key and the last checkpoint it signed for each
//! log.
//!
//! Every write is durable when the call returns. A witness that lost a signed checkpoint could
//! later sign a conflicting history.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nethical_protocol::sha256::Sha256;
use ring::rand::{SecureRandom, SystemRandom};

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::note::cosign::Cosigner;
use nethical_audit::witness::CosignedTree;

use crate::files::{FileLock, read_text_if_exists, replace_durably};
use crate::output::{Exit, exit_error};

/// Name of the key file. Its first line is the key's name, and its second line is the private key
/// in hex.
const KEY_FILE: &str = "key";
/// Default name of a witness.
const NAME_DEFAULT: &str = "nethical-witness";

/// A witness's data directory, locked exclusively by this process.
pub struct WitnessDirectory {
    dir: PathBuf,
    _lock: FileLock,
}

impl WitnessDirectory {
    /// Opens and locks the directory, creating it if necessary. Fails if another process holds the
    /// lock.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        let path = dir.join("lock");
        let lock = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        let lock = lock.with_context(|| format!("opening {}", path.display()))?;
        let Some(lock) = FileLock::try_acquire(lock).with_context(|| format!("locking {}", path.display()))? else {
            let message = format!(
                "another process is using {} as its witness data directory; stop that process, or choose another --data",
                dir.display()
            );
            return Err(exit_error(Exit::Refused, message));
        };
        Ok(Self { dir: dir.to_owned(), _lock: lock })
    }

    /// Loads the witness's signing key, or generates it on the first start. Fails if `name` differs
    /// from the name of an existing key.
    pub fn load_cosigner(&self, name: Option<&str>) -> anyhow::Result<Cosigner> {
        let text = match read_text_if_exists(&self.dir.join(KEY_FILE))? {
            Some(text) => text,
            None => self.generate_key(name.unwrap_or(NAME_DEFAULT))?,
        };
        let (stored_name, private_key) =
            text.trim_end().split_once('\n').context("the witness's key file is malformed")?;
        let private_key: [u8; 32] =
            hex::decode(private_key).ok().and_then(|private_key| private_key.try_into().ok()).context(
                "the private key in the witness's key \
                file is invalid",
            )?;
        if let Some(other) = name.filter(|name| *name != stored_name) {
            let message = format!("{} belongs to witness {stored_name:?}, not {other:?}", self.dir.display());
            return Err(exit_error(Exit::Usage, message));
        }
        Ok(Cosigner::from_private_key(stored_name, &private_key)?)
    }

    fn generate_key(&self, name: &str) -> anyhow::Result<String> {
        let mut private_key = [0; 32];
        SystemRandom::new().fill(&mut private_key).map_err(|_| anyhow::anyhow!("failed to generate a random key"))?;
        Cosigner::from_private_key(name, &private_key)?;
        let text = format!("{name}\n{}\n", hex::encode(private_key));
        self.replace(KEY_FILE, text.as_bytes()).context("writing the key")?;
        Ok(text)
    }

    /// Returns the size and root hash of the last checkpoint signed for a log, or the empty tree if
    /// there is none.
    ///
    /// An unreadable checkpoint file is an error. Treating it as the empty tree would allow the
    /// witness to sign a history that conflicts with what it signed before.
    pub fn load_cosigned_tree(&self, origin: &str) -> anyhow::Result<CosignedTree> {
        let path = self.dir.join(checkpoint_file_name(origin));
        let Some(note) = read_text_if_exists(&path)? else { return Ok(CosignedTree::empty()) };
        let checkpoint = Checkpoint::parse_unverified(&note).with_context(|| format!("reading {}", path.display()))?;
        anyhow::ensure!(
            checkpoint.origin == origin,
            "the stored checkpoint {} belongs to a different log, \
            {:?}",
            path.display(),
            checkpoint.origin
        );
        Ok(CosignedTree { size: checkpoint.size, root: checkpoint.root })
    }

    /// Stores a checkpoint durably. Call this before signing the checkpoint.
    ///
    /// # Errors
    /// Fails if the checkpoint may not have reached the disk. The witness must not sign anything
    /// after such an error.
    pub fn save(&self, origin: &str, note: &str) -> io::Result<()> {
        self.replace(&checkpoint_file_name(origin), note.as_bytes())
    }

    /// Stores a checkpoint that contradicts the last signed checkpoint, as evidence of the
    /// conflict. Only the most recent conflicting checkpoint of each log is retained.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save_conflict(&self, origin: &str, note: &str) -> io::Result<()> {
        self.replace(&format!("{}.conflict", checkpoint_file_name(origin)), note.as_bytes())
    }

    /// Replaces a file atomically.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        replace_durably(&self.dir.join(name), bytes, 0o600)
    }
}

/// Returns the name of a log's checkpoint file. The log's name (`origin`) is hashed to prevent path
/// traversal.
fn checkpoint_file_name(origin: &str) -> String {
    format!("log-{}", hex::encode(&Sha256::digest(origin)[..16]))
}
