//! The macro that declares messages.
//!
//! ```text
//! messages! {
//!     Name {
//!         field: i32,                    in every version that the listener supports
//!         field: i32 [3..] = -1,         since version 3; earlier ones have the value -1
//!         field: Inner [5.., tag 0],     a tagged field since version 5
//!     }
//! }
//! ```
//!
//! Tagged fields are written only if their value is not the default. Unknown ones, and those of
//! other versions, are skipped.

/// Declares messages with their encoding.
macro_rules! messages {
    ($($name:ident { $(
        $field:ident: $kind:ty $([$versions:expr $(, tag $tag:literal)?])? $(= $default:expr)?,
    )* })*) => { $(
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) struct $name { $(pub(crate) $field: $kind,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::format::schema::default_of!($($default)?),)* }
            }
        }

        impl $crate::format::Wire for $name {
            #[allow(unused, clippy::match_single_binding, reason = "few messages have tagged fields")]
            fn read(
                from: &mut $crate::format::Reader,
            ) -> Result<Self, $crate::format::DecodeError> {
                let mut message = Self::default();
                $($crate::format::schema::read_field!(
                    from, message.$field $(, $versions $(, $tag)?)?
                );)*
                for _ in 0..from.tag_count()? {
                    let (tag, mut content) = from.tag()?;
                    match tag {
                        $($($($tag if ($versions).contains(&from.version()) => {
                            message.$field = $crate::format::Wire::read(&mut content)?;
                        })?)?)*
                        _ => {}
                    }
                    from.end_tag(&content);
                }
                Ok(message)
            }

            #[allow(unused_mut, reason = "few messages have tagged fields")]
            fn write(&self, to: &mut $crate::format::Writer) {
                let mut tags = Vec::new();
                $($crate::format::schema::write_field!(
                    to, tags, self.$field, $crate::format::schema::default_of!($($default)?)
                    $(, $versions $(, $tag)?)?
                );)*
                to.tags(tags);
            }

            #[cfg(any(test, feature = "fuzz"))]
            fn sample(of: &mut $crate::format::Sample) -> Self {
                let mut message = Self::default();
                $(if $crate::format::schema::is_in!(of $(, $versions)?) {
                    message.$field = $crate::format::Wire::sample(of);
                })*
                message
            }
        }
    )* };
}

/// Compares a field with its default value, and determines the type of the default.
pub(crate) fn differ<T: PartialEq>(value: &T, default: &T) -> bool {
    value != default
}

macro_rules! default_of {
    () => {
        Default::default()
    };
    ($default:expr) => {
        $default
    };
}

macro_rules! read_field {
    ($from:ident, $field:expr) => {
        $field = $crate::format::Wire::read($from)?;
    };
    ($from:ident, $field:expr, $versions:expr) => {
        if ($versions).contains(&$from.version()) {
            $field = $crate::format::Wire::read($from)?;
        }
    };
    ($from:ident, $field:expr, $versions:expr, $tag:literal) => {};
}

macro_rules! write_field {
    ($to:ident, $tags:ident, $field:expr, $default:expr) => {
        $crate::format::Wire::write(&$field, $to);
    };
    ($to:ident, $tags:ident, $field:expr, $default:expr, $versions:expr) => {
        if ($versions).contains(&$to.version()) {
            $crate::format::Wire::write(&$field, $to);
        }
    };
    ($to:ident, $tags:ident, $field:expr, $default:expr, $versions:expr, $tag:literal) => {
        if ($versions).contains(&$to.version())
            && $crate::format::schema::differ(&$field, &$default)
        {
            $tags.push(($tag, $to.tag_content(&$field)));
        }
    };
}

#[cfg(any(test, feature = "fuzz"))]
macro_rules! is_in {
    ($of:ident) => {
        true
    };
    ($of:ident, $versions:expr) => {
        ($versions).contains(&$of.version)
    };
}

#[cfg(any(test, feature = "fuzz"))]
pub(crate) use is_in;
pub(crate) use {default_of, messages, read_field, write_field};
