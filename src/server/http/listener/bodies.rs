//! Request and response bodies that report to their connection whether it is in use.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use tokio::time::{Sleep, sleep};

use crate::server::http::listener::connections::{OpenRequest, StalledRequest};

/// How long a client may pause while it sends the body of a request.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// A request body that marks its connection as idle while it waits for the client, and fails if that takes too long.
pub(in crate::server::http) struct RequestBody<B> {
    body: B,
    /// Shared with the response, which can end first.
    request: Arc<OpenRequest>,
    pause: Option<Pause>,
    has_waited: bool,
}

/// A wait for more of a body. Most bodies arrive with their headers, and need no timer.
struct Pause {
    timeout: Pin<Box<Sleep>>,
    _stalled: StalledRequest,
}

#[derive(Debug, thiserror::Error)]
#[error("the client sent nothing for {} s", BODY_TIMEOUT.as_secs())]
struct PauseTooLong;

impl<B> RequestBody<B> {
    pub(in crate::server::http) fn new(body: B, request: Arc<OpenRequest>) -> Self {
        Self { body, request, pause: None, has_waited: false }
    }
}

impl<B: HttpBody<Error: Into<BoxError>> + Unpin> HttpBody for RequestBody<B> {
    type Data = B::Data;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, BoxError>>> {
        let this = self.get_mut();
        let frame = Pin::new(&mut this.body).poll_frame(context);
        if frame.is_ready() {
            this.pause = None;
            return frame.map_err(Into::into);
        }

        let pause = this.pause.get_or_insert_with(|| Pause {
            timeout: Box::pin(sleep(BODY_TIMEOUT)),
            _stalled: this.request.connection().request_stalls(!this.has_waited),
        });
        this.has_waited = true;
        ready!(pause.timeout.as_mut().poll(context));
        Poll::Ready(Some(Err(PauseTooLong.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response body that keeps its request open until it has been sent.
pub(in crate::server::http) struct ResponseBody {
    body: Body,
    _request: Arc<OpenRequest>,
}

impl ResponseBody {
    pub(in crate::server::http) fn new(body: Body, request: Arc<OpenRequest>) -> Self {
        Self { body, _request: request }
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::task::Waker;

    use futures_util::{StreamExt as _, stream};
    use http_body_util::BodyExt as _;
    use tokio::sync::mpsc;

    use super::*;
    use crate::server::http::listener::connections::Connections;

    #[test]
    fn an_answer_keeps_its_connection_in_use_until_it_is_sent() {
        let connections = Connections::new(1);
        let (connection, mut evicted) = connections.admit().unwrap();
        let answer = ResponseBody::new(Body::from("answer"), connection.request_begins().into());
        assert_eq!(answer.size_hint().exact(), Some(6));
        assert!(connections.admit().is_none());
        drop(answer);
        assert!(connections.admit().is_some() && evicted.try_recv() == Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn each_pause_in_a_body_has_its_own_timeout() {
        let (connection, _evicted) = Connections::new(1).admit().unwrap();
        let pauses = [9, 9, 11].map(|tenths| BODY_TIMEOUT * tenths / 10);
        let parts = stream::iter(pauses).then(sleep).map(|()| Ok::<_, Infallible>("part"));
        let mut body = RequestBody::new(Body::from_stream(parts), connection.request_begins().into());
        for is_in_time in [true, true, false] {
            assert_eq!(body.frame().await.unwrap().is_ok(), is_in_time);
        }
    }

    #[tokio::test]
    async fn a_request_that_waits_for_its_body_takes_no_room_from_calls() {
        let connections = Connections::new(2);
        let [(uploading, mut evicted), (calling, _calling_evicted)] = [(); 2].map(|()| connections.admit().unwrap());
        let _call = calling.request_begins();
        let (client, mut parts) = mpsc::unbounded_channel::<Result<Bytes, Infallible>>();
        let parts = stream::poll_fn(move |context| parts.poll_recv(context));
        let mut body = RequestBody::new(Body::from_stream(parts), uploading.request_begins().into());
        let mut has_part = || Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop())).is_ready();

        assert!(!has_part() && calling.check_room().is_ok());
        client.send(Ok(Bytes::from("["))).unwrap();
        assert!(has_part() && calling.check_room().is_err() && connections.admit().is_none());
        assert!(!has_part() && connections.admit().is_some());
        assert_eq!(evicted.try_recv(), Ok(()));
    }
}
