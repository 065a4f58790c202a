//! The keys of a bucket, from a file in AWS's format or from the environment.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use rusty_s3::Credentials;
use zeroize::Zeroizing;

use super::Environment;

/// The part of a credentials file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) enum CredentialSource {
    Fixed(Credentials),
    /// A file and its profile. It is read for each request, so that keys can be rotated.
    File(PathBuf, String),
}

impl CredentialSource {
    /// The file that the target names, the keys in the environment, or the file that it names.
    pub(super) fn find(
        file: Option<PathBuf>,
        environment: &Environment<'_>,
    ) -> Result<Self, String> {
        let keys = (environment("AWS_ACCESS_KEY_ID"), environment("AWS_SECRET_ACCESS_KEY"));
        let file = match (file, keys) {
            (Some(file), _) => Some(file),
            (None, (Some(id), Some(secret))) => {
                return Ok(Self::Fixed(keys_of(&id, &secret, environment("AWS_SESSION_TOKEN"))));
            }
            (None, (None, None)) => environment("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from),
            (None, _) => None,
        };
        let file = file.ok_or(
            "the s3:// target has no credentials: add credentials=FILE to it, or set both \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )?;
        let source =
            Self::File(file, environment("AWS_PROFILE").unwrap_or_else(|| "default".into()));
        source.load().map(|_| source)
    }

    pub(super) fn load(&self) -> Result<Credentials, String> {
        match self {
            Self::Fixed(credentials) => Ok(credentials.clone()),
            Self::File(path, profile) => read(path, profile),
        }
    }
}

fn read(path: &Path, profile: &str) -> Result<Credentials, String> {
    let mut text = Zeroizing::new(String::new());
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text))
        .map_err(|error| format!("read the credentials in {}: {error}", path.display()))?;
    let header = format!("[{profile}]");
    let value = |wanted: &str| {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let section = lines.skip_while(|line| *line != header).skip(1);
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
    Ok(keys_of(id, secret, value("aws_session_token").map(str::to_owned)))
}

fn keys_of(id: &str, secret: &str, token: Option<String>) -> Credentials {
    match token {
        Some(token) => Credentials::new_with_token(id, secret, token),
        None => Credentials::new(id, secret),
    }
}
