//! Parses resource quantities: memory such as `512M`, and CPU such as `0.5`.

/// Largest accepted memory limit for one process, in bytes. A larger value is assumed to be a mistake.
const MAX_MEMORY_BYTES: u64 = 1 << 50;
/// The smallest memory limit that Docker accepts.
const MIN_MEMORY_BYTES: u64 = 6 << 20;
/// Valid CPU limits in millicores: 0.01 to 1000 cores.
const MILLICORES_RANGE: std::ops::RangeInclusive<u32> = 10..=1_000_000;

/// Parses a memory limit such as `512M` into bytes. As in Docker, `K` is 1024.
///
/// # Errors
/// A message that explains the expected format or range.
pub fn parse_memory(text: &str) -> Result<u64, String> {
    let bytes = parse_size(text)?;
    if bytes < MIN_MEMORY_BYTES {
        return Err(format!("\"{text}\" is too little memory; the minimum is 6M"));
    }
    Ok(bytes)
}

/// Parses a size into bytes, without enforcing the minimum memory limit.
///
/// # Errors
/// A message that explains the expected format or range.
pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    let digit_count = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digit_count);
    let multiplier: u64 = match unit {
        "K" | "KiB" => 1 << 10,
        "M" | "MiB" => 1 << 20,
        "G" | "GiB" => 1 << 30,
        "" if !number.is_empty() => {
            return Err(format!(
                "the amount \"{text}\" needs a unit; use a value such as \"{number}M\" (units: K, M, G)"
            ));
        }
        _ => {
            return Err(format!(
                "\"{text}\" is not an amount of memory; use a value such as \"512M\" (units: K, M, G)"
            ));
        }
    };
    if number.is_empty() {
        return Err(format!(
            "\"{text}\" is not an amount of memory; use a value such as \"512M\" (units: K, M, G)"
        ));
    }
    let bytes =
        number.parse::<u64>().ok().and_then(|n| n.checked_mul(multiplier)).filter(|n| *n <= MAX_MEMORY_BYTES);
    bytes.ok_or_else(|| format!("\"{text}\" is more memory than any machine has"))
}

/// Formats bytes in the syntax that [`parse_memory`] accepts. Parsed values round-trip exactly.
pub(super) fn format_memory(bytes: u64) -> String {
    for (multiplier, unit) in [(1 << 30, "G"), (1 << 20, "M")] {
        if bytes.is_multiple_of(multiplier) {
            return format!("{}{unit}", bytes / multiplier);
        }
    }
    format!("{}K", bytes >> 10)
}

/// Parses a decimal number of cores, such as `0.5`, into millicores.
///
/// # Errors
/// A message that explains the expected format or range.
pub(super) fn parse_cpus(text: &str) -> Result<u32, String> {
    let parse_error = || format!("\"{text}\" is not a number of cores; use a value such as 0.5 or 2");
    let (integer, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = |digits: &str| digits.bytes().all(|b| b.is_ascii_digit());
    if integer.is_empty() || !is_number(integer) || !is_number(fraction) {
        return Err(parse_error());
    }
    if fraction.trim_end_matches('0').len() > 3 {
        return Err(format!("cpus can have at most three decimal places, but {text} has more"));
    }
    let thousandths = format!("{fraction:0<3}");
    let millicores = integer.parse::<u32>().ok().and_then(|n| n.checked_mul(1_000));
    let millicores = millicores
        .zip(thousandths[..3].parse::<u32>().ok())
        .and_then(|(n, fraction)| n.checked_add(fraction));
    millicores
        .filter(|n| MILLICORES_RANGE.contains(n))
        .ok_or_else(|| "cpus must be from 0.01 to 1000".to_owned())
}

#[cfg(test)]
mod tests {
    use super::{format_memory, parse_cpus, parse_memory};

    #[test]
    fn parses_memory_with_binary_units() {
        for (text, bytes, formatted) in [
            ("512M", 512 << 20, "512M"),
            ("512MiB", 512 << 20, "512M"),
            ("2G", 2 << 30, "2G"),
            ("1024M", 1 << 30, "1G"),
            ("10000K", 10_000 << 10, "10000K"),
            ("6M", 6 << 20, "6M"),
        ] {
            assert_eq!(parse_memory(text), Ok(bytes), "{text}");
            assert_eq!(format_memory(bytes), formatted);
        }
        for (text, expected) in [
            ("512", "the amount \"512\" needs a unit; use a value such as \"512M\" (units: K, M, G)"),
            ("512MB", "\"512MB\" is not an amount of memory; use a value such as \"512M\" (units: K, M, G)"),
            ("M", "\"M\" is not an amount of memory; use a value such as \"512M\" (units: K, M, G)"),
            ("", "\"\" is not an amount of memory; use a value such as \"512M\" (units: K, M, G)"),
            ("1.5G", "\"1.5G\" is not an amount of memory; use a value such as \"512M\" (units: K, M, G)"),
            ("-1G", "\"-1G\" is not an amount of memory; use a value such as \"512M\" (units: K, M, G)"),
            ("5M", "\"5M\" is too little memory; the minimum is 6M"),
            ("99999999999999G", "\"99999999999999G\" is more memory than any machine has"),
            ("99999999999999999999999G", "\"99999999999999999999999G\" is more memory than any machine has"),
        ] {
            assert_eq!(parse_memory(text), Err(expected.to_owned()));
        }
    }

    #[test]
    fn parses_decimal_core_counts() {
        for (text, millicores) in
            [("0.5", 500), ("2", 2_000), ("1.25", 1_250), ("0.01", 10), ("0.333", 333), ("1.5000", 1_500)]
        {
            assert_eq!(parse_cpus(text), Ok(millicores), "{text}");
        }
        for (text, expected) in [
            ("", "\"\" is not a number of cores; use a value such as 0.5 or 2"),
            ("-1", "\"-1\" is not a number of cores; use a value such as 0.5 or 2"),
            ("half", "\"half\" is not a number of cores; use a value such as 0.5 or 2"),
            (".5", "\".5\" is not a number of cores; use a value such as 0.5 or 2"),
            ("0.0001", "cpus can have at most three decimal places, but 0.0001 has more"),
            ("0", "cpus must be from 0.01 to 1000"),
            ("0.009", "cpus must be from 0.01 to 1000"),
            ("1001", "cpus must be from 0.01 to 1000"),
            ("9999999999", "cpus must be from 0.01 to 1000"),
        ] {
            assert_eq!(parse_cpus(text), Err(expected.to_owned()));
        }
    }
}
