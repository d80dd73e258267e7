//! The records of a partition in an object store: the objects, and their replicated list. Nothing here
//! contacts the store. `docs/internals/design/tier.md` gives the reasons.

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod examples;
mod format;
mod item;
mod list;
mod object;
#[cfg(test)]
mod tests;
mod versions;

pub use self::format::{Name, decode_page, encode_page};
pub use self::item::{Item, Owner, Span};
pub use self::list::{Change, Keep, List, Retired};
pub use self::object::{Block, Entry, Footer, NewObject};
pub(crate) use self::versions::Versions;
