//! A range over one key, which most reads are. It passes the same checks as any
//! [range](super::kv::range), and keeps much less state while it waits.

use std::time::Instant;

use quorate_etcd_kv::{
    GetResponse, Reader,
    auth::{Access, Right},
    check,
};
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use crate::{
    admission::long_work::{PermittedResponse, RangeInto, RangeParts},
    backend::ServerError,
    front::{Front, layers},
    metrics::success,
    sites::KeyRead,
};

/// Answers a range that [is a get](quorate_etcd_kv::is_get).
pub(crate) async fn get(
    front: &Front,
    request: &RangeRequest,
) -> Result<PermittedResponse<GetResponse>, ServerError> {
    check::range(request)?;
    let timer = front.metrics.time_request("Range");
    let wanted = |access: Access<'_>| access.keys(Right::Read, &request.key, &[]);
    let ticket = front
        .wait_until_keys_readable(request.serializable, KeyRead::Range(request), wanted)
        .await?;
    let readable_at = Instant::now();
    let _span = front.span("kv.read");
    let at_once = |reader: Reader| front.in_memory(|| reader.get(request)).unwrap_or(Ok(None));
    let must_wait = |found: &GetResponse| {
        found.kv.as_ref().is_some_and(|kv| front.connection.account.must_wait(kv.value.len()))
    };
    let found = 'found: {
        match front.permitted(wanted).and_then(at_once) {
            Ok(Some(response)) if !must_wait(&response) => {
                break 'found Ok(PermittedResponse { response, permit: None });
            }
            Err(error) => break 'found Err(error.into()),
            Ok(_) => {}
        }
        // The key is on the disk, has many later versions, or waits for memory.
        let begin = || {
            let range = front.permitted(wanted)?.long_range(request)?;
            Ok(RangeInto::<Option<KeyValue>>::new(range, usize::MAX))
        };
        Box::pin(front.short_or_long(begin)).await.map(|PermittedResponse { response, permit }| {
            let RangeParts { end, pairs, .. } = response;
            let response = GetResponse { header: end.header, kv: pairs, count: end.count };
            PermittedResponse { response, permit }
        })
    };
    let mut found = {
        let now = Instant::now();
        let took = now.duration_since(readable_at);
        front.metrics.range_seconds.feed([success(&found)], |it| it.observe(took));
        timer.end_at(now, found)?
    };
    layers::confirm(ticket).await?;
    front.complete(&mut found.response.header);
    Ok(found)
}
