//! Tries many more samples than the test on nodes has time for.

use zraft_backend::{Bincode, Decode, Described, Encode, Json};

use crate::api::{Sample, Value};

fn arrives<C: Encode<Value> + Decode<Value>>(value: &Value) -> bool {
    let Ok(bytes) = C::encode(value) else { return false };
    assert_eq!(C::decode(bytes).as_ref(), Ok(value));
    true
}

#[test]
fn a_value_arrives_equal_unless_its_codec_refuses_it() {
    for seed in 0..20_000 {
        let Sample { value, fits_json, fits_bincode } = Sample::new(seed);
        assert_eq!((arrives::<Json>(&value), arrives::<Bincode>(&value)), (fits_json, fits_bincode), "{value:?}");

        // The encoding of snapshots refuses nothing.
        let described = Described(value);
        assert_eq!(Bincode::decode(Bincode::encode(&described).unwrap()), Ok(described));
    }
}
