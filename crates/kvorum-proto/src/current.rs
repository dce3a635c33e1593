//! The package `kvorum.v1` with all fields, as the program uses it. This module is internal to kvorum.
//!
//! A new field would break each Rust program that builds a released struct. So [`crate::kvorum::v1`] keeps the released form of a message
//! that has grown, and this module has the whole one. `tests/generated.rs` lists these messages. All other types are shared.

use prost::Message;

pub use crate::kvorum::v1::*;

include!("generated/current.rs");

/// Converts between the two forms of a message. The released form drops the newer fields.
macro_rules! conversions {
    ($($message:ident),*) => {$(
        impl From<crate::kvorum::v1::$message> for $message {
            fn from(released: crate::kvorum::v1::$message) -> Self {
                recoded(&released)
            }
        }

        impl From<$message> for crate::kvorum::v1::$message {
            fn from(current: $message) -> Self {
                recoded(&current)
            }
        }
    )*};
}

conversions!(PeerReportResponse, StatusResponse, TopResponse, UndoResponse);

fn recoded<Other: Message + Default>(message: &impl Message) -> Other {
    Other::decode(&message.encode_to_vec()[..]).expect("both forms come from one definition")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_reads_the_bytes_of_the_other() {
        let older = StatusResponse {
            name: "a".to_owned(),
            cluster_feature_level: 7,
            ..StatusResponse::default()
        };
        let newer = StatusResponse {
            conditions: vec![MemberCondition::default()],
            ..older.clone()
        };

        let released = crate::kvorum::v1::StatusResponse::from(newer);
        assert_eq!(released.encode_to_vec(), older.encode_to_vec());
        assert_eq!(StatusResponse::from(released), older);
    }
}
