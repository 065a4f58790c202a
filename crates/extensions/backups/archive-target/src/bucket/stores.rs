//! Builds `object_store`'s client for each service, with the identity that the operator has named.
//!
//! The library asks the machine's metadata service whenever it has no other identity, which hangs
//! outside a cloud and may find an unintended role inside one. So the identity is chosen here, and
//! that service is asked only with `identity=instance`, or if the environment gives its address.
//!
//! Each client is built twice: the first yields the source of credentials, whose requests the
//! transport can then tell from those to the bucket.

use std::{path::Path, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use http::{HeaderMap, HeaderValue, uri::Authority};
use md5::{Digest, Md5};
use object_store::{
    BackoffConfig, ClientOptions, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider},
    azure::{AzureConfigKey, MicrosoftAzureBuilder},
    gcp::GoogleCloudStorageBuilder,
    list::PaginatedListStore,
};

use super::{
    keys::Keys,
    location::{BucketLocation, Environment, Service, Settings, checked_endpoint, is_plain},
    refusal,
    transport::Transport,
};

/// A request whose failure may pass is repeated for this long after its first failure.
pub(super) const BUCKET_RETRY_TIME: Duration = Duration::from_secs(50);
/// The attempts of a request that has no such time, or has used it up.
pub(super) const BUCKET_ATTEMPTS_MIN: usize = 5;
/// The longest pause between two attempts, unless the server asks for a longer one.
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// A call ends once no byte of it has moved for this long, over all its attempts.
pub(super) const BUCKET_SILENCE_MAX: Duration = Duration::from_secs(50);
const DEFAULT_REGION: &str = "us-east-1";
const GCLOUD_FILE: &str = ".config/gcloud/application_default_credentials.json";

/// The client of one bucket.
pub(super) struct Store {
    pub(super) endpoint: String,
    pub(super) objects: Arc<dyn ObjectStore>,
    pub(super) pages: Arc<dyn PaginatedListStore>,
    /// Of an S3 bucket: builds the same client again.
    s3: Option<AmazonS3Builder>,
}

impl Store {
    pub(super) fn open(
        location: &BucketLocation,
        environment: &Environment<'_>,
    ) -> Result<Self, String> {
        match location.service {
            Service::S3 => s3(location, environment),
            Service::Google => google(location, environment),
            Service::Azure => azure(location, environment),
        }
    }

    fn of<T: ObjectStore + PaginatedListStore>(endpoint: String, store: T) -> Self {
        let store = Arc::new(store);
        Self { endpoint, objects: Arc::clone(&store) as _, pages: store, s3: None }
    }

    /// The client that stores `content`.
    ///
    /// S3's object lock demands a checksum, and `Content-MD5` is the one that all servers know. The
    /// library signs such a header only as a default of a client. That shares the connections and
    /// the credentials, so it is cheap.
    pub(super) fn writer(&self, content: &[u8]) -> Result<Arc<dyn ObjectStore>, String> {
        let Some(builder) = self.s3.clone() else { return Ok(Arc::clone(&self.objects)) };
        let digest = HeaderValue::try_from(BASE64.encode(Md5::digest(content)));
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", digest.map_err(|error| error.to_string())?);
        let builder =
            builder.with_client_options(ClientOptions::new().with_default_headers(headers));
        Ok(Arc::new(built(builder.build())?))
    }
}

fn built<T>(result: object_store::Result<T>) -> Result<T, String> {
    result.map_err(|error| refusal::library_cause(&error))
}

fn retries() -> RetryConfig {
    RetryConfig {
        // Each pause is drawn up to `base` times the last one. With 2, they tend to shrink.
        backoff: BackoffConfig { base: 3.0, max_backoff: BACKOFF_MAX, ..BackoffConfig::default() },
        // The transport ends the attempts, since the library's time would include the transfer.
        max_retries: usize::MAX,
        // A long transfer that breaks is repeated too.
        retry_timeout: Duration::from_hours(24),
    }
}

fn first(environment: &Environment<'_>, names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| environment(name))
}

fn s3(location: &BucketLocation, environment: &Environment<'_>) -> Result<Store, String> {
    let settings = &*location.settings;
    let bucket = &location.bucket;
    let named = || first(environment, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
    let own = settings.endpoint.clone().or_else(named);
    let own = own.map(|text| checked_endpoint(Service::S3, &text)).transpose()?;
    let named = || first(environment, &["AWS_REGION", "AWS_DEFAULT_REGION"]);
    let region = settings.region.clone().or_else(named);
    if own.is_none() && region.is_none() {
        return Err("the s3:// target has no endpoint: add ?region=NAME for AWS, or \
                    ?endpoint=https://HOST; or set AWS_REGION or AWS_ENDPOINT_URL"
            .into());
    }
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    if !region.split(':').all(is_plain) {
        return Err("AWS_REGION is not the name of a region: correct it, or add region=NAME".into());
    }
    let endpoint = own.clone().unwrap_or_else(|| aws_endpoint("s3", &region));
    // AWS's certificates do not cover a bucket with a dot.
    let is_virtual = settings.is_virtual_host.unwrap_or(own.is_none() && !bucket.contains('.'));
    let base = if is_virtual {
        checked_endpoint(Service::S3, &endpoint.replacen("://", &format!("://{bucket}."), 1))
            .map_err(|_| format!("{endpoint} cannot have a bucket in its name: use style=path"))?
    } else {
        endpoint.clone()
    };
    let transport = Transport::new(location, own.as_deref(), environment)?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(&region)
        .with_endpoint(base)
        .with_virtual_hosted_style_request(is_virtual)
        .with_disable_bulk_delete(true)
        .with_retry(retries());
    let asking = builder.clone().with_http_connector(transport.for_identity(None));
    let credentials = s3_identity(asking, settings, &region, environment)?;
    let encryption =
        [("server_side_encryption", &settings.sse), ("sse_kms_key_id", &settings.sse_kms_key)];
    for (key, value) in encryption {
        if let Some(value) = value {
            builder = builder.with_config(built(key.parse())?, value);
        }
    }
    let builder = builder.with_credentials(credentials).with_http_connector(transport);
    let store = built(builder.clone().build())?;
    Ok(Store { s3: Some(builder), ..Store::of(endpoint, store) })
}

fn aws_endpoint(service: &str, region: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://{service}.{region}.amazonaws.com{country}")
}

/// The first source that is named, in the order of AWS's own tools.
fn s3_identity(
    builder: AmazonS3Builder,
    settings: &Settings,
    region: &str,
    environment: &Environment<'_>,
) -> Result<AwsCredentialProvider, String> {
    let both = |one, other| environment(one).zip(environment(other));
    let metadata = environment("AWS_EC2_METADATA_SERVICE_ENDPOINT");
    let metadata = metadata.map(|url| url.trim_end_matches('/').to_owned());
    let builder = if settings.asks_instance {
        metadata.into_iter().fold(builder, AmazonS3Builder::with_metadata_endpoint)
    } else if let Some(keys) = Keys::find(settings.credentials.clone(), environment)? {
        return Ok(Arc::new(keys));
    } else if let Some((file, role)) = both("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN") {
        let sts = first(environment, &["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]);
        let sts = sts.unwrap_or_else(|| aws_endpoint("sts", region));
        let session = environment("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "quorate".into());
        builder
            .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, file)
            .with_config(AmazonS3ConfigKey::RoleArn, role)
            .with_config(AmazonS3ConfigKey::RoleSessionName, session)
            .with_config(AmazonS3ConfigKey::StsEndpoint, sts)
    } else if let Some(path) = environment("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        builder.with_config(AmazonS3ConfigKey::ContainerCredentialsRelativeUri, path)
    } else if let Some((url, file)) =
        both("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
    {
        builder
            .with_config(AmazonS3ConfigKey::ContainerCredentialsFullUri, url)
            .with_config(AmazonS3ConfigKey::ContainerAuthorizationTokenFile, file)
    } else {
        builder.with_metadata_endpoint(metadata.ok_or(
            "the s3:// target has no credentials: add credentials=FILE to it, or \
             identity=instance for this machine's role; or set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN, or \
             AWS_CONTAINER_CREDENTIALS_FULL_URI and AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        )?)
    };
    Ok(Arc::clone(built(builder.build())?.credentials()))
}

fn google(location: &BucketLocation, environment: &Environment<'_>) -> Result<Store, String> {
    let settings = &*location.settings;
    let own = settings.endpoint.as_deref();
    let endpoint = own.unwrap_or("https://storage.googleapis.com").to_owned();
    let transport = Transport::new(location, own, environment)?;
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&location.bucket)
        .with_base_url(&endpoint)
        .with_disable_bulk_delete(true)
        .with_retry(retries());
    let named =
        || environment("GOOGLE_APPLICATION_CREDENTIALS").filter(|_| !settings.asks_instance);
    // The library prefers this file to the instance in any case.
    let gclouds =
        || Some(Path::new(&environment("HOME")?).join(GCLOUD_FILE)).filter(|it| it.exists());
    let file = settings.credentials.clone().or_else(|| named().map(Into::into)).or_else(gclouds);
    let metadata = environment("GCE_METADATA_HOST").map(|host| host.parse::<Authority>());
    let metadata = metadata.transpose().map_err(|_| "GCE_METADATA_HOST must be HOST[:PORT]")?;
    let asking = match file {
        Some(file) => builder
            .clone()
            .with_application_credentials(file.to_string_lossy())
            .with_http_connector(transport.for_identity(None)),
        None if settings.asks_instance || metadata.is_some() => {
            builder.clone().with_http_connector(transport.for_identity(metadata))
        }
        None => {
            return Err("the gs:// target has no credentials: add identity=instance to it on GKE \
                        or Compute Engine, or credentials=FILE with a service account's key; or \
                        set GOOGLE_APPLICATION_CREDENTIALS"
                .into());
        }
    };
    let credentials = Arc::clone(built(asking.build())?.credentials());
    let builder = builder.with_credentials(credentials).with_http_connector(transport);
    Ok(Store::of(endpoint, built(builder.build())?))
}

fn azure(location: &BucketLocation, environment: &Environment<'_>) -> Result<Store, String> {
    let settings = &*location.settings;
    let named = || first(environment, &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT"]);
    let account = settings.account.clone().or_else(named).filter(|name| is_plain(name)).ok_or(
        "the az:// target has no storage account: add ?account=NAME, or set AZURE_STORAGE_ACCOUNT",
    )?;
    let own = settings.endpoint.as_deref();
    let endpoint =
        own.map_or_else(|| format!("https://{account}.blob.core.windows.net"), str::to_owned);
    let transport = Transport::new(location, own, environment)?;
    let builder = MicrosoftAzureBuilder::new()
        .with_account(account)
        .with_container_name(&location.bucket)
        .with_endpoint(endpoint.clone())
        .with_retry(retries());
    let asking = builder.clone().with_http_connector(transport.for_identity(None));
    let asking = azure_identity(asking, settings, environment)?;
    let credentials = Arc::clone(built(asking.build())?.credentials());
    let builder = builder.with_credentials(credentials).with_http_connector(transport);
    Ok(Store::of(endpoint, built(builder.build())?))
}

fn azure_identity(
    mut builder: MicrosoftAzureBuilder,
    settings: &Settings,
    environment: &Environment<'_>,
) -> Result<MicrosoftAzureBuilder, String> {
    let sources: [(AzureConfigKey, &[&str]); 7] = [
        (AzureConfigKey::AccessKey, &["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_KEY"]),
        (AzureConfigKey::SasKey, &["AZURE_STORAGE_SAS_TOKEN"]),
        (AzureConfigKey::ClientId, &["AZURE_CLIENT_ID"]),
        (AzureConfigKey::AuthorityId, &["AZURE_TENANT_ID"]),
        (AzureConfigKey::FederatedTokenFile, &["AZURE_FEDERATED_TOKEN_FILE"]),
        (AzureConfigKey::ClientSecret, &["AZURE_CLIENT_SECRET"]),
        (AzureConfigKey::MsiEndpoint, &["IDENTITY_ENDPOINT"]),
    ];
    for (key, names) in sources {
        if let Some(value) = first(environment, names) {
            builder = builder.with_config(key, value);
        }
    }
    if let Some(host) = environment("AZURE_AUTHORITY_HOST") {
        builder = builder.with_authority_host(host.trim_end_matches('/'));
    }
    let has = |key: AzureConfigKey| builder.get_config_value(&key).is_some();
    let has_client = has(AzureConfigKey::ClientId) && has(AzureConfigKey::AuthorityId);
    let kinds = [
        (settings.asks_instance, "managed_identity"),
        (has(AzureConfigKey::AccessKey), "access_key"),
        (has(AzureConfigKey::SasKey), "sas_token"),
        (has_client && has(AzureConfigKey::FederatedTokenFile), "workload_identity"),
        (has_client && has(AzureConfigKey::ClientSecret), "client_secret"),
        (has(AzureConfigKey::MsiEndpoint), "managed_identity"),
    ];
    let (_, kind) = kinds.into_iter().find(|(is_named, _)| *is_named).ok_or(
        "the az:// target has no credentials: add identity=instance to it for this machine's \
         managed identity; or set AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN, or AZURE_CLIENT_ID \
         and AZURE_TENANT_ID with AZURE_FEDERATED_TOKEN_FILE or AZURE_CLIENT_SECRET",
    )?;
    Ok(builder.with_credential_type(kind))
}
