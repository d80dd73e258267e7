//! Shows the logical types of Avro: decimals, dates, times and UUIDs.

use jiff::Timestamp;
use serde_json::{Map, Value};

/// The digits of an `i128`.
const SCALE_MAX: usize = 38;
const DAY_NS: i64 = 86_400_000_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Logical {
    Decimal { scale: usize },
    Time { unit_ns: i64, format: &'static str },
    Uuid,
}

impl Logical {
    pub(super) fn of(definition: &Map<String, Value>) -> Option<Self> {
        let name = definition.get("logicalType")?.as_str()?;
        let (name, unit) = name.rsplit_once('-').unwrap_or((name, ""));
        let units = [("millis", 1_000_000), ("micros", 1_000), ("nanos", 1)];
        let time =
            |format| Some(Self::Time { unit_ns: units.iter().find(|it| it.0 == unit)?.1, format });
        match (definition.get("type")?.as_str()?, name, unit) {
            ("bytes" | "fixed", "decimal", "") => {
                let scale =
                    usize::try_from(definition.get("scale").map_or(Some(0), Value::as_u64)?)
                        .ok()?;
                (scale <= SCALE_MAX).then_some(Self::Decimal { scale })
            }
            ("fixed", "uuid", "") => Some(Self::Uuid),
            ("int", "date", "") => Some(Self::Time { unit_ns: DAY_NS, format: "%F" }),
            ("int" | "long", "time", _) => time("%T%.f"),
            ("long", "timestamp", _) => time("%FT%T%.fZ"),
            ("long", "local-timestamp", _) => time("%FT%T%.f"),
            _ => None,
        }
    }

    /// Converts the JSON of the underlying type. Returns `None` if the value is out of range.
    pub(super) fn show(self, underlying: &[u8]) -> Option<String> {
        match self {
            Self::Time { unit_ns, format } => {
                let nanos = i128::from(serde_json::from_slice::<i64>(underlying).ok()?)
                    * i128::from(unit_ns);
                let valid = match format.starts_with("%T") {
                    true => 0..DAY_NS.into(),
                    false => Timestamp::MIN.as_nanosecond()..Timestamp::MAX.as_nanosecond(),
                };
                let time =
                    Timestamp::from_nanosecond(valid.contains(&nanos).then_some(nanos)?).ok()?;
                Some(format!("\"{}\"", time.strftime(format)))
            }
            Self::Decimal { scale } => {
                let number = twos_complement(underlying)?;
                let digits = format!("{:01$}", number.unsigned_abs(), scale + 1);
                let (whole, fraction) = digits.split_at(digits.len() - scale);
                let (sign, point) =
                    (if number < 0 { "-" } else { "" }, if scale > 0 { "." } else { "" });
                Some([sign, whole, point, fraction].concat())
            }
            Self::Uuid => {
                let hex = format!("{:032x}", twos_complement(underlying)?);
                Some(format!(
                    "\"{}\"",
                    [0..8, 8..12, 12..16, 16..20, 20..32].map(|it| &hex[it]).join("-")
                ))
            }
        }
    }
}

/// Reads a big-endian number from a JSON string with one character per byte.
fn twos_complement(json: &[u8]) -> Option<i128> {
    let text: String = serde_json::from_slice(json).ok()?;
    let sign = -i128::from(!text.chars().next()?.is_ascii());
    text.chars()
        .try_fold(sign, |sum, byte| sum.checked_mul(256)?.checked_add(u32::from(byte).into()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_shown_unless_they_are_out_of_range() {
        let cases = [
            ("bytes", "decimal", json!("2\u{c7}"), Some("129.99")),
            ("fixed", "decimal", json!("\u{ff}\u{fb}"), Some("-0.05")),
            ("bytes", "decimal", json!("x".repeat(17)), None),
            ("int", "date", json!(-1), Some("\"1969-12-31\"")),
            ("int", "date", json!(i64::MAX), None),
            ("int", "time-millis", json!(61_500), Some("\"00:01:01.5\"")),
            ("int", "time-millis", json!(86_400_000), None),
            ("long", "timestamp-micros", json!(1), Some("\"1970-01-01T00:00:00.000001Z\"")),
            ("long", "local-timestamp-millis", json!(0), Some("\"1970-01-01T00:00:00\"")),
            (
                "fixed",
                "uuid",
                json!("\u{ab}".repeat(16)),
                Some("\"abababab-abab-abab-abab-abababababab\""),
            ),
        ];
        for (kind, name, value, expected) in cases {
            let definition = json!({"type": kind, "logicalType": name, "scale": 2});
            let logical = Logical::of(definition.as_object().unwrap()).unwrap();
            assert_eq!(logical.show(value.to_string().as_bytes()).as_deref(), expected, "{name}");
        }
    }
}
