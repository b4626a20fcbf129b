//! Values that JSON makes difficult.
#![cfg(feature = "json")]

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use zraft_backend::testing::Cluster;
use zraft_backend::{Apply, Backend, Decode, Encode, Json, Query};

/// JSON cannot represent its keys.
type Grid = BTreeMap<(u8, u8), u8>;

#[derive(Serialize, Deserialize)]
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

#[test]
fn floats_that_are_not_finite_are_refused_by_their_field() {
    #[derive(Serialize)]
    struct Account {
        rate: Option<f32>,
    }
    let refusal = Json::encode(&[Account { rate: None }, Account { rate: Some(f32::NAN) }]).unwrap_err();
    assert!(refusal.starts_with("in `rate`: JSON has no NaN"), "{refusal}");
    assert!(Json::encode(&f64::NEG_INFINITY).unwrap_err().starts_with("JSON has no infinity"));
}

#[test]
fn some_of_null_is_refused() {
    #[derive(Serialize)]
    struct Wrapper(Option<u8>);
    for encoded in [
        Json::encode(&Some(())),
        Json::encode(&[Some(None::<u8>)]),
        Json::encode(&Some(Wrapper(None))),
        Json::encode(&Some(serde_json::Value::Null)),
        Json::encode(&BTreeMap::from([(1, Some(None::<u8>))])),
    ] {
        assert!(encoded.unwrap_err().contains("cannot tell None from Some"));
    }
    assert_eq!(Json::encode(&(None::<Option<u8>>, Some([None::<u8>]), ())).unwrap(), b"[null,[null],null]");
}

#[test]
fn a_patch_can_clear_a_field() {
    #[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
    struct Patch {
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        limit: Option<Option<u8>>,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        patch: Patch,
    }
    fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u8>>, D::Error> {
        Option::deserialize(deserializer).map(Some)
    }

    for limit in [None, Some(None), Some(Some(1))] {
        let patches = (Patch { limit }, Flat { patch: Patch { limit } });
        assert_eq!(Json::decode(Json::encode(&patches).unwrap()), Ok(patches));
    }
}

#[test]
fn an_f32_survives_being_read_as_an_f64() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Float { value: f32 },
    }
    for value in [7.038531e-26, -7.038531e-26, 0.1] {
        assert_eq!(Json::decode(Json::encode(&value).unwrap()), Ok(value));
        assert_eq!(Json::decode(Json::encode(&Tagged::Float { value }).unwrap()), Ok(Tagged::Float { value }));
    }
}
