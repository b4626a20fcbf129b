//! Values that JSON makes difficult.
#![cfg(feature = "json")]

use std::collections::BTreeMap;

use zraft_backend::testing::Cluster;
use zraft_backend::{Apply, Backend, Decode, Encode, Json, Query};

/// JSON cannot represent its keys.
type Grid = BTreeMap<(u8, u8), u8>;

#[derive(serde::Serialize, serde::Deserialize)]
struct Board(Grid);

impl Backend for Board {
    const VERSION: &str = "board 1";
    type Codec = Json;
    type Command = u8;
    type Query = ();
    type Reply = Grid;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self(Grid::from([((0, 0), 0)])))
    }

    fn apply(&mut self, piece: u8, _at: &mut Apply) -> Result<Grid, String> {
        self.0.insert((0, 0), piece);
        Ok(self.0.clone())
    }

    fn query(&self, (): (), _at: &mut Query) -> Result<Grid, String> {
        Ok(self.0.clone())
    }
}

#[test]
#[should_panic(expected = "the reply to a command cannot be encoded: key must be a string")]
fn a_command_whose_reply_has_no_encoding_panics() {
    let _ = Cluster::<Board>::start(b"").unwrap().write(&1);
}

#[test]
fn a_query_whose_reply_has_no_encoding_is_refused() {
    assert_eq!(Cluster::<Board>::start(b"").unwrap().query(&()), Err("key must be a string".to_owned()));
}

#[test]
fn floats_keep_their_last_digit() {
    let roots = (0..1000).map(|number| f64::from(number).sqrt());
    for float in roots.chain([945.270_695_553_922_3, f64::MAX, f64::MIN_POSITIVE]) {
        assert_eq!(Json::decode(Json::encode(&float).unwrap()), Ok(float));
    }
}
