//! The addresses through which a client reaches a fleet.

use std::fmt;
use std::str::FromStr;

use crate::types::{NodeAddr, ParseError, PeerId};
use crate::util::text::is_blank;

/// One or more nodes of a fleet, parsed from `host:port`, separated by commas or spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nodes(Vec<NodeAddr>);

impl Nodes {
    /// The environment variable in which the command line looks for them.
    pub const VARIABLE: &str = "ZRAFT_NODES";

    /// Returns the list of peers that stands for the cluster with this name, wherever it runs.
    ///
    /// # Errors
    /// [`ParseError::Name`] if the name is not valid.
    pub fn peers(&self, name: &str) -> Result<Vec<PeerId>, ParseError> {
        self.0.iter().map(|node| PeerId::new(name, node.clone())).collect()
    }

    /// Returns `None` if there is no address.
    pub(in crate::client) fn from_addresses(addresses: impl IntoIterator<Item = NodeAddr>) -> Option<Self> {
        Some(Self(addresses.into_iter().collect())).filter(|nodes| !nodes.0.is_empty())
    }

    /// The addresses. There is at least one.
    #[must_use]
    pub fn as_slice(&self) -> &[NodeAddr] {
        &self.0
    }
}

impl From<NodeAddr> for Nodes {
    fn from(node: NodeAddr) -> Self {
        Self(vec![node])
    }
}

impl FromStr for Nodes {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let words = text.split(|c: char| is_blank(c) || c == ',').filter(|word| !word.is_empty());
        let nodes: Vec<_> = words.map(str::parse).collect::<Result<_, _>>()?;
        if nodes.is_empty() { Err(ParseError::Address(text.to_owned())) } else { Ok(Self(nodes)) }
    }
}

impl fmt::Display for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(NodeAddr::as_str)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_read_as_editors_save_them() {
        assert_eq!("\u{feff}a:1, b:2\r\nc:3\r".parse::<Nodes>().unwrap().to_string(), "a:1,b:2,c:3");
    }
}
