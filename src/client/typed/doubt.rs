//! The refusals after which a command may have been applied all the same.

use crate::protocol::{HostRefusal, NodeRefusal};

/// Replaces the cluster's text, which is frozen, and whose advice would apply a retried command twice.
pub(super) const REUSED_ID: &str = "this request ID was used before with other bytes, so this attempt did not run. If \
    it is a retry, the first attempt may have been applied: read the state before you use a new ID. Otherwise give \
    each command its own ID";

/// The errors of serde, serde_json and bincode for a value that they cannot encode, as their starts and ends.
const ENCODER_ERRORS: [(&str, &str); 4] = [
    ("the enum variant ", " cannot be serialized"),
    ("cannot serialize tagged newtype variant ", ""),
    ("can only flatten structs and maps (got ", ")"),
    ("OtherString(\"", "\")"),
];

/// Those that have no variable part.
const WHOLE_ENCODER_ERRORS: [&str; 7] = [
    "Serde(SequenceMustHaveLength)",
    "key must be a string",
    "float key must be finite (got NaN or +/-inf)",
    "path contains invalid UTF-8 characters",
    "SystemTime must be later than UNIX_EPOCH",
    "already mutably borrowed",
    "lock poison error while serializing",
];

/// Why the refusal of a command does not prove that it has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// Up to version 0.4.0, the Rust SDK applies a command, and then returns the encoder's error for its reply as a
    /// refusal. That has no prefix, so the error of a user's own `Serialize` under JSON is not recognized.
    UnencodableReply,
    /// The command has run, and its reply does not fit into a frame.
    OversizedReply,
    /// The cluster compares bytes, and equal commands can have different ones.
    ReusedId,
}

impl Doubt {
    /// Returns the doubt about a command that was refused for this reason, if there is one.
    pub(crate) fn of(reason: &str) -> Option<Self> {
        let has_form = |(start, end): &(&str, &str)| reason.starts_with(start) && reason.ends_with(end);
        if HostRefusal::decode(reason) == Some(HostRefusal::RequestIdReused) {
            Some(Self::ReusedId)
        } else if matches!(NodeRefusal::decode(reason), Some(NodeRefusal::ReplyTooLarge { .. })) {
            Some(Self::OversizedReply)
        } else if WHOLE_ENCODER_ERRORS.contains(&reason) || ENCODER_ERRORS.iter().any(has_form) {
            Some(Self::UnencodableReply)
        } else {
            None
        }
    }

    /// Words the refusal for the sender of the command.
    pub(crate) fn explain(self, reason: &str) -> String {
        match self {
            Self::UnencodableReply => format!(
                "the backend has probably applied the command, but cannot encode its reply ({reason}); do not send it \
                 again, and correct the type of the reply"
            ),
            Self::OversizedReply => format!("the command was applied, but {reason}"),
            Self::ReusedId => REUSED_ID.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::time::{Duration, UNIX_EPOCH};

    use serde::Serialize;

    use super::*;

    /// Returns what the released SDKs answer for this reply, under JSON and under bincode.
    fn refusals(reply: impl Serialize) -> Vec<String> {
        let json = serde_json::to_vec(&reply).err().map(|error| error.to_string());
        let bincode = crate::codec::try_encode(&reply).err().map(|error| error.to_string());
        json.into_iter().chain(bincode).collect()
    }

    #[test]
    fn the_errors_of_both_encoders_are_recognized() {
        #[derive(Serialize)]
        #[serde(tag = "type")]
        enum Tagged {
            Number(u8),
            #[serde(skip)]
            Skipped,
        }
        #[derive(Serialize)]
        struct Flat {
            #[serde(flatten)]
            number: u8,
        }
        let cell = RefCell::new(0);
        let _borrowed = cell.borrow_mut();

        for reasons in [
            refusals(BTreeMap::from([((0, 0), 0)])),
            refusals(UNIX_EPOCH - Duration::from_secs(1)),
            refusals(Tagged::Number(0)),
            refusals(Tagged::Skipped),
            refusals(Flat { number: 0 }),
            refusals(&cell),
        ] {
            assert!(!reasons.is_empty());
            for reason in reasons {
                assert_eq!(Doubt::of(&reason), Some(Doubt::UnencodableReply), "{reason}");
            }
        }
    }

    #[test]
    fn similar_refusals_leave_no_doubt() {
        for reason in ["", "the key must be a string", "malformed command: key must be a string at line 1 column 2"] {
            assert_eq!(Doubt::of(reason), None, "{reason}");
        }
    }
}
