//! Small files in the directory `state`: each holds one frame with a checksum, and is replaced
//! atomically.

use std::io;

use nethical_env::Disk;
use nethical_protocol::frame;

use crate::runtime::message::Message;

/// Directory of the files.
pub(super) const DIR: &str = "state";

/// A file with one message.
pub(super) struct StateFile {
    /// Name within the directory.
    pub name: &'static str,
    /// Kind of its frame.
    pub kind: u16,
}

impl StateFile {
    /// Reads the file. `None` if there is none. The inner error says how it is damaged.
    pub async fn read<M: Message>(&self, disk: &dyn Disk) -> io::Result<Option<Result<M, String>>> {
        if !disk.list(DIR).await?.iter().any(|name| name == self.name) {
            return Ok(None);
        }
        let bytes = nethical_env::read_all(disk, &format!("{DIR}/{}", self.name)).await?;
        Ok(Some(match frame::decode(&bytes) {
            Ok((header, body, _)) if header.kind == self.kind => M::from_bytes(body).map_err(|error| error.to_string()),
            Ok((header, ..)) => Err(format!("frame kind {}", header.kind)),
            Err(error) => Err(error.to_string()),
        }))
    }

    /// Replaces the file durably.
    pub async fn write(&self, disk: &dyn Disk, content: &impl Message) -> io::Result<()> {
        let bytes = frame::encode(self.kind, 0, &content.to_bytes());
        disk.create_dir(DIR).await?;
        nethical_env::replace(disk, DIR, self.name, bytes.into()).await
    }
}
