//! Checks and converts arguments. Each error names its argument.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use duramen_client::{Bytes, Compression, GroupSubscription, Offset, OutOfRange, PartitionId};
use duramen_client::{RecordHeader, Start, Timestamp};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyByteArray, PyBytes, PyDateTime, PyDelta, PyDict, PyFloat, PyInt};
use pyo3::types::{PyMapping, PyMemoryView, PyString, PyTzInfo};

use crate::error::invalid;

/// `re.UNICODE`.
const DEFAULT_PATTERN_FLAGS: u32 = 32;

pub(crate) type Any<'py> = Bound<'py, PyAny>;
pub(crate) type Keywords<'py> = Bound<'py, PyDict>;

/// A type that can be read from an argument.
pub(crate) trait Argument: Sized {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self>;
}

pub(crate) fn read<T: Argument>(name: &str, value: &Any<'_>) -> PyResult<T> {
    T::read(name, value)
}

/// The keyword arguments that were not read yet. `None` stands for the default.
pub(crate) struct Options<'py>(BTreeMap<String, Any<'py>>);

impl<'py> Options<'py> {
    /// Passes the keywords to `parse`, and rejects those that it has not read.
    pub(crate) fn parse<T>(
        keywords: Option<&Keywords<'py>>,
        parse: impl FnOnce(&mut Self) -> PyResult<T>,
    ) -> PyResult<T> {
        let mut options = Self(keywords.map(|all| all.extract()).transpose()?.unwrap_or_default());
        let parsed = parse(&mut options)?;
        let Some(name) = options.0.keys().next() else { return Ok(parsed) };
        Err(PyTypeError::new_err(format!("unexpected keyword argument '{name}'")))
    }

    pub(crate) fn get<T: Argument>(&mut self, name: &str) -> PyResult<Option<T>> {
        self.0.remove(name).map_or(Ok(None), |value| read(name, &value))
    }

    pub(crate) fn or<T: Argument>(&mut self, name: &str, default: T) -> PyResult<T> {
        Ok(self.get(name)?.unwrap_or(default))
    }
}

pub(crate) fn wrong_type(name: &str, expected: &str, value: &Any<'_>) -> PyErr {
    let found = value.get_type().name().map(|it| it.to_string()).unwrap_or_default();
    PyTypeError::new_err(format!("{name} must be {expected}, not {found}"))
}

pub(crate) fn epoch(py: Python<'_>) -> PyResult<Bound<'_, PyDateTime>> {
    PyDateTime::new(py, 1970, 1, 1, 0, 0, 0, 0, Some(&PyTzInfo::utc(py)?.to_owned()))
}

macro_rules! plain {
    ($($type:ty: $expected:literal),*) => {$(
        impl Argument for $type {
            fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
                value.extract().map_err(|_| wrong_type(name, $expected, value))
            }
        }
    )*};
}
plain!(bool: "a bool", String: "a valid str", PathBuf: "a path", i64: "an int of 64 bits");

macro_rules! integer {
    ($($type:ty: $max:expr),*) => {$(
        impl Argument for $type {
            fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
                if value.is_instance_of::<PyBool>() || !value.hasattr("__index__")? {
                    return Err(wrong_type(name, "an int", value));
                }
                let number = value.extract().ok().filter(|number| *number <= $max);
                number.ok_or_else(|| invalid(name, &format!("be from 0 to {}", $max)))
            }
        }
    )*};
}
integer!(u32: u32::MAX / 2, usize: u32::MAX as usize, u64: u64::MAX / 2);

impl<T: Argument> Argument for Option<T> {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if value.is_none() { Ok(None) } else { read(name, value).map(Some) }
    }
}

/// A string counts as one item, and a mapping as its pairs.
impl<T: Argument> Argument for Vec<T> {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if value.is_instance_of::<PyString>() {
            return Ok(vec![read(name, value)?]);
        }
        let items = match value.cast::<PyMapping>() {
            Ok(mapping) => mapping.items()?.try_iter()?,
            Err(_) => value.try_iter().map_err(|_| wrong_type(name, "iterable", value))?,
        };
        let mut all = Self::new();
        for item in items {
            // More than fits into any call. An endless iterator would exhaust the memory.
            if all.len() == 1_000_000 {
                return Err(invalid(name, "have at most 1,000,000 items"));
            }
            all.push(read(name, &item?)?);
        }
        Ok(all)
    }
}

impl<K: Argument, V: Argument> Argument for (K, V) {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        let pair = value.extract::<(Any<'_>, Any<'_>)>();
        let (key, value) = pair.map_err(|_| wrong_type(name, "a mapping or pairs", value))?;
        Ok((read(name, &key)?, read(name, &value)?))
    }
}

impl<K: Argument + Ord, V: Argument> Argument for BTreeMap<K, V> {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        Vec::<(K, V)>::read(name, value).map(Self::from_iter)
    }
}

impl Argument for RecordHeader {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        read(name, value).map(|(key, value)| Self { key, value })
    }
}

impl Argument for PartitionId {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        read(name, value).map(Self::new)
    }
}

impl Argument for Offset {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        read(name, value).map(Self::new)
    }
}

/// The value of a setting, which may be given as a number or a bool.
pub(crate) struct Setting(pub(crate) String);

impl Argument for Setting {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if let Ok(flag) = value.cast::<PyBool>() {
            return Ok(Self(flag.is_true().to_string()));
        }
        if value.is_instance_of::<PyInt>() || value.is_instance_of::<PyFloat>() {
            return Ok(Self(value.str()?.to_string()));
        }
        let text = value.extract().map(Self);
        text.map_err(|_| {
            wrong_type(&format!("a value of {name}"), "a str, a number or a bool", value)
        })
    }
}

impl Argument for OutOfRange {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        match String::read(name, value)?.as_str() {
            "error" => Ok(Self::Error),
            "earliest" => Ok(Self::First),
            "latest" => Ok(Self::Last),
            _ => Err(invalid(name, "be 'error', 'earliest' or 'latest'")),
        }
    }
}

/// Names, or a compiled regular expression.
impl Argument for GroupSubscription {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if value.is_instance(&value.py().import("re")?.getattr("Pattern")?)? {
            let flags: u32 = value.getattr("flags")?.extract()?;
            if flags != DEFAULT_PATTERN_FLAGS {
                return Err(invalid(name, "be a pattern of a str without flags"));
            }
            return read::<String>(name, &value.getattr("pattern")?).map(Self::pattern);
        }
        read::<Vec<String>>(name, value).map(Self::topics)
    }
}

impl Argument for Bytes {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if let Ok(bytes) = value.cast::<PyBytes>() {
            Ok(Self::copy_from_slice(bytes.as_bytes()))
        } else if let Ok(text) = value.cast::<PyString>() {
            Ok(Self::copy_from_slice(text.to_str()?.as_bytes()))
        } else if value.is_instance_of::<PyByteArray>() || value.is_instance_of::<PyMemoryView>() {
            Ok(PyByteArray::from(value)?.to_vec().into())
        } else {
            Err(wrong_type(name, "bytes or a str", value))
        }
    }
}

impl Argument for Duration {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        let duration = match value.extract::<f64>() {
            Ok(seconds) => Self::try_from_secs_f64(seconds).ok(),
            Err(_) if value.is_instance_of::<PyInt>() => None,
            Err(_) if value.is_instance_of::<PyDelta>() => value.extract().ok(),
            Err(_) => return Err(wrong_type(name, "seconds or a timedelta", value)),
        };
        let duration = duration.filter(|it| *it <= Self::from_hours(365 * 24));
        duration.ok_or_else(|| invalid(name, "be from 0 seconds to 365 days"))
    }
}

impl Argument for Timestamp {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if !value.is_instance_of::<PyDateTime>() {
            return Err(wrong_type(name, "a datetime", value));
        }
        if value.call_method0("utcoffset")?.is_none() {
            return Err(invalid(name, "have a time zone, as in datetime.now(UTC)"));
        }
        let elapsed = value.sub(epoch(value.py())?)?.extract::<Duration>().ok();
        let millis = elapsed.and_then(|it| i64::try_from(it.as_millis()).ok());
        millis.map(Self::from_millis).ok_or_else(|| invalid(name, "not be before 1970"))
    }
}

impl Argument for Start {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        let expected = "'earliest', 'latest', an offset or a datetime";
        match value.extract::<&str>() {
            Ok("earliest") => Ok(Self::First),
            Ok("latest") => Ok(Self::Last(0)),
            Ok(_) => Err(invalid(name, &format!("be {expected}"))),
            _ if value.is_instance_of::<PyDateTime>() => read(name, value).map(Self::Timestamp),
            _ if value.hasattr("__index__")? => Ok(Self::Offset(Offset::new(read(name, value)?))),
            _ => Err(wrong_type(name, expected, value)),
        }
    }
}

impl Argument for Compression {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        let rule = "be 'none', 'gzip', 'lz4', 'snappy' or 'zstd'";
        String::read(name, value)?.parse().map_err(|_| invalid(name, rule))
    }
}
