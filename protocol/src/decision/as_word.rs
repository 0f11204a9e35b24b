//! Encodes the states of approvals and settlements as strings in the stable messages of the QUIC API.

use rkyv::rancor::{Fallible, Source};
use rkyv::ser::Writer;
use rkyv::string::{ArchivedString, StringResolver};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};

use super::{ApprovalState, SettlementState};

/// Makes a binary message encode an enum exactly like a `String` that contains the variant's name,
/// instead of as a number. A field opts in with `#[rkyv(with = AsWord)]`.
pub struct AsWord;

/// A binary message contains a name that is not a variant of the enum.
#[derive(Debug, thiserror::Error)]
#[error("unknown name of an enum variant")]
struct UnknownWord;

macro_rules! impl_as_word {
    ($($name:ty),*) => {$(
        impl ArchiveWith<$name> for AsWord {
            type Archived = ArchivedString;
            type Resolver = StringResolver;

            fn resolve_with(field: &$name, resolver: StringResolver, out: rkyv::Place<ArchivedString>) {
                ArchivedString::resolve_from_str(field.as_str(), resolver, out);
            }
        }

        impl<S: Fallible<Error: Source> + Writer + ?Sized> SerializeWith<$name, S> for AsWord {
            fn serialize_with(field: &$name, serializer: &mut S) -> Result<StringResolver, S::Error> {
                ArchivedString::serialize_from_str(field.as_str(), serializer)
            }
        }

        impl<D: Fallible<Error: Source> + ?Sized> DeserializeWith<ArchivedString, $name, D> for AsWord {
            fn deserialize_with(field: &ArchivedString, _: &mut D) -> Result<$name, D::Error> {
                <$name>::from_word(field.as_str()).ok_or_else(|| D::Error::new(UnknownWord))
            }
        }
    )*};
}

impl_as_word!(ApprovalState, SettlementState);

#[cfg(test)]
mod tests {
    use rkyv::rancor::Error;

    use super::AsWord;
    use crate::decision::SettlementState;

    #[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
    struct Message {
        #[rkyv(with = AsWord)]
        state: SettlementState,
    }

    #[test]
    fn a_word_is_encoded_like_a_string() {
        // rkyv stores up to eight bytes inline, so `committed` and `late` have different layouts.
        for state in SettlementState::ALL {
            let bytes = rkyv::to_bytes::<Error>(&Message { state }).expect("it encodes");
            let as_string = rkyv::to_bytes::<Error>(&state.as_str().to_owned()).expect("it encodes");
            assert_eq!(bytes.as_slice(), as_string.as_slice());
            assert_eq!(rkyv::from_bytes::<Message, Error>(&bytes).expect("it decodes").state, state);
        }
    }

    #[test]
    fn an_unknown_word_is_refused() {
        let bytes = rkyv::to_bytes::<Error>(&"forgotten".to_owned()).expect("it encodes");
        assert!(rkyv::from_bytes::<Message, Error>(&bytes).is_err());
    }
}
