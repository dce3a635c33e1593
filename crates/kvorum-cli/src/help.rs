//! The example in the help of a command.

/// The `before_help` of a command. The program shows it below the usage, and a test parses each line.
pub fn example(lines: &[&str]) -> String {
    format!("Example:\n  {}", lines.join("\n  "))
}
