//! Notices an export that has lost whole lines, as after an interrupted copy. Each line is valid by itself, so only the
//! count on the last line shows that. It is a warning, because a file can be filtered or split on purpose.

use serde_json::Value;

/// Compares the items of a file with the number that its export states.
#[derive(Default)]
pub(super) struct Completeness {
    stated: u64,
    found: u64,
    /// Whether an export has begun, and its last line is still to come.
    is_open: bool,
}

impl Completeness {
    /// For CSV, whose count is in the file beside it.
    pub(super) fn expecting(stated: u64) -> Self {
        Self { stated, ..Self::default() }
    }

    pub(super) fn add(&mut self, line: &Value) {
        self.found += 1;
        self.is_open |= line.get("type").is_some();
        if let Some(items) = line["items"].as_u64() {
            self.stated = self.stated.saturating_add(items);
            self.is_open = false;
        }
    }

    pub(super) fn warning(&self) -> Option<String> {
        let Self { stated, found, is_open } = *self;
        let problem = if found < stated {
            format!("the file has only {found} of the {stated} items of its export")
        } else if is_open && found != stated {
            "the file lacks the last line of its export".to_owned()
        } else {
            return None;
        };
        Some(format!("{problem}: unless lines were removed on purpose, it is cut off, so copy or export it again"))
    }
}
