//! A run with authentication on. One token is fetched at the start, and has to hold at every member through every fault.

use std::sync::OnceLock;

use anyhow::Result;
use etcd_client::Channel;
use tonic::codegen::http::{HeaderValue, Request};
use tower::{ServiceExt, util::BoxCloneSyncService};

use crate::session::connect;

const ROOT: &str = "root";

static TOKEN: OnceLock<HeaderValue> = OnceLock::new();

/// Turns it on. From then on all clients of this process show the token.
///
/// # Errors
/// The member at `url` refuses a step.
pub async fn enable(url: &str) -> Result<()> {
    let mut client = connect(url).await?;
    client.user_add(ROOT, ROOT, None).await?;
    client.user_grant_role(ROOT, ROOT).await?;
    client.auth_enable().await?;
    let answer = client.auth_client().authenticate(ROOT.into(), ROOT.into()).await?;
    let token = answer.token().parse()?;
    TOKEN.get_or_init(|| token);
    Ok(())
}

/// A channel whose calls show the token, once there is one.
pub fn with_token(channel: tonic::transport::Channel) -> Channel {
    let show = |mut request: Request<tonic::body::Body>| {
        if let Some(token) = TOKEN.get() {
            request.headers_mut().insert("token", token.clone());
        }
        request
    };
    Channel::Custom(BoxCloneSyncService::new(channel.map_request(show).map_err(Into::into)))
}
