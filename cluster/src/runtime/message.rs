//! Encoding of messages between nodes, other than Raft messages. Messages are serialized with rkyv,
//! and the layout of each versioned type must never change.

use bytes::Bytes;
use rkyv::rancor::Error;

/// Encodes `None` as an empty byte string.
impl<M: Message> Message for Option<M> {
    fn to_bytes(&self) -> Bytes {
        self.as_ref().map(M::to_bytes).unwrap_or_default()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        if bytes.is_empty() { Ok(None) } else { M::from_bytes(bytes).map(Some) }
    }
}

/// Implements [`Message`] with rkyv.
macro_rules! encoded {
    ($type:ty) => {
        impl $crate::runtime::message::Message for $type {
            fn to_bytes(&self) -> bytes::Bytes {
                let bytes = rkyv::api::high::to_bytes_in::<_, rkyv::rancor::Error>(self, Vec::with_capacity(1_024));
                bytes::Bytes::from(bytes.expect("encoding into memory cannot fail"))
            }

            fn from_bytes(bytes: &[u8]) -> Result<Self, rkyv::rancor::Error> {
                rkyv::from_bytes::<Self, rkyv::rancor::Error>(bytes)
            }
        }
    };
}
pub(crate) use encoded;

/// Defines message types, deriving the common traits and implementing [`Message`] for each.
macro_rules! message {
    ($($(#[$doc:meta])* $kind:ident $name:ident $body:tt)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
        pub $kind $name $body

        $crate::runtime::message::encoded!($name);
    )*};
}
pub(crate) use message;

/// Data that one node sends to another.
pub trait Message: Sized + Send {
    /// Encodes the message.
    fn to_bytes(&self) -> Bytes;

    /// Decodes and validates a message.
    fn from_bytes(bytes: &[u8]) -> Result<Self, Error>;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::reader::messages::LeavesV1;
    use crate::runtime::report::ReportRequestV1;

    #[test]
    fn an_empty_request_and_a_missing_response_encode_as_zero_bytes() {
        assert!(ReportRequestV1 {}.to_bytes().is_empty());
        assert_eq!(ReportRequestV1::from_bytes(&[]).ok(), Some(ReportRequestV1 {}));
        assert!(None::<LeavesV1>.to_bytes().is_empty());
        assert_eq!(Option::<LeavesV1>::from_bytes(&[]).ok(), Some(None));
        let found = Some(LeavesV1 { size: 7, records: Vec::new() });
        assert_eq!(Option::from_bytes(&found.to_bytes()).ok(), Some(found));
    }
}
