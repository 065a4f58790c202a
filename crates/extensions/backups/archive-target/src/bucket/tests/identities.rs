//! Identities without static keys, and the services other than S3.

use tempfile::NamedTempFile;

use super::*;

const ROLE: &str = r#"{"AccessKeyId": "role", "SecretAccessKey": "very-secret", "Token": "session",
    "Expiration": "2999-01-01T00:00:00Z"}"#;
const BEARER: &str = r#"{"access_token": "session", "expires_in": 3600,
    "expires_on": "32472144000"}"#;
const SIGNED_BY_ROLE: [&str; 2] = ["Credential=role/", "x-amz-security-token: session"];

fn token_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(file.path(), SECRET).unwrap();
    file
}

fn path(file: &NamedTempFile) -> &str {
    file.path().to_str().unwrap()
}

/// Writes and reads an object, and checks that both requests have `proof`.
fn call_twice(text: &str, variables: &[(&str, &str)], proof: &[&str]) {
    let (url, requests) = server(vec![ok(""), ok("content")]);
    let target = open(&format!("{text}&endpoint={url}"), variables).unwrap();
    target.put("a", "content".into()).unwrap();
    assert_eq!(target.get("a").unwrap().unwrap(), "content");
    for request in requests.join().unwrap() {
        assert_has(&request, proof);
    }
}

#[test]
fn web_identity_is_exchanged_once_for_a_role() {
    let (sts, requests) = server(vec![
        ok("<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
            <AccessKeyId>role</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
            <SessionToken>session</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration>\
            </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"),
        refusal(403, "AccessDenied"),
    ]);
    let token = token_file();
    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", path(&token)),
        ("AWS_ROLE_ARN", "backups"),
        ("AWS_ENDPOINT_URL_STS", &sts),
    ];
    call_twice("s3://bucket?", &variables, &SIGNED_BY_ROLE);
    let refused = open(&format!("s3://bucket?endpoint={sts}"), &variables).unwrap().delete("a");
    let Err(Error::Bucket { why, .. }) = refused else { panic!("{refused:?}") };
    assert!(why.starts_with("ask 127.0.0.1 for credentials") && !why.contains(SECRET), "{why}");
    assert_has(&requests.join().unwrap()[0], &["RoleArn=backups", "WebIdentityToken=very-secret"]);
}

#[test]
fn pod_identity_is_renewed_when_it_expires_and_passes_no_proxy() {
    let (agent, requests) = server(vec![ok(&ROLE.replace("2999", "2001")), ok(ROLE)]);
    let token = token_file();
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path(&token)),
    ];
    let (proxy, proxied) = server(vec![ok(""); 2]);
    let variables = [variables[0], variables[1], ("HTTP_PROXY", &proxy)];
    let target = open("s3://bucket?endpoint=http://127.0.0.1:1&proxy=env", &variables).unwrap();
    for _ in 0..2 {
        target.get("a").unwrap();
    }
    assert_has(&requests.join().unwrap()[1], &["authorization: very-secret"]);
    assert_has(&proxied.join().unwrap()[1], &SIGNED_BY_ROLE);
}

#[test]
fn instance_role_is_asked_if_the_url_or_the_environment_says_so() {
    for (text, keys) in [("s3://bucket?identity=instance", &KEYS[..]), ("s3://bucket?", &[])] {
        let (metadata, requests) = server(vec![ok("ticket"), ok("backups"), ok(ROLE)]);
        let url = format!("{metadata}/");
        let variables = [keys, &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*url)]].concat();
        call_twice(text, &variables, &SIGNED_BY_ROLE);
        let asked = ["GET /latest/meta-data/iam/security-credentials/backups", "token: ticket"];
        assert_has(&requests.join().unwrap()[2], &asked);
    }
}

#[test]
fn google_falls_back_only_to_the_metadata_service_that_is_named() {
    let (metadata, requests) = server(vec![answer(404, "", ""), ok(BEARER)]);
    let variables = [("GCE_METADATA_HOST", metadata.trim_start_matches("http://"))];
    call_twice("gs://bucket?", &variables, &["/bucket/a HTTP", "authorization: Bearer session"]);
    let asked = ["/service-accounts/default/token", "metadata-flavor: Google"];
    assert_has(&requests.join().unwrap()[1], &asked);
}

#[test]
fn google_bucket_is_listed_and_tells_absence_from_denial() {
    let (metadata, _) = server(vec![ok(BEARER)]);
    let answers = [(404, "NoSuchKey"), (404, "NoSuchKey"), (403, "AccessDenied")];
    let answers = answers.map(|(status, code)| refusal(status, code));
    let (url, _) = server([listing(&["pre/a/1"], None)].into_iter().chain(answers).collect());
    let variables = [("GCE_METADATA_HOST", metadata.trim_start_matches("http://"))];
    let target = open(&format!("gs://bucket/pre?endpoint={url}"), &variables).unwrap();
    assert_eq!(list_all(&target, "a/", "").unwrap(), ["a/1"]);
    assert_eq!(target.get("a").unwrap(), None);
    target.delete("a").unwrap();
    assert!(matches!(target.delete("a"), Err(Error::Denied { .. })));
}

#[test]
fn azure_takes_a_workload_identity_a_managed_one_or_a_key() {
    let (authority, requests) = server(vec![ok(BEARER); 2]);
    let token = token_file();
    let text = "az://bucket?account=own";
    let variables = [
        ("AZURE_CLIENT_ID", "client"),
        ("AZURE_TENANT_ID", "tenant"),
        ("AZURE_FEDERATED_TOKEN_FILE", path(&token)),
        ("AZURE_AUTHORITY_HOST", &format!("{authority}/")),
    ];
    call_twice(text, &variables, &["authorization: Bearer session"]);
    call_twice(text, &[("IDENTITY_ENDPOINT", &authority)], &["authorization: Bearer session"]);
    call_twice(text, &[("AZURE_STORAGE_KEY", "a2V5")], &["authorization: SharedKey own:"]);
    let requests = requests.join().unwrap();
    assert_has(&requests[0], &["POST /tenant/oauth2/v2.0/token", "client_assertion=very-secret"]);
    assert_has(&requests[1], &["metadata: true"]);
}

#[test]
fn azure_container_is_listed_and_tells_absence_from_denial() {
    let blob = |name: &str| {
        format!(
            "<Blob><Name>{name}</Name><Properties><Content-Length>1</Content-Length>\
             <Last-Modified>Sun, 06 Nov 1994 08:49:37 GMT</Last-Modified>\
             <Content-Type>t</Content-Type></Properties></Blob>"
        )
    };
    let blobs = blob("a/1") + &blob("a/2");
    let batch = |inner: String| {
        let head = "--b\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n";
        let kind = "content-type: multipart/mixed; boundary=b\r\n";
        answer(202, kind, &format!("{head}{inner}\r\n--b--\r\n"))
    };
    let (url, requests) = server(vec![
        ok(&format!("<EnumerationResults><Blobs>{blobs}</Blobs></EnumerationResults>")),
        refusal(404, "BlobNotFound"),
        batch(answer(202, "", "")),
        batch(refusal(404, "BlobNotFound")),
        batch(refusal(403, "AuthorizationPermissionMismatch")),
    ]);
    let text = format!("az://bucket?account=own&endpoint={url}/own");
    let target = open(&text, &[("AZURE_STORAGE_SAS_TOKEN", "sig=very-secret")]).unwrap();
    assert_eq!(list_all(&target, "a/", "a/1").unwrap(), ["a/2"]);
    assert_eq!(target.get("a").unwrap(), None);
    for _ in 0..2 {
        target.delete("a").unwrap();
    }
    let error = target.delete("a").unwrap_err();
    assert!(matches!(&error, Error::Denied { why, .. } if !why.contains(SECRET)), "{error}");
    assert_has(&requests.join().unwrap()[0], &["GET /own/bucket?", "sig=very-secret"]);
}
