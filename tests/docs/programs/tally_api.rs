//! What `#[api]` generates for a new project, whose crate exists only once a page has created it.

use std::marker::PhantomData;

use zraft::{Call, CallsApi};

pub type CounterApi = CallsApi<()>;

pub fn add(by: i64) -> Call<CounterApi, [(); 0], Result<i64, String>> {
    let decode =
        |reply: Result<&[u8], &str>| reply.map_or_else(|error| Ok(Err(error.into())), |sum| number(sum).map(Ok));
    (Ok(format!(r#"{{"add":{{"by":{by}}}}}"#).into()), decode, PhantomData)
}

pub fn sum() -> Call<CounterApi, [(); 3], (i64,)> {
    (Ok(br#""sum""#.into()), |reply| Ok((number(reply?)?,)), PhantomData)
}

fn number(json: &[u8]) -> Result<i64, String> {
    String::from_utf8_lossy(json).parse().map_err(|_| "it is not a number".to_owned())
}
