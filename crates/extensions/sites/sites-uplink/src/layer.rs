//! The driver as a layer of etcd's API, which knows none of the protocol's types.

use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::{
    backend::ServerError,
    sites::{
        AdminMessage, Confirmation, KeyRead, LayerFuture, LevelMetadata, SiteLayer, WriteRoute,
    },
};
use quorate_etcd_kv::{Command, auth::Caller};
use quorate_sites::{AdminRequest, SiteCommand, SiteSpan, command_spans, txn_spans};
use tonic::Code;

use crate::{SiteDriver, wish::ConsistencyWish};

impl SiteLayer for SiteDriver {
    fn is_active(&self) -> bool {
        self.parent.is_some() || self.handle.has_sites()
    }

    fn admit_read<'a>(
        &'a self,
        read: KeyRead<'_>,
        levels: Option<&'a LevelMetadata>,
    ) -> LayerFuture<'a, Confirmation<'a>> {
        let spans = match read {
            KeyRead::Range(range) => vec![SiteSpan::new(&range.key, &range.range_end)],
            KeyRead::Txn(txn) => txn_spans(txn),
        };
        Box::pin(async move {
            let wish = levels.map(ConsistencyWish::of).transpose()?;
            let ticket = self.read(spans, wish.as_ref()).await?;
            Ok(self.confirm(ticket, wish))
        })
    }

    fn admit_write<'a: 'c, 'c>(
        &'a self,
        caller: Option<&'c Caller>,
        command: &'c Command,
        levels: Option<&'a LevelMetadata>,
    ) -> LayerFuture<'c, WriteRoute<'a>> {
        Box::pin(async move {
            let Some(spans) = command_spans(command) else { return Ok(WriteRoute::Here(None)) };
            self.write(caller, command, spans, levels.map(ConsistencyWish::of).transpose()?).await
        })
    }

    fn describe_order(&self, request: &AdminMessage) -> Option<String> {
        let change = SiteCommand::decode(request.command.clone()?).ok()?.change?;
        Some(format!("{change:?}"))
    }

    fn admin(&self, caller: Option<Caller>, request: AdminMessage) -> LayerFuture<'_, Bytes> {
        Box::pin(async move {
            let request = AdminRequest {
                command: decode(request.command)?,
                listing: decode(request.listing)?,
            };
            Ok(self.administer(caller, request).await?.encode_to_vec().into())
        })
    }
}

fn decode<M: Message + Default>(part: Option<Bytes>) -> Result<Option<M>, ServerError> {
    let decoded = part.map(M::decode).transpose();
    decoded.map_err(|error| ServerError::Sites(Code::InvalidArgument, error.to_string()))
}

#[cfg(test)]
mod tests {
    use quorate_sites::{SiteChange, WriteListing};

    use super::*;

    #[test]
    fn api_and_protocol_agree_on_the_wire() {
        assert_eq!(quorate_etcd_api::sites::LEVEL_HEADER, quorate_sites::LEVEL_HEADER);
        let request = AdminRequest {
            command: Some(SiteCommand::new(1, SiteChange::Expire(()))),
            listing: Some(WriteListing::default()),
        };
        let message = AdminMessage::decode(&*request.encode_to_vec()).unwrap();
        assert_eq!(decode(message.command).unwrap(), request.command);
        assert_eq!(decode(message.listing).unwrap(), request.listing);
    }
}
