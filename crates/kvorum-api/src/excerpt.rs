//! Keeps errors short, however long the input that they quote.

use std::fmt::{self, Display, Write};

use tonic::Status;

/// The most that an error quotes of one input, in bytes.
const QUOTED_BYTES_MAX: usize = 256;
/// The longest text of an error, in bytes. gRPC may triple it by escapes, and many clients accept only 8 KiB of metadata.
const TEXT_BYTES_MAX: usize = 2048;
const ELLIPSIS: &str = "…";

/// The beginning of an input that an error quotes.
pub fn excerpt(input: &dyn Display) -> String {
    beginning(input, QUOTED_BYTES_MAX)
}

/// The error of the JSON parser, which quotes a whole string that it has not expected.
pub fn of_json_error(error: &serde_json::Error) -> String {
    match excerpt(error) {
        text if text.ends_with(ELLIPSIS) => {
            format!("{text} at line {} column {}", error.line(), error.column())
        }
        text => text,
    }
}

/// The text of an error as it leaves the member. This bounds the errors that quote more than an [`excerpt`].
pub fn bounded(text: &str) -> String {
    beginning(&text, TEXT_BYTES_MAX)
}

/// Like [`bounded`], for gRPC.
#[cold]
pub(crate) fn bounded_status(status: Status) -> Status {
    if status.message().len() <= TEXT_BYTES_MAX {
        return status;
    }
    Status::with_metadata(
        status.code(),
        bounded(status.message()),
        status.metadata().clone(),
    )
}

fn beginning(input: &dyn Display, bytes_max: usize) -> String {
    let mut kept = Kept {
        text: String::new(),
        bytes_max,
    };
    match write!(kept, "{input}") {
        Ok(()) => kept.text,
        Err(fmt::Error) => kept.text + ELLIPSIS,
    }
}

/// Fails when it is full, so that the rest of the input is not even formatted.
struct Kept {
    text: String,
    bytes_max: usize,
}

impl Write for Kept {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        let fitting = piece.floor_char_boundary(self.bytes_max - self.text.len());
        self.text += &piece[..fitting];
        if fitting == piece.len() {
            Ok(())
        } else {
            Err(fmt::Error)
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_proto::Outcome;

    use super::*;

    #[test]
    fn only_a_long_input_is_cut_and_never_within_a_character() {
        let fitting = "x".repeat(QUOTED_BYTES_MAX);
        assert_eq!(excerpt(&fitting), fitting);
        assert_eq!(excerpt(&"€".repeat(1000)), "€".repeat(QUOTED_BYTES_MAX / 3) + "…");
    }

    #[test]
    fn a_cut_error_keeps_its_position_and_its_outcome() {
        let error = serde_json::from_str::<bool>(&format!("\"{}\"", "x".repeat(1000))).unwrap_err();
        assert!(of_json_error(&error).ends_with("xx… at line 1 column 1002"));

        let status = bounded_status(Outcome::NotApplied.mark(Status::aborted("x".repeat(100_000))));
        assert_eq!(status.message().len(), TEXT_BYTES_MAX + ELLIPSIS.len());
        assert_eq!(Outcome::of(&status), Some(Outcome::NotApplied));
    }
}
