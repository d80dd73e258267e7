//! The values of SQL expressions: their conversions, their order and their arithmetic.

use std::cmp::Ordering;

use serde_amqp::Value;
use serde_amqp::described::Described;
use serde_amqp::descriptor::Descriptor;

use crate::format::{LAST_MILLIS, as_integer, as_text};

const TIMESPAN: &str = "com.microsoft:timespan";
const TICKS_PER_MS: i64 = 10_000;
/// The time from the year 1, where .NET's ticks begin, to 1970.
const EPOCH_MS: i64 = 62_135_596_800_000;
const DAY_MS: i64 = 86_400_000;

pub(super) const MISMATCH: &str = "a value has the wrong type";

/// The error is shown to the receiver of the message.
pub(super) type Outcome<T = Scalar> = Result<T, &'static str>;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scalar {
    /// Also a missing property, and the truth value "unknown".
    Null,
    Bool(bool),
    Integer(i64),
    Real(f64),
    Text(String),
    /// Milliseconds since 1970.
    Time(i64),
    /// Milliseconds.
    Span(i64),
    Guid(u128),
    /// A value without operators, such as a list.
    Opaque,
}

impl Scalar {
    pub(super) fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(it) => Self::Bool(*it),
            Value::Float(it) => Self::Real(it.0.into()),
            Value::Double(it) => Self::Real(it.0),
            Value::Char(it) => Self::Text(it.to_string()),
            Value::Timestamp(it) => Self::Time(it.milliseconds()),
            Value::Uuid(it) => Self::Guid(u128::from_be_bytes(*it.as_inner())),
            Value::Described(it) => {
                let Descriptor::Name(name) = &it.descriptor else { return Self::Opaque };
                match (name.as_str(), Self::of(&it.value)) {
                    (TIMESPAN, Self::Integer(ticks)) => Self::Span(ticks / TICKS_PER_MS),
                    ("com.microsoft:datetime-offset", Self::Integer(ticks)) => {
                        Self::Time(ticks / TICKS_PER_MS - EPOCH_MS)
                    }
                    (_, inner) => inner,
                }
            }
            _ => match as_text(value) {
                Some(text) => Self::Text(text.to_owned()),
                None => as_integer(value).map_or(Self::Opaque, Self::Integer),
            },
        }
    }

    pub(super) fn into_value(self) -> Option<Value> {
        Some(match self {
            Self::Null => Value::Null,
            Self::Bool(it) => Value::Bool(it),
            Self::Integer(it) => Value::Long(it),
            Self::Real(it) => it.into(),
            Self::Text(it) => Value::String(it),
            Self::Time(it) => Value::Timestamp(it.clamp(0, LAST_MILLIS).into()),
            Self::Span(it) => Value::Described(Box::new(Described {
                descriptor: Descriptor::Name(TIMESPAN.into()),
                value: Value::Long(it.checked_mul(TICKS_PER_MS)?),
            })),
            Self::Guid(it) => Value::Uuid(it.to_be_bytes().into()),
            Self::Opaque => return None,
        })
    }

    /// Reads a text with a type of XML Schema.
    pub(super) fn parse(kind: &str, text: &str) -> Option<Self> {
        match kind {
            "string" | "anyURI" => Some(Self::Text(text.to_owned())),
            "boolean" => text.parse().ok().map(Self::Bool),
            "int" | "long" | "short" | "byte" => text.parse().ok().map(Self::Integer),
            "double" | "float" | "decimal" => text.parse().ok().map(Self::Real),
            "dateTime" => parse_time(text).map(Self::Time),
            "duration" => parse_duration(text).or_else(|| parse_timespan(text)).map(Self::Span),
            "guid" if text.len() == 36 => {
                u128::from_str_radix(&text.replace('-', ""), 16).ok().map(Self::Guid)
            }
            _ => None,
        }
    }

    /// Returns the arguments for [`Self::parse`].
    pub(super) fn into_typed_text(self) -> Option<(String, String)> {
        let (kind, text) = match self {
            Self::Null | Self::Opaque => return None,
            Self::Bool(it) => ("boolean", it.to_string()),
            // The clients for Go and JavaScript cannot read `long`.
            Self::Integer(it) if i32::try_from(it).is_ok() => ("int", it.to_string()),
            Self::Integer(it) => ("long", it.to_string()),
            Self::Real(it) => ("double", format!("{it:?}")),
            Self::Text(it) => ("string", it),
            Self::Time(it) => ("dateTime", time_text(it)),
            Self::Span(it) => ("duration", duration_text(it)),
            Self::Guid(it) => {
                let mut text = format!("{it:032x}");
                for place in [20, 16, 12, 8] {
                    text.insert(place, '-');
                }
                ("guid", text)
            }
        };
        Some((kind.to_owned(), text))
    }

    /// Converts to the type of another value, if there is an implicit conversion.
    #[expect(clippy::cast_precision_loss, reason = "C# promotes numbers in the same way")]
    pub(super) fn promoted(self, other: &Self) -> Self {
        let converted = match (&self, other) {
            (Self::Integer(it), Self::Real(_)) => Some(Self::Real(*it as f64)),
            (Self::Text(it), Self::Time(_)) => Self::parse("dateTime", it),
            (Self::Text(it), Self::Span(_)) => Self::parse("duration", it),
            (Self::Text(it), Self::Guid(_)) => Self::parse("guid", it),
            _ => None,
        };
        converted.unwrap_or(self)
    }

    fn unified(self, other: Self) -> (Self, Self) {
        let other = other.promoted(&self);
        (self.promoted(&other), other)
    }

    /// Returns `None` if the order is unknown.
    pub(super) fn compare(self, other: Self) -> Option<Ordering> {
        match self.unified(other) {
            (Self::Bool(a), Self::Bool(b)) => Some(a.cmp(&b)),
            (Self::Integer(a), Self::Integer(b))
            | (Self::Time(a), Self::Time(b))
            | (Self::Span(a), Self::Span(b)) => Some(a.cmp(&b)),
            (Self::Real(a), Self::Real(b)) => a.partial_cmp(&b),
            (Self::Text(a), Self::Text(b)) => Some(a.cmp(&b)),
            (Self::Guid(a), Self::Guid(b)) => Some(a.cmp(&b)),
            _ => None,
        }
    }

    /// Applies `+`, `-`, `*`, `/` or `%`.
    pub(super) fn calculate(self, operator: &str, other: Self) -> Outcome {
        let whole = |a: i64, b: i64| {
            let result = match operator {
                "+" => a.checked_add(b),
                "-" => a.checked_sub(b),
                "*" => a.checked_mul(b),
                "/" => a.checked_div(b),
                _ => a.checked_rem(b),
            };
            result.ok_or("an integer overflows or is divided by zero")
        };
        match (operator, self.unified(other)) {
            (_, (Self::Null, _) | (_, Self::Null)) => Ok(Self::Null),
            (_, (Self::Integer(a), Self::Integer(b))) => whole(a, b).map(Self::Integer),
            (_, (Self::Real(a), Self::Real(b))) => Ok(Self::Real(match operator {
                "+" => a + b,
                "-" => a - b,
                "*" => a * b,
                "/" => a / b,
                _ => a % b,
            })),
            ("+", (Self::Text(a), Self::Text(b))) => Ok(Self::Text(a + b.as_str())),
            ("+" | "-", (Self::Time(a), Self::Span(b))) => whole(a, b).map(Self::Time),
            ("+" | "-", (Self::Span(a), Self::Span(b))) | ("-", (Self::Time(a), Self::Time(b))) => {
                whole(a, b).map(Self::Span)
            }
            _ => Err(MISMATCH),
        }
    }

    pub(super) fn truth(&self) -> Outcome<Option<bool>> {
        match self {
            Self::Null => Ok(None),
            Self::Bool(it) => Ok(Some(*it)),
            _ => Err(MISMATCH),
        }
    }
}

/// A time without an offset is in UTC.
fn parse_time(text: &str) -> Option<i64> {
    let read = |end: &str| format!("{text}{end}").parse::<jiff::Timestamp>().ok();
    ["", "Z", "T00:00:00Z"].into_iter().find_map(read).map(|it| it.as_millisecond())
}

pub(crate) fn time_text(millis: i64) -> String {
    jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX).to_string()
}

/// Reads .NET's `[DAYS.]HOURS:MINUTES:SECONDS`.
fn parse_timespan(text: &str) -> Option<i64> {
    let (start, rest) = text.split_once(':')?;
    let (days, hours) = start.split_once('.').unwrap_or(("0", start));
    let (minutes, seconds) = rest.split_once(':')?;
    parse_duration(&format!("P{days}DT{hours}H{minutes}M{seconds}S"))
}

/// Returns the milliseconds of an ISO 8601 duration. Years and months have their lengths in .NET.
pub(crate) fn parse_duration(text: &str) -> Option<i64> {
    let text = text.strip_prefix('P').filter(|it| it.len() > 1)?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let long = [('Y', 365 * DAY_MS), ('M', 30 * DAY_MS), ('W', 7 * DAY_MS), ('D', DAY_MS)];
    let short = [('H', 3_600_000_i64), ('M', 60_000), ('S', 1_000)];
    let mut total = 0_i64;
    for (mut rest, units) in [(date, long.as_slice()), (time, short.as_slice())] {
        for &(letter, unit) in units {
            let Some((number, after)) = rest.split_once(letter) else { continue };
            let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
            if !whole.bytes().chain(fraction.bytes()).all(|it| it.is_ascii_digit()) {
                return None;
            }
            let thousandths: i64 = format!("{whole}{fraction:0<3.3}").parse().ok()?;
            total = total.checked_add(thousandths.checked_mul(unit / 1_000)?)?;
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Some(total)
}

/// Writes a duration as Azure does. Some clients show this text to their programs.
pub(crate) fn duration_text(millis: i64) -> String {
    let part =
        |count: i64, unit: char| if count == 0 { String::new() } else { format!("{count}{unit}") };
    let seconds = match millis % 1_000 {
        0 if millis == 0 => "0S".to_owned(),
        0 => part(millis / 1_000 % 60, 'S'),
        fraction => format!("{}.{fraction:03}S", millis / 1_000 % 60),
    };
    let (hours, minutes) = (part(millis / 3_600_000 % 24, 'H'), part(millis / 60_000 % 60, 'M'));
    format!("P{}T{hours}{minutes}{seconds}", part(millis / DAY_MS, 'D'))
        .trim_end_matches('T')
        .to_owned()
}
