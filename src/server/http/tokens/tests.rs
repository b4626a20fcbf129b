use std::io;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::json;

use super::sources::{KeyFile, MAX_BAD_READS, MIN_FETCH_INTERVAL};
use super::*;
use crate::server::token::tests::provider::{Provider, TestKey, key_set};
use crate::server::token::{Issuer, KeySet, RemoteKeys};

const KEY_IS_GONE: &str = "the key that signed the token is no longer accepted";

fn tokens(source: KeySource) -> Tokens {
    let (name, client_claim) = ("login".to_owned(), "sub".to_owned());
    let issuer =
        Issuer { name, iss: Vec::new(), source, audiences: Vec::new(), client_claim, required_claims: [].into() };
    Tokens::new(TokenKeys::of_issuers(None, vec![issuer]), usize::MAX)
}

/// Returns a verifier with these keys, and its key file, whose reads the test simulates.
fn with_file(keys: &[&TestKey]) -> (Tokens, KeyFile) {
    let tokens = tokens(KeySource::File(PathBuf::new()));
    let Source::File(path, of_issuer) = &tokens.0.as_ref().unwrap().sources[0] else { unreachable!() };
    let mut file = KeyFile::new(path.clone(), of_issuer.clone());
    file.note(Ok(key_set(keys).into()));
    (tokens, file)
}

async fn with_provider(keys: &[&TestKey], refresh: Duration) -> (Tokens, Provider) {
    let provider = Provider::start(None).await;
    provider.publish("/", &key_set(keys));
    let url = provider.url.parse().unwrap();
    let tokens = tokens(KeySource::Remote(RemoteKeys { url, discovered_issuer: None, ca: None, refresh }));
    tokio::spawn(tokens.clone().watch());
    (tokens, provider)
}

/// Checks a token like a client that retries after a 503.
async fn check_patiently(tokens: &Tokens, token: &str) -> Result<ValidToken, Refusal> {
    for _ in 0..5 {
        match tokens.check(token).await {
            Err(Refusal::KeysUnavailable(_)) => {}
            checked => return checked,
        }
    }
    panic!("the keys stay unavailable");
}

fn token(key: &TestKey) -> String {
    key.sign(json!({ "sub": "ann" }))
}

#[tokio::test]
async fn requests_and_streams_end_together_after_the_leeway() {
    let key = TestKey::new("one");
    let (tokens, _file) = with_file(&[&key]);
    let expires_s = now_s() - 1;
    let token = key.sign(json!({ "sub": "ann", "exp": expires_s }));
    let valid = tokens.check(&token).await.unwrap();
    assert_eq!(*valid.role, Role::Client("login#ann".to_owned()));
    assert_eq!(valid.ends_s, expires_s + LEEWAY_S + 1);
    let shared = tokens.0.as_ref().unwrap();
    assert!(shared.check(&token, valid.ends_s - 1).is_ok());
    assert_eq!(shared.check(&token, valid.ends_s).unwrap_err(), TokenError::Expired, "although it is remembered");
    assert_eq!(ValidToken { ends_s: now_s(), ..valid }.expiry().await, "the token has expired");

    let endless = tokens.check(&key.sign(json!({ "sub": "ann", "exp": u64::MAX }))).await.unwrap();
    assert_eq!(endless.expiry().now_or_never(), None);
    assert_eq!(Tokens::new(None, 0).check(&token).await.unwrap_err(), Refusal::NoIssuers);
}

#[tokio::test]
async fn removing_a_key_invalidates_its_tokens_and_no_others() {
    let (old, new) = (TestKey::new("old"), TestKey::new("new"));
    let (tokens, mut file) = with_file(&[&old, &new]);
    let (of_old, of_new) = (tokens.check(&token(&old)).await.unwrap(), tokens.check(&token(&new)).await.unwrap());
    let remembered = token(&old);
    tokens.check(&remembered).await.unwrap();
    // Another key takes over the ID.
    file.note(Ok(key_set(&[&TestKey::new("old"), &new]).into()));
    assert_eq!(tokens.check(&remembered).await.unwrap_err(), TokenError::Signature.into());
    assert_eq!((of_old.expiry().await, of_new.clone().expiry().now_or_never()), (KEY_IS_GONE, None));
    file.note(Ok(key_set(&[]).into()));
    assert_eq!(of_new.expiry().await, KEY_IS_GONE);
}

#[tokio::test]
async fn a_key_file_that_stays_unusable_stops_tokens_until_it_is_fixed() {
    let key = TestKey::new("one");
    let (tokens, mut file) = with_file(&[&key]);
    (0..=MAX_BAD_READS).for_each(|_| file.note(Err(io::Error::other("too many open files"))));
    let bad_reads: [fn() -> io::Result<Vec<u8>>; 4] = [
        || Ok("<html>".into()),
        || Err(io::ErrorKind::NotFound.into()),
        || Err(rustix::io::Errno::LOOP.into()),
        || crate::server::token::read_key_file("/dev/null".as_ref()),
    ];
    for bad_read in bad_reads {
        (1..MAX_BAD_READS).for_each(|_| file.note(bad_read()));
        let valid = tokens.check(&token(&key)).await.expect("the file may be being written");
        file.note(bad_read());
        assert_eq!(tokens.check(&token(&key)).await.unwrap_err(), TokenError::NoKeys("login".to_owned()).into());
        assert_eq!(valid.expiry().await, KEY_IS_GONE);
        file.note(Ok(key_set(&[&key]).into()));
    }
}

#[tokio::test]
async fn an_unknown_key_is_fetched_at_a_bounded_rate_while_other_tokens_pass() {
    let began = std::time::Instant::now();
    let (old, new) = (TestKey::new("old"), TestKey::new("new"));
    let (tokens, provider) = with_provider(&[&old], Duration::from_secs(3_600)).await;
    check_patiently(&tokens, &token(&old)).await.unwrap();
    provider.publish("/", &key_set(&[&old, &new]));
    let unknown: Vec<_> = (0..50).map(|number| token(&TestKey::new(&number.to_string()))).collect();
    let (of_new, of_old) = (token(&new), old.sign(json!({ "sub": "bob" })));
    let (refused, rotated, known) = tokio::join!(
        join_all(unknown.iter().map(|token| check_patiently(&tokens, token))),
        check_patiently(&tokens, &of_new),
        async { tokens.check(&of_old).now_or_never() },
    );
    assert!(rotated.is_ok() && known.expect("it does not wait").is_ok());
    assert!(refused.into_iter().all(|checked| checked.unwrap_err() == TokenError::Signature.into()));
    let forged = tokens.check(&token(&TestKey::new("old"))).now_or_never();
    assert!(forged.expect("a known ID causes no fetch").is_err());
    assert!(provider.requests() as u64 <= 1 + began.elapsed().as_secs() / MIN_FETCH_INTERVAL.as_secs());
}

#[tokio::test]
async fn published_keys_outlast_an_outage_and_end_when_they_are_withdrawn() {
    let key = TestKey::new("one");
    let (tokens, provider) = with_provider(&[&key], Duration::from_millis(10)).await;
    let valid = check_patiently(&tokens, &token(&key)).await.unwrap();
    provider.answer("/", "500 Internal Server Error\r\n\r\n");
    let unknown = tokens.check(&token(&TestKey::new("two"))).await;
    assert_eq!(unknown.unwrap_err(), Refusal::KeysUnavailable("login".to_owned()));
    assert!(tokens.check(&token(&key)).await.is_ok());
    provider.publish("/", &key_set(&[]));
    assert_eq!(valid.expiry().await, KEY_IS_GONE);
}

#[tokio::test]
async fn a_mistaken_issuer_is_named_although_another_takes_all_tokens() {
    let (tokens, _) = with_file(&[]);
    let any = (**tokens.0.unwrap().keys.borrow().issuers().next().unwrap()).clone();
    let named = Issuer { iss: vec!["https://a.example/".to_owned()], ..any.clone() };
    let mut keys = TokenKeys::of_issuers(None, vec![any, named]).unwrap();
    let own = TestKey::new("own");
    keys.replace_keys(0, KeySet::from_file(key_set(&[&own]).as_bytes()).unwrap());
    let tokens = Tokens::new(Some(keys), usize::MAX);

    let claims = json!({ "sub": "ann", "iss": "https://a.example" });
    assert!(tokens.check(&own.sign(claims.clone())).await.is_ok());
    let refusal = tokens.check(&TestKey::new("other").sign(claims)).await.unwrap_err().to_string();
    assert!(refusal.contains(r#"its `iss` is "https://a.example","#), "{refusal}");
}
