//! Measured sizes in text for people. Members and commands share this, because one output can have sizes from both.

/// Formats a size in the largest binary unit that it reaches: `512B`, `1.5KiB`, `120MiB`.
pub fn rounded_size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let Some((unit, shift)) = units.into_iter().find(|(_, shift)| bytes >> shift > 0) else {
        return format!("{bytes}B");
    };
    let amount = bytes as f64 / (1u64 << shift) as f64;
    format!("{amount:.*}{unit}", usize::from(amount < 100.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_a_decimal_below_a_hundred() {
        assert_eq!(rounded_size(0), "0B");
        assert_eq!(rounded_size(1023), "1023B");
        assert_eq!(rounded_size(1536), "1.5KiB");
        assert_eq!(rounded_size(120 << 20), "120MiB");
        assert_eq!(rounded_size(2 << 30), "2.0GiB");
        assert_eq!(rounded_size(u64::MAX), "16777216TiB");
    }
}
