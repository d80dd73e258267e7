//! Files that serializers import without a reference. Clients have their own copies, so the names
//! of their types are enough for checks. The common ones have their fields, for decoding.

use prost_types::FileDescriptorProto;

const PERIODS: &str = "CALENDAR_PERIOD_UNSPECIFIED DAY WEEK FORTNIGHT MONTH QUARTER HALF YEAR";
const DAYS: &str =
    "DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY";
const MONTHS: &str = "MONTH_UNSPECIFIED JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER \
                      OCTOBER NOVEMBER DECEMBER";

pub(super) fn file(name: &str) -> Option<FileDescriptorProto> {
    let (folder, stem) = name.strip_suffix(".proto")?.rsplit_once('/')?;
    let (package, types) = match (folder, stem) {
        ("confluent", "meta") => ("confluent", "message Meta {}"),
        ("confluent/type" | "confluent/types", "decimal") => (
            "confluent.type",
            "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
        ),
        ("confluent/type", "variant") => ("confluent.type", "message Variant {}"),
        ("google/type", "calendar_period") => {
            ("google.type", &*enumeration("CalendarPeriod", PERIODS))
        }
        ("google/type", "dayofweek") => ("google.type", &*enumeration("DayOfWeek", DAYS)),
        ("google/type", "month") => ("google.type", &*enumeration("Month", MONTHS)),
        ("google/type", _) => ("google.type", google_types(stem)?),
        _ => return None,
    };
    protox_parse::parse(name, &format!("syntax = 'proto3'; package {package}; {types}")).ok()
}

fn enumeration(name: &str, values: &str) -> String {
    let values: String =
        values.split(' ').enumerate().map(|(number, it)| format!("{it} = {number};")).collect();
    format!("enum {name} {{ {values} }}")
}

fn google_types(stem: &str) -> Option<&'static str> {
    Some(match stem {
        "datetime" => "message DateTime {} message TimeZone {}",
        "phone_number" => "message PhoneNumber { message ShortCode {} }",
        "color" => "message Color {}",
        "date" => "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
        "decimal" => "message Decimal { string value = 1; }",
        "expr" => "message Expr {}",
        "fraction" => "message Fraction {}",
        "interval" => "message Interval {}",
        "latlng" => "message LatLng { double latitude = 1; double longitude = 2; }",
        "localized_text" => "message LocalizedText {}",
        "money" => "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }",
        "postal_address" => "message PostalAddress {}",
        "quaternion" => "message Quaternion {}",
        "timeofday" => "message TimeOfDay {}",
        _ => return None,
    })
}
