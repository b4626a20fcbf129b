//! The corrected type of the case `spoiled`, which reads what either earlier build has written.

use serde::{Deserialize, Serialize};

use crate::{Constructor, Shape, of};

pub(crate) fn case(name: &str) -> Option<Constructor> {
    ["", "spoiled"].contains(&name).then_some(of::<Spoiled>)
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Spoiled {
    #[serde(alias = "id")]
    sum: u32,
    #[serde(alias = "note")]
    remark: Option<String>,
}

impl Shape for Spoiled {}
