//! JSON web tokens with etcd's claims: `username`, `revision`, `exp`. One method and one key, both
//! the operator's: a token chooses neither. Tokens that are issued here also carry a [`Binding`],
//! in the claims `quorate_binding` and `quorate_index`, which etcd ignores.
//!
//! Source: RFC 7515 section 7.1, RFC 7518 section 3, RFC 7519 section 4.1.

use std::{fmt, time::Duration};

use aws_lc_rs::{
    hmac,
    rand::SystemRandom,
    signature::{
        self as lc, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey,
        RsaEncoding, RsaKeyPair, VerificationAlgorithm,
    },
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use quorate_etcd_kv::auth::Caller;
use quorate_tls::KeyError;
use serde_json::{Value, json};

use super::tokens::{Binding, Claims};

/// Signs and verifies JSON web tokens.
pub struct Jwt {
    method: String,
    ttl: Duration,
    keys: Keys,
}

/// The reason why keys and method do not make a [`Jwt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JwtError {
    /// No such method.
    #[error("sign-method must be EdDSA, or one of RS, PS, ES, HS with 256, 384 or 512")]
    Method,
    /// There is no key to verify tokens with.
    #[error("priv-key is missing or empty, and there is no usable pub-key")]
    NoKey,
    /// The private key does not fit the method.
    #[error("priv-key holds no key for this sign-method")]
    PrivateKey,
    /// The file of this option holds no usable key at all.
    #[error("{0}: {1}")]
    File(&'static str, KeyError),
    /// The public key can't be used.
    #[error("pub-key holds no PEM public key or certificate for this sign-method")]
    PublicKey,
    /// The public and private keys are not a pair.
    #[error("public and private keys don't match")]
    Mismatch,
}

enum Keys {
    Shared(Box<hmac::Key>),
    Pair(ParsedPublicKey, Option<PrivateKey>),
}

#[derive(Clone, Copy)]
enum Family {
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl Jwt {
    /// Takes the contents of the key files, empty for one that is not given: PEM, except for the
    /// secret of an `HS` method. With only a public key it verifies tokens of an outside issuer.
    /// New tokens last for `ttl`.
    ///
    /// # Errors
    /// The method, the public key or the private key is wrong; the error says which.
    pub fn new(
        method: &str,
        public: &[u8],
        private: &[u8],
        ttl: Duration,
    ) -> Result<Self, JwtError> {
        let pair = |family, checks| Keys::pair(family, checks, public, private);
        let keys = match method {
            "HS256" => Keys::shared(hmac::HMAC_SHA256, private),
            "HS384" => Keys::shared(hmac::HMAC_SHA384, private),
            "HS512" => Keys::shared(hmac::HMAC_SHA512, private),
            "RS256" => pair(Family::Rsa(&lc::RSA_PKCS1_SHA256), &lc::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => pair(Family::Rsa(&lc::RSA_PKCS1_SHA384), &lc::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => pair(Family::Rsa(&lc::RSA_PKCS1_SHA512), &lc::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => pair(Family::Rsa(&lc::RSA_PSS_SHA256), &lc::RSA_PSS_2048_8192_SHA256),
            "PS384" => pair(Family::Rsa(&lc::RSA_PSS_SHA384), &lc::RSA_PSS_2048_8192_SHA384),
            "PS512" => pair(Family::Rsa(&lc::RSA_PSS_SHA512), &lc::RSA_PSS_2048_8192_SHA512),
            "ES256" => pair(
                Family::Ecdsa(&lc::ECDSA_P256_SHA256_FIXED_SIGNING),
                &lc::ECDSA_P256_SHA256_FIXED,
            ),
            "ES384" => pair(
                Family::Ecdsa(&lc::ECDSA_P384_SHA384_FIXED_SIGNING),
                &lc::ECDSA_P384_SHA384_FIXED,
            ),
            "ES512" => pair(
                Family::Ecdsa(&lc::ECDSA_P521_SHA512_FIXED_SIGNING),
                &lc::ECDSA_P521_SHA512_FIXED,
            ),
            "EdDSA" => pair(Family::Ed25519, &lc::ED25519),
            _ => Err(JwtError::Method),
        }?;
        if keys.sign(b"").is_some_and(|signature| !keys.verifies(b"", &signature)) {
            return Err(JwtError::Mismatch);
        }
        Ok(Self { method: method.to_owned(), ttl, keys })
    }

    /// Whether it has a key to sign with.
    pub(super) fn can_sign(&self) -> bool {
        !matches!(self.keys, Keys::Pair(_, None))
    }

    /// `None` without a private key.
    pub(super) fn sign(&self, caller: &Caller, binding: &Binding, now: Duration) -> Option<String> {
        let end = now.saturating_add(self.ttl).as_secs();
        self.seal(&json!({
            "username": caller.user,
            "revision": caller.revision,
            "exp": end,
            "quorate_binding": binding.tag,
            "quorate_index": binding.index,
        }))
    }

    /// No part of a token is parsed before its signature is verified.
    pub(super) fn verify(&self, token: &str, now: Duration) -> Option<Claims> {
        let (signed, signature) = token.rsplit_once('.')?;
        self.keys.verifies(signed.as_bytes(), &BASE64.decode(signature).ok()?).then_some(())?;
        let parse = |part| serde_json::from_slice::<Value>(&BASE64.decode(part).ok()?).ok();
        let (head, claims) = signed.split_once('.')?;
        let head = parse(head)?;
        let claims = parse(claims)?;
        let time = |name, absent| match claims.get(name) {
            Some(seconds) => Duration::try_from_secs_f64(seconds.as_f64()?).ok(),
            None => Some(absent),
        };
        (*head.get("alg")? == self.method && time("nbf", now)? <= now).then_some(())?;
        let user = claims.get("username")?.as_str()?.to_owned();
        let caller = Caller { user, revision: claims.get("revision")?.as_u64()? };
        let binding = match claims.get("quorate_binding") {
            Some(tag) => Some(Binding {
                tag: tag.as_str()?.to_owned(),
                index: claims.get("quorate_index")?.as_u64()?,
            }),
            None => None,
        };
        Some(Claims { caller, end: time("exp", Duration::MAX)?, binding })
    }

    fn seal(&self, claims: &Value) -> Option<String> {
        let head = json!({ "alg": self.method, "typ": "JWT" });
        let signed = [&head, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        Some(format!("{signed}.{}", BASE64.encode(self.keys.sign(signed.as_bytes())?)))
    }
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt").field("method", &self.method).finish_non_exhaustive()
    }
}

impl Keys {
    fn shared(algorithm: hmac::Algorithm, secret: &[u8]) -> Result<Self, JwtError> {
        let key = (!secret.is_empty()).then(|| hmac::Key::new(algorithm, secret));
        key.map(|key| Self::Shared(Box::new(key))).ok_or(JwtError::NoKey)
    }

    fn pair(
        family: Family,
        checks: &'static dyn VerificationAlgorithm,
        public: &[u8],
        private: &[u8],
    ) -> Result<Self, JwtError> {
        let parse = || PrivateKey::parse(family, private);
        let private = (!private.is_empty()).then(parse).transpose()?;
        let public = if public.is_empty() {
            private.as_ref().ok_or(JwtError::NoKey)?.public().to_vec()
        } else {
            quorate_tls::public_key(public).map_err(|error| JwtError::File("pub-key", error))?
        };
        let public = ParsedPublicKey::new(checks, public).map_err(|_| JwtError::PublicKey)?;
        Ok(Self::Pair(public, private))
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Shared(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Self::Pair(_, private) => private.as_ref()?.sign(message),
        }
    }

    fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Shared(key) => hmac::verify(key, message, signature).is_ok(),
            Self::Pair(public, _) => public.verify_sig(message, signature).is_ok(),
        }
    }
}

impl PrivateKey {
    fn parse(family: Family, pem: &[u8]) -> Result<Self, JwtError> {
        let key =
            quorate_tls::private_key(pem).map_err(|error| JwtError::File("priv-key", error))?;
        let der = key.secret_der();
        let parsed = match family {
            Family::Rsa(padding) => {
                let pair = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
                pair.map(|pair| Self::Rsa(pair, padding))
            }
            Family::Ecdsa(curve) => EcdsaKeyPair::from_private_key_der(curve, der).map(Self::Ecdsa),
            Family::Ed25519 => Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(Self::Ed25519),
        };
        parsed.map_err(|_| JwtError::PrivateKey)
    }

    fn public(&self) -> &[u8] {
        match self {
            Self::Rsa(pair, _) => pair.public_key().as_ref(),
            Self::Ecdsa(pair) => pair.public_key().as_ref(),
            Self::Ed25519(pair) => pair.public_key().as_ref(),
        }
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        Some(match self {
            Self::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*padding, &random, message, &mut signature).ok()?;
                signature
            }
            Self::Ecdsa(pair) => pair.sign(&random, message).ok()?.as_ref().to_vec(),
            Self::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1000);
    const TTL: Duration = Duration::from_secs(5);

    fn jwt(method: &str, public: &str, private: &str) -> Result<Jwt, JwtError> {
        Jwt::new(method, public.as_bytes(), private.as_bytes(), TTL)
    }

    #[test]
    fn what_a_private_key_signs_its_public_key_takes_and_no_other() {
        let families = [
            (&rcgen::PKCS_RSA_SHA256, "RS256 RS384 RS512 PS256 PS384 PS512"),
            (&rcgen::PKCS_ECDSA_P256_SHA256, "ES256"),
            (&rcgen::PKCS_ECDSA_P384_SHA384, "ES384"),
            (&rcgen::PKCS_ECDSA_P521_SHA512, "ES512"),
            (&rcgen::PKCS_ED25519, "EdDSA"),
        ];
        let caller = Caller { user: "ann".into(), revision: 3 };
        let binding = Binding { tag: "tag".into(), index: 7 };
        for (family, methods) in families {
            let [ours, other] = [(); 2].map(|()| rcgen::KeyPair::generate_for(family).unwrap());
            let public = ours.public_key_pem();
            let private = ours.serialize_pem();
            let other = other.public_key_pem();
            for method in methods.split(' ') {
                let token =
                    jwt(method, "", &private).unwrap().sign(&caller, &binding, NOW).unwrap();
                let checks = jwt(method, &public, "").unwrap();
                assert_eq!(
                    checks.verify(&token, NOW),
                    Some(Claims {
                        caller: caller.clone(),
                        end: NOW + TTL,
                        binding: Some(binding.clone())
                    })
                );
                assert_eq!(checks.sign(&caller, &binding, NOW), None);
                assert_eq!(jwt(method, &other, "").unwrap().verify(&token, NOW), None);
                assert_eq!(jwt(method, &other, &private).err(), Some(JwtError::Mismatch));
                let confused =
                    jwt("HS256", "", &public).unwrap().sign(&caller, &binding, NOW).unwrap();
                assert_eq!(checks.verify(&confused, NOW), None);
            }
        }
    }

    #[test]
    fn rsa_public_key_may_be_pkcs1() {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
        let body = base64::prelude::BASE64_STANDARD.encode(pair.public_key_raw());
        let public =
            format!("-----BEGIN RSA PUBLIC KEY-----\n{body}\n-----END RSA PUBLIC KEY-----");
        let signs = jwt("RS256", &public, &pair.serialize_pem()).unwrap();
        let token = signs.seal(&json!({ "username": "a", "revision": 1 })).unwrap();
        assert!(jwt("RS256", &public, "").unwrap().verify(&token, NOW).is_some());
    }

    #[test]
    fn etcd_pr_15676_a_token_without_its_claims_is_refused() {
        let jwt = jwt("HS256", "", "secret").unwrap();
        let holds = |claims| jwt.verify(&jwt.seal(&claims).unwrap(), NOW).is_some();
        assert!(holds(json!({ "username": "a", "revision": 1 })));
        for claims in [
            json!([]),
            json!({ "username": "a" }),
            json!({ "revision": 1 }),
            json!({ "username": 1, "revision": 1 }),
            json!({ "username": "a", "revision": -1 }),
            json!({ "username": "a", "revision": 1, "exp": "never" }),
            json!({ "username": "a", "revision": 1, "exp": 1e300 }),
            json!({ "username": "a", "revision": 1, "nbf": 1001 }),
        ] {
            assert!(!holds(claims.clone()), "{claims}");
        }
    }
}
