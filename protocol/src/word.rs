//! Macro for enums whose variants have a word in JSON and a number in leaves and on the wire.

// A word is matched as `tt`, because utoipa ignores a `rename` whose value is a `literal` fragment.
macro_rules! word_enum {
    (
        $(#[$about:meta])*
        pub enum $name:ident { $($(#[$of:meta])* $variant:ident = $word:tt,)* }
    ) => {
        $(#[$about])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
            rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, utoipa::ToSchema,
        )]
        #[rkyv(compare(PartialEq), derive(Debug, Clone, Copy))]
        pub enum $name { $($(#[$of])* #[serde(rename = $word)] $variant,)* }

        impl $name {
            /// All variants. The position is the number in leaves and on the wire.
            pub const ALL: [Self; [$($word),*].len()] = [$(Self::$variant),*];

            /// The JSON word.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }

            /// Parses the JSON word.
            pub fn from_word(word: &str) -> Option<Self> {
                Self::ALL.into_iter().find(|one| one.as_str() == word)
            }
        }
    };
}
