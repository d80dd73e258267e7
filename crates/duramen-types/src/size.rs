//! Parses sizes such as `1.5GiB`.

/// Parses bytes with an optional unit in any case. As in SI, `10G` and `10GB` are decimal, and `10Gi` and
/// `10GiB` binary.
///
/// # Errors
/// A sentence that says what is expected.
pub fn parse_size(text: &str) -> Result<u64, &'static str> {
    if text.contains(',') {
        return Err("a comma can mark thousands or a fraction: leave it out, or write a point");
    }
    size(&text.trim().trim_start_matches('+').replace('_', "").to_ascii_lowercase())
        .ok_or("expected a size such as 4096, 64KiB or 1.5GB")
}

fn size(text: &str) -> Option<u64> {
    let (number, unit) = text
        .split_at(text.find(|it: char| !it.is_ascii_digit() && it != '.').unwrap_or(text.len()));
    let unit = unit.trim_start();
    let prefix = ["bytes", "byte", "b"].iter().find_map(|it| unit.strip_suffix(it)).unwrap_or(unit);
    let (letter, base) = prefix
        .strip_suffix('i')
        .filter(|it| !it.is_empty())
        .map_or((prefix, 1_000_u128), |it| (it, 1_024));
    let (power, _) = (0..).zip(["", "k", "m", "g", "t", "p"]).find(|(_, it)| *it == letter)?;
    // Without a unit, a point could also mark thousands.
    let (whole, fraction) = number.split_once('.').filter(|_| power > 0).unwrap_or((number, ""));
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(base.pow(power))?;
    (scaled / 10_u128.checked_pow(fraction.len().try_into().ok()?)?).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_and_decimal_units() {
        for (text, bytes) in [
            ("4096", 4_096),
            ("1 KiB", 1_024),
            ("1kB", 1_000),
            ("2Gi", 2 << 30),
            ("10G", 10_000_000_000),
            ("1.5GiB", 3 << 29),
            ("1_000 bytes", 1_000),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in
            ["", "KiB", "-1", "1 parsec", "99999999999PiB", "1.000", "1,5GB", "1.2.3MB", "1i"]
        {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
