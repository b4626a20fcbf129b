//! The optional `streams` interface.

use super::Component;
use crate::bindings::streams::exports::zraft::backend::streams;
use crate::{Backend, Readers};

impl<B: Backend> streams::Guest for Component<B> {
    fn declare() -> Vec<(String, streams::Readers)> {
        let rule = |readers| match readers {
            Readers::Anybody => streams::Readers::Anybody,
            Readers::Users => streams::Readers::Users,
            Readers::Admins => streams::Readers::Admins,
        };
        B::STREAMS.iter().map(|&(name, readers)| (name.to_owned(), rule(readers))).collect()
    }
}
