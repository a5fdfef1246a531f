//! Values as Java writes them, for responses and outputs that have to equal Kafka's.

/// A number as Java's `Double.toString` writes it.
pub fn java_double(number: f64) -> String {
    if number.is_infinite() {
        return number.to_string().replace("inf", "Infinity");
    }
    if number == 0.0 || number.is_nan() || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    if text.contains('.') {
        text
    } else {
        text.replace('E', ".0E")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_in_java() {
        let written = [0.0, 1024.0, 12.5, 1e7, 10_485_760.0, -2e-4, f64::NEG_INFINITY].map(java_double);
        assert_eq!(
            written,
            [
                "0.0",
                "1024.0",
                "12.5",
                "1.0E7",
                "1.048576E7",
                "-2.0E-4",
                "-Infinity"
            ]
        );
    }
}
