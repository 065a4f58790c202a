//! S3's static keys, from a file in AWS's format or from the environment.

use std::{
    fs::File,
    future::ready,
    io::Read,
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
};

use object_store::{CredentialProvider, aws::AwsCredential};
use zeroize::Zeroizing;

use super::location::{Environment, is_visible};

/// The part of a credentials file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub(super) enum Keys {
    Fixed(Arc<AwsCredential>),
    /// A file and its profile. It is read for each call, so that keys can be rotated.
    File(PathBuf, String),
}

impl Keys {
    /// The file that the target names, the keys in the environment, or the file that it names.
    pub(super) fn find(
        file: Option<PathBuf>,
        environment: &Environment<'_>,
    ) -> Result<Option<Self>, String> {
        let keys = (environment("AWS_ACCESS_KEY_ID"), environment("AWS_SECRET_ACCESS_KEY"));
        let file = match (file, keys) {
            (Some(file), _) => Some(file),
            (None, (Some(id), Some(secret))) => {
                let keys = keys_of(&id, &secret, environment("AWS_SESSION_TOKEN"))?;
                return Ok(Some(Self::Fixed(keys)));
            }
            (None, (None, None)) => environment("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from),
            (None, _) => {
                return Err("the s3:// target has no credentials: set both AWS_ACCESS_KEY_ID and \
                            AWS_SECRET_ACCESS_KEY, or neither"
                    .into());
            }
        };
        let Some(file) = file else { return Ok(None) };
        let keys = Self::File(file, environment("AWS_PROFILE").unwrap_or_else(|| "default".into()));
        keys.load()?;
        Ok(Some(keys))
    }

    fn load(&self) -> Result<Arc<AwsCredential>, String> {
        match self {
            Self::Fixed(keys) => Ok(Arc::clone(keys)),
            Self::File(path, profile) => read(path, profile),
        }
    }
}

impl CredentialProvider for Keys {
    type Credential = AwsCredential;

    fn get_credential<'own, 'call>(
        &'own self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<AwsCredential>>> + Send + 'call>>
    where
        'own: 'call,
        Self: 'call,
    {
        let failed = |why: String| object_store::Error::Generic { store: "S3", source: why.into() };
        Box::pin(ready(self.load().map_err(failed)))
    }
}

fn read(path: &Path, profile: &str) -> Result<Arc<AwsCredential>, String> {
    let unreadable = |why: String| format!("read the credentials in {}: {why}", path.display());
    let mut bytes = Zeroizing::new(Vec::new());
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|error| unreadable(error.to_string()))?;
    let text = quorate_text::decode(&bytes).map_err(|error| unreadable(error.to_string()))?;
    let text = Zeroizing::new(text);
    let header = format!("[{profile}]");
    let value = |wanted: &str| {
        let lines = text.lines().map(str::trim);
        let section = lines.skip_while(|line| !line.starts_with(&header)).skip(1);
        let settings =
            section.take_while(|line| !line.starts_with('[')).filter_map(|it| it.split_once('='));
        let mut values = settings.filter(|(name, _)| name.trim().eq_ignore_ascii_case(wanted));
        values.next().map(|(_, value)| value.trim()).filter(|value| !value.is_empty())
    };
    let (id, secret) =
        value("aws_access_key_id").zip(value("aws_secret_access_key")).ok_or_else(|| {
            format!(
                "{} lacks aws_access_key_id or aws_secret_access_key under {header}",
                path.display()
            )
        })?;
    keys_of(id, secret, value("aws_session_token").map(str::to_owned))
}

fn keys_of(id: &str, secret: &str, token: Option<String>) -> Result<Arc<AwsCredential>, String> {
    if !is_visible(id) || !token.as_deref().is_none_or(is_visible) {
        return Err("the access key id or the session token has a line break, or another \
                    character that is not printable ASCII: remove it"
            .into());
    }
    Ok(Arc::new(AwsCredential { key_id: id.to_owned(), secret_key: secret.to_owned(), token }))
}
