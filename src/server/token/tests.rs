pub(crate) mod provider;

use data_encoding::BASE64URL_NOPAD;
use jsonwebtoken::Algorithm;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::json;

use super::*;
use crate::transport::issue::Issued;
use provider::{TestKey, key_set};

fn now_s() -> u64 {
    jsonwebtoken::get_current_timestamp()
}

fn rules(issuer: Option<&str>, audience: Option<&str>) -> TokenRules {
    TokenRules { keys: "keys".into(), issuer: issuer.map(str::to_owned), audience: audience.map(str::to_owned) }
}

fn keys(file: &str) -> TokenKeys {
    accepting([(Issuer::of_rules(&rules(None, None)), file)])
}

/// Issuers, each with the content of its key file.
fn accepting<const N: usize>(issuers: [(Issuer, &str); N]) -> TokenKeys {
    let with_keys =
        |(issuer, file): (_, &str)| (Arc::new(issuer), Arc::new(KeySet::from_file(file.as_bytes()).unwrap()));
    TokenKeys { rules: TokenRules::default(), issuers: issuers.map(with_keys).into() }
}

/// An issuer whose tokens have its name as `iss`.
fn named(name: &str) -> Issuer {
    Issuer { name: name.to_owned(), ..Issuer::of_rules(&rules(Some(name), None)) }
}

fn client(keys: &TokenKeys, token: &str) -> Result<String, TokenError> {
    keys.check(token).map(|owner| owner.client)
}

fn part(value: &Value) -> String {
    BASE64URL_NOPAD.encode(value.to_string().as_bytes())
}

/// Signs a token with arbitrary claims, without validating them.
fn signed(key: &str, claims: &Value) -> String {
    ring_provider::install();
    let key = SigningKey::from_pem(key).unwrap();
    jsonwebtoken::encode(&Header::new(Algorithm::EdDSA), claims, &key.0).unwrap()
}

#[test]
fn a_token_names_its_owner_until_it_expires() {
    let Issued { cert_pem: public, key_pem: private } = SigningKey::create().unwrap();
    let claims = TokenClaims::new("alice", 30);
    let token = SigningKey::from_pem(&private).unwrap().sign(&claims).unwrap();
    let owner = TokenOwner { client: "alice".to_owned(), expires_s: claims.expires_s };
    assert_eq!(keys(&public).check(&token), Ok(owner));
    let other = SigningKey::create().unwrap().cert_pem;
    assert_eq!(keys(&other).check(&token), Err(TokenError::Signature));
    assert!(keys(&(other + &public)).check(&token).is_ok(), "while a key is replaced, there are two");
    assert!(SigningKey::from_pem(&private).unwrap().sign(&TokenClaims::new("a\nb", 1)).is_err());
}

#[test]
fn claims_decide_who_may_use_a_token_and_when() {
    let Issued { cert_pem: public, key_pem: private } = SigningKey::create().unwrap();
    let check = |rules: TokenRules, claims: Value| {
        client(&accepting([(Issuer::of_rules(&rules), &public)]), &signed(&private, &claims))
    };
    let (now, later) = (now_s(), now_s() + 600);
    let any = || rules(None, None);
    let claim = |name: &str| Err(TokenError::Claim(name.to_owned()));
    for (rules, claims, expected) in [
        (any(), json!({ "sub": "a", "exp": later }), Ok("a".to_owned())),
        (any(), json!({ "sub": "a", "exp": later as f64 + 0.5 }), Ok("a".to_owned())),
        (any(), json!({ "sub": "a", "exp": now - 5 }), Ok("a".to_owned())),
        (any(), json!({ "sub": "a", "exp": now - 600 }), Err(TokenError::Expired)),
        (any(), json!({ "sub": "a" }), claim("exp")),
        (any(), json!({ "exp": later }), claim("sub")),
        (any(), json!({ "sub": "a", "exp": later, "nbf": later }), Err(TokenError::Early)),
        (any(), json!({ "sub": "a", "exp": later, "aud": "b" }), Err(TokenError::Audience)),
        (rules(None, Some("z")), json!({ "sub": "a", "exp": later, "aud": ["b", "z"] }), Ok("a".to_owned())),
        (rules(None, Some("z")), json!({ "sub": "a", "exp": later }), claim("aud")),
        (rules(Some("i"), None), json!({ "sub": "a", "exp": later, "iss": "j" }), Err(TokenError::Issuer)),
        (rules(Some("i"), None), json!({ "sub": "a", "exp": later, "iss": "i" }), Ok("a".to_owned())),
        (rules(Some("i"), None), json!({ "sub": "a", "exp": later }), claim("iss")),
        (any(), json!({ "sub": 7, "exp": later }), claim("sub")),
        (any(), json!({ "sub": "", "exp": later }), Err(TokenError::Subject(String::new()))),
        (any(), json!({ "sub": "a\n", "exp": later }), Err(TokenError::Subject("a\n".into()))),
        (any(), json!({ "sub": "a".repeat(256), "exp": later }), Err(TokenError::Subject("a".repeat(255)))),
    ] {
        assert_eq!(check(rules, claims.clone()), expected, "{claims}");
    }
}

#[test]
fn no_token_is_accepted_by_another_algorithm_than_its_keys() {
    let Issued { cert_pem: public, key_pem: private } = SigningKey::create().unwrap();
    let claims = json!({ "sub": "a", "exp": now_s() + 600 });
    let good = signed(&private, &claims);
    let keys = keys(&public);
    let refused = |token: &str| keys.check(token).unwrap_err();
    let algorithm = TokenError::Algorithm("EdDSA".to_owned());
    let unsigned = |algorithm: &str| format!("{}.{}.", part(&json!({ "alg": algorithm })), part(&claims));
    for name in ["none", "None", "HS256", "ES256", "RS256", "RS512", "x"] {
        assert_eq!(refused(&unsigned(name)), algorithm, "{name}");
    }
    // The public key as the secret of an HMAC.
    let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, public.as_bytes());
    let message = unsigned("HS256").trim_end_matches('.').to_owned();
    let signature = BASE64URL_NOPAD.encode(ring::hmac::sign(&secret, message.as_bytes()).as_ref());
    assert_eq!(refused(&format!("{message}.{signature}")), algorithm);
    assert_eq!(refused(&unsigned("EdDSA")), TokenError::Signature);
    let (message, signature) = good.rsplit_once('.').unwrap();
    assert_eq!(refused(&format!("{message}.AAAA{}", &signature[4..])), TokenError::Signature);
    for token in ["", ".", "..", "a.b.c"] {
        assert!(matches!(refused(token), TokenError::Malformed | TokenError::Algorithm(_)), "{token}");
    }
}

#[test]
fn key_sets_may_have_keys_of_several_kinds() {
    let random = SystemRandom::new();
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8.as_ref(), &random).unwrap();
    let point = pair.public_key().as_ref();
    let coordinate = |range: std::ops::Range<usize>| BASE64URL_NOPAD.encode(&point[range]);
    let key = json!({ "kty": "EC", "crv": "P-256", "kid": "one", "x": coordinate(1..33), "y": coordinate(33..65) });
    let others = [
        json!({ "kty": "oct", "k": "c2VjcmV0" }),
        json!({ "kty": "EC", "crv": "secp256k1", "x": "", "y": "" }),
        json!({ "kty": "RSA", "use": "enc", "n": "AQAB", "e": "AQAB" }),
        json!({ "kty": "new" }),
    ];
    let all: Vec<_> = others.iter().chain([&key]).collect();
    let token = |id: &str| {
        let header = part(&json!({ "alg": "ES256", "kid": id }));
        let message = format!("{header}.{}", part(&json!({ "sub": "bob", "exp": now_s() + 600 })));
        let signature = pair.sign(&random, message.as_bytes()).unwrap();
        format!("{message}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
    };
    let set = keys(&json!({ "keys": all }).to_string());
    assert_eq!(set.check(&token("one")).unwrap().client, "bob");
    assert_eq!(set.check(&token("two")), Err(TokenError::Signature));
    assert!(keys(&key.to_string()).check(&token("one")).is_ok(), "a key alone");

    let error = |file: &str| KeySet::from_file(file.as_bytes()).unwrap_err();
    assert!(error(&json!({ "keys": others }).to_string()).contains("no Ed25519, P-256 or RSA key"));
    assert!(error("{}").contains("'keys' is missing") && error("{").contains("not JSON") && error("x").contains("PEM"));
    let private = SigningKey::create().unwrap().key_pem;
    assert!(error(&private).contains("give it the public key"));
}

#[test]
fn rsa_keys_check_what_others_have_signed() {
    // Generated with `openssl genrsa 2048`, and `openssl dgst -sha256 -sign` of the message.
    let token = include_str!("tests/rs256.token").trim_end();
    let keys = keys(include_str!("tests/rs256.pem"));
    assert_eq!(keys.check(token).unwrap().client, "carol");
    let (message, signature) = token.rsplit_once('.').unwrap();
    let header = message.split_once('.').unwrap().0;
    let forged = format!("{header}.{}", part(&json!({ "sub": "eve", "exp": now_s() + 600 })));
    assert_eq!(keys.check(&format!("{forged}.{signature}")), Err(TokenError::Signature));
}

#[test]
fn a_changed_file_is_read_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("token.pem");
    std::fs::write(&path, SigningKey::create().unwrap().cert_pem).unwrap();
    let keys = TokenKeys::load(TokenRules { keys: path.clone(), ..TokenRules::default() }).unwrap();
    assert!(keys.reload().unwrap().is_none());
    let Issued { cert_pem: public, key_pem: private } = SigningKey::create().unwrap();
    std::fs::write(&path, &public[..30]).unwrap();
    assert!(keys.reload().is_err(), "it is being written");
    std::fs::write(&path, public).unwrap();
    let token = SigningKey::from_pem(&private).unwrap().sign(&TokenClaims::new("a", 1)).unwrap();
    assert!(keys.check(&token).is_err() && keys.reload().unwrap().unwrap().check(&token).is_ok());
    std::fs::remove_file(&path).unwrap();
    assert!(keys.reload().unwrap_err().to_string().contains("token.pem"));
}

#[test]
fn every_subject_of_every_issuer_is_a_client_of_its_own() {
    let key = TestKey::new("key");
    let set = key_set(&[&key]);
    let keys = accepting([(Issuer::of_rules(&rules(None, None)), &set), (named("one"), &set), (named("two"), &set)]);
    let name = |iss: &str, sub: &str| client(&keys, &key.sign(json!({ "iss": iss, "sub": sub }))).unwrap();
    assert_eq!(
        [name("other", "alice"), name("one", "alice"), name("two", "alice")],
        ["alice", "one#alice", "two#alice"]
    );
    for subject in [
        "auth0|6553da60a54af58e29493993",
        "awZfdIir8YFdGZWkvCejDoUb7SjTDicx@clients",
        "repo:octo-org/octo-repo:environment:prod",
        "system:serviceaccount:my-namespace:my-serviceaccount",
        "one#alice",
        "zraft://admin/alice",
        &"a".repeat(MAX_SUBJECT_BYTES),
    ] {
        assert_eq!(name("one", subject), format!("one#{subject}"));
        assert_eq!(name("other", subject), format!("default#{subject}"));
    }
}

#[test]
fn all_spellings_of_an_issuer_name_the_same_client() {
    let key = TestKey::new("key");
    let spellings = ["https://one.example", "one.example"];
    let keys = accepting([(Issuer { iss: spellings.map(str::to_owned).into(), ..named("one") }, &key_set(&[&key]))]);
    for iss in spellings {
        assert_eq!(client(&keys, &key.sign(json!({ "iss": iss, "sub": "a" }))), Ok("one#a".to_owned()));
    }
}

#[test]
fn a_key_signs_only_for_its_own_issuer() {
    let (own, other) = (TestKey::new("key"), TestKey::new("key"));
    let keys = accepting([(named("one"), &key_set(&[&own])), (named("two"), &key_set(&[&other]))]);
    let check = |iss: Value| client(&keys, &other.sign(json!({ "iss": iss, "sub": "a" })));
    assert_eq!(check(json!("two")), Ok("two#a".to_owned()));
    assert_eq!(
        [check(json!("one")), check(json!(["two", "one"]))],
        [Err(TokenError::Signature), Err(TokenError::Signature)]
    );
    assert_eq!(check(json!("three")), Err(TokenError::Issuer));
}

#[test]
fn an_issuer_has_audiences_required_claims_and_a_claim_that_names_the_client() {
    let key = TestKey::new("key");
    let required = json!({ "azp": ["web", "app"], "verified": [true], "scope": ["write"], "/realm/roles": ["staff"] });
    let issuer = Issuer {
        audiences: vec!["x".to_owned(), "y".to_owned()],
        client_claim: "email".to_owned(),
        required_claims: serde_json::from_value(required).unwrap(),
        ..named("one")
    };
    let keys = accepting([(issuer, &key_set(&[&key]))]);
    let with = |name: &str, value: Value| {
        let mut claims = json!({
            "iss": "one", "aud": "y", "email": "ann@example.com", "azp": "app", "verified": true, "scope": "read write",
            "realm": { "roles": ["guest", "staff"] },
        });
        claims[name] = value;
        client(&keys, &key.sign(claims))
    };
    assert_eq!(with("aud", json!(["x", "z"])), Ok("one#ann@example.com".to_owned()));
    assert_eq!(with("aud", json!("z")), Err(TokenError::Audience));
    assert_eq!(with("email", Value::Null), Err(TokenError::Claim("email".to_owned())));
    for (name, value) in
        [("azp", json!("other app")), ("azp", Value::Null), ("verified", json!("true")), ("scope", json!("overwrite"))]
    {
        assert_eq!(with(name, value), Err(TokenError::RequiredClaim(name.to_owned())));
    }
    assert_eq!(with("realm", json!({})), Err(TokenError::RequiredClaim("/realm/roles".to_owned())));
}

#[test]
fn a_token_may_list_200_groups_and_a_longer_one_is_told_so() {
    let key = TestKey::new("key");
    let keys = keys(&key_set(&[&key]));
    let token = |count| key.sign(json!({ "sub": "a", "groups": vec!["aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"; count] }));
    assert!(keys.check(&token(200)).is_ok());
    assert!(keys.check(&token(400)).unwrap_err().to_string().contains("too long"));
}

#[test]
fn an_empty_key_set_accepts_nothing() {
    let token = TestKey::new("key").sign(json!({ "sub": "a" }));
    assert_eq!(keys(&key_set(&[])).check(&token), Err(TokenError::NoKeys("default".to_owned())));
}

#[test]
fn the_signing_key_has_the_form_that_openssl_writes() {
    // The first characters of the key in RFC 8410, section 10.3, and its length.
    let private = SigningKey::create().unwrap().key_pem;
    let lines: Vec<_> = private.lines().collect();
    assert!(lines.len() == 3 && lines[1].starts_with("MC4CAQAwBQYDK2VwBCIEI") && lines[1].len() == 64);
}

#[test]
fn skipped_keys_are_named_with_the_reason() {
    let published = json!({ "keys": [
        { "kid": "a", "alg": "ES384", "kty": "EC", "crv": "P-384", "x": "AA", "y": "AA" },
        { "kid": "b", "alg": "PS256", "kty": "RSA", "n": "AA", "e": "AQAB" },
        { "kid": "c", "alg": "RS256", "kty": "RSA", "n": "AA==", "e": "AQAB" },
    ] });
    let expected = [
        r#"the key "a" (alg "ES384") is not an Ed25519, P-256 or RSA key"#,
        r#"the key "b" (alg "PS256") is not for EdDSA, ES256 or RS256"#,
        r#"the key "c" (alg "RS256") is not encoded in base64url without padding"#,
    ];
    assert_eq!(KeySet::from_published(published.to_string().as_bytes()).unwrap().skipped(), expected.join("; "));
}
