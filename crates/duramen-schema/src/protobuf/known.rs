//! Files that serializers import without a reference. Clients have their own copies, so the names
//! of their types are enough here.

use prost_types::FileDescriptorProto;

pub(super) fn file(name: &str) -> Option<FileDescriptorProto> {
    let (folder, stem) = name.strip_suffix(".proto")?.rsplit_once('/')?;
    let (package, types) = match (folder, stem) {
        ("confluent", "meta") => ("confluent", "message Meta {}"),
        ("confluent/type" | "confluent/types", "decimal") => {
            ("confluent.type", "message Decimal {}")
        }
        ("confluent/type", "variant") => ("confluent.type", "message Variant {}"),
        ("google/type", _) => ("google.type", google_types(stem)?),
        _ => return None,
    };
    protox_parse::parse(name, &format!("syntax = 'proto3'; package {package}; {types}")).ok()
}

fn google_types(stem: &str) -> Option<&'static str> {
    Some(match stem {
        "calendar_period" => "enum CalendarPeriod { CALENDAR_PERIOD_UNSPECIFIED = 0; }",
        "dayofweek" => "enum DayOfWeek { DAY_OF_WEEK_UNSPECIFIED = 0; }",
        "month" => "enum Month { MONTH_UNSPECIFIED = 0; }",
        "datetime" => "message DateTime {} message TimeZone {}",
        "phone_number" => "message PhoneNumber { message ShortCode {} }",
        "color" => "message Color {}",
        "date" => "message Date {}",
        "decimal" => "message Decimal {}",
        "expr" => "message Expr {}",
        "fraction" => "message Fraction {}",
        "interval" => "message Interval {}",
        "latlng" => "message LatLng {}",
        "localized_text" => "message LocalizedText {}",
        "money" => "message Money {}",
        "postal_address" => "message PostalAddress {}",
        "quaternion" => "message Quaternion {}",
        "timeofday" => "message TimeOfDay {}",
        _ => return None,
    })
}
