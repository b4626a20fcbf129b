//! Reads request bodies within limits, and charges response bodies to the client until it has read them.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use hyper::body::{Frame, SizeHint};

use crate::protocol::MAX_DATA_BYTES;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::limits::{Limits, RequestPermit};
use crate::util::task;

/// Maximum size of a body with arguments, in bytes. JSON is larger than the command that it encodes: by a third for
/// binary data.
pub(super) const MAX_JSON_BYTES: usize = 2 * MAX_DATA_BYTES;

/// How much of an oversized body is discarded before its connection or stream is closed, in bytes.
const MAX_DISCARDED_BYTES: usize = 2 * MAX_JSON_BYTES;

/// Timeout for the whole body of a request. The gap between two chunks has a separate timeout.
const MAX_TIME: Duration = Duration::from_secs(30);

/// A response is sent in chunks of this size, so that the rest stays charged while the client is not reading.
const PART_BYTES: usize = 64 << 10;

/// When the bytes of a body count against its limits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Charging {
    /// All at once, so that a body that has begun can end.
    InAdvance,
    OnArrival,
}

/// Reads a request body of at most `max_bytes`.
pub(super) async fn read(body: Body, max_bytes: usize, limits: &Limits) -> Result<(Bytes, RequestPermit), ApiError> {
    read_within(MAX_TIME, body, max_bytes, limits, Charging::InAdvance).await
}

/// Like [`read`], for limits that strangers share with others: bytes that are only announced take nothing from them.
pub(super) async fn read_from_stranger(
    body: Body,
    max_bytes: usize,
    limits: &Limits,
) -> Result<(Bytes, RequestPermit), ApiError> {
    read_within(MAX_TIME, body, max_bytes, limits, Charging::OnArrival).await
}

async fn read_within(
    time: Duration,
    body: Body,
    max_bytes: usize,
    limits: &Limits,
    charging: Charging,
) -> Result<(Bytes, RequestPermit), ApiError> {
    let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    if announced.is_some_and(|bytes| bytes > max_bytes) {
        if let Ok(permit) = limits.request(0) {
            task::spawn(tokio::time::timeout(time, discard(body, permit)));
        }
        return Err(too_large(max_bytes));
    }
    let is_in_advance = charging == Charging::InAdvance;
    let mut permit = limits.request(if is_in_advance { announced.unwrap_or(max_bytes) } else { 0 })?;
    if announced == Some(0) {
        return Ok((Bytes::new(), permit));
    }

    let arrived = |bytes| if is_in_advance { Ok(()) } else { permit.hold(bytes) };
    let late = |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "the body of the request did not arrive in time");
    let body = tokio::time::timeout(time, collect(body, max_bytes, arrived)).await.map_err(late)??;
    if is_in_advance && announced.is_none() {
        permit.release_bytes();
        permit.hold(body.len())?;
    }
    Ok((body, permit))
}

async fn collect(
    body: Body,
    max_bytes: usize,
    mut arrived: impl FnMut(usize) -> Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    let broken =
        |error| ApiError::new(StatusCode::REQUEST_TIMEOUT, format!("the body of the request did not arrive: {error}"));
    let mut parts = body.into_data_stream();
    let first = parts.next().await.transpose().map_err(broken)?.unwrap_or_default();
    arrived(first.len())?;
    // Most bodies arrive in one chunk, which is not copied.
    let Some(second) = parts.next().await.transpose().map_err(broken)? else { return checked(first, max_bytes) };
    arrived(second.len())?;
    let mut all = BytesMut::from(first);
    all.extend_from_slice(&second);
    while all.len() <= max_bytes
        && let Some(part) = parts.next().await.transpose().map_err(broken)?
    {
        arrived(part.len())?;
        all.extend_from_slice(&part);
    }
    checked(all.freeze(), max_bytes)
}

/// Reads a body that has been refused. Many clients read the response only after they have sent everything, and would
/// otherwise see a broken connection instead of the reason.
async fn discard(body: Body, _permit: RequestPermit) {
    let mut parts = body.into_data_stream();
    let mut discarded_bytes = 0;
    while discarded_bytes <= MAX_DISCARDED_BYTES
        && let Some(Ok(part)) = parts.next().await
    {
        discarded_bytes += part.len();
    }
}

fn checked(body: Bytes, max_bytes: usize) -> Result<Bytes, ApiError> {
    if body.len() > max_bytes { Err(too_large(max_bytes)) } else { Ok(body) }
}

fn too_large(max_bytes: usize) -> ApiError {
    let detail = format!("the body of a request has at most {max_bytes} bytes");
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, detail)
}

/// Returns `data` as bytes that keep `charge` until their last slice is dropped. A body cannot release a charge itself,
/// because HTTP/2 takes data from it long before the client has read that.
pub(super) fn charged(data: Bytes, charge: impl Send + 'static) -> Bytes {
    struct Charged<T> {
        data: Bytes,
        _charge: T,
    }
    impl<T> AsRef<[u8]> for Charged<T> {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }
    Bytes::from_owner(Charged { data, _charge: charge })
}

/// The body of a response.
pub(super) struct AnswerBody {
    rest: Bytes,
}

impl AnswerBody {
    /// Fails if the client has too many unread responses.
    pub(super) fn with(data: Bytes, mut permit: RequestPermit) -> Result<Body, ApiError> {
        permit.release_bytes();
        permit.hold(data.len())?;
        Ok(Body::new(Self { rest: charged(data, permit) }))
    }
}

impl HttpBody for AnswerBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let count = self.rest.len().min(PART_BYTES);
        Poll::Ready((count > 0).then(|| Ok(Frame::data(self.rest.split_to(count)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    fn run<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(work)
    }

    #[test]
    fn bodies_are_read_up_to_the_limit_however_they_arrive() {
        let read = |body: Body| {
            run(read(body, MAX_DATA_BYTES, &Limits::default())).map(|(body, _)| body).map_err(|e| e.status())
        };
        let in_parts = |sizes: Vec<usize>| {
            Body::from_stream(stream::iter(sizes.into_iter().map(|size| Ok::<_, Infallible>(vec![7; size]))))
        };
        assert_eq!(read(Body::empty()), Ok(Bytes::new()));
        assert_eq!(read(Body::from("[1]")), Ok(Bytes::from("[1]")));
        assert_eq!(read(in_parts(vec![1, 2, 3])), Ok(Bytes::from(vec![7; 6])));
        assert_eq!(read(in_parts(vec![])), Ok(Bytes::new()));
        assert_eq!(read(in_parts(vec![MAX_DATA_BYTES - 1, 1])).map(|body| body.len()), Ok(MAX_DATA_BYTES));
        for body in
            [Body::from(vec![7; MAX_DATA_BYTES + 1]), in_parts(vec![MAX_DATA_BYTES, 1]), in_parts(vec![1 << 19; 9])]
        {
            assert_eq!(read(body), Err(StatusCode::PAYLOAD_TOO_LARGE));
        }
        let broken = stream::iter([Ok(Bytes::from("[")), Err("gone")]);
        assert_eq!(read(Body::from_stream(broken)), Err(StatusCode::REQUEST_TIMEOUT));
        let endless = Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
        let limits = Limits::default();
        let late = run(read_within(Duration::ZERO, endless, MAX_DATA_BYTES, &limits, Charging::InAdvance)).map(drop);
        assert_eq!(late.map_err(|error| error.status()), Err(StatusCode::REQUEST_TIMEOUT));
    }

    #[test]
    fn a_stranger_is_charged_only_for_what_has_arrived() {
        use futures_util::FutureExt as _;

        let (limits, most) = (Limits::default(), 100 << 20);
        let stalled = |bytes| stream::iter([Ok::<_, Infallible>(vec![7; bytes])]).chain(stream::pending());
        run(async {
            for (sent, leaves_room) in [(1, true), (most, false)] {
                let mut reading = Box::pin(read_from_stranger(Body::from_stream(stalled(sent)), most, &limits));
                assert!((&mut reading).now_or_never().is_none());
                assert_eq!(limits.request(most).is_ok(), leaves_room);
            }
        });
    }

    #[test]
    fn an_answer_counts_until_its_last_part_is_dropped() {
        let limits = Limits::default();
        let size = 100 << 20;
        let mut body = AnswerBody::with(Bytes::from(vec![7; size]), limits.request(0).ok().unwrap()).ok().unwrap();
        assert_eq!(body.size_hint().exact(), Some(size as u64));
        assert!(limits.request(size).is_err());
        let (mut left, mut last) = (size, Bytes::new());
        run(std::future::poll_fn(|context| {
            while let Poll::Ready(Some(frame)) = Pin::new(&mut body).poll_frame(context) {
                last = frame.unwrap().into_data().unwrap();
                left -= last.len();
            }
            Poll::Ready(())
        }));
        assert!(left == 0 && body.is_end_stream());
        drop(body);
        assert!(limits.request(size).is_err());
        drop(last);
        assert!(limits.request(size).is_ok());
    }
}
