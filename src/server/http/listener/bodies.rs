//! Request and response bodies that report to their [`Connection`] whether it is in use.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};

use crate::server::http::listener::connections::{Connection, OpenRequest, StalledRequest};

/// A request body that marks its connection as idle while it waits for the client.
pub(in crate::server::http) struct RequestBody<B> {
    body: B,
    connection: Connection,
    stalled: Option<StalledRequest>,
    has_waited: bool,
}

impl<B> RequestBody<B> {
    pub(in crate::server::http) fn new(body: B, connection: Connection) -> Self {
        Self { body, connection, stalled: None, has_waited: false }
    }
}

impl<B: HttpBody + Unpin> HttpBody for RequestBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if frame.is_ready() {
            self.stalled = None;
        } else if self.stalled.is_none() {
            self.stalled = Some(self.connection.request_stalls(!self.has_waited));
            self.has_waited = true;
        }
        frame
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
    _request: OpenRequest,
}

impl ResponseBody {
    pub(in crate::server::http) fn new(body: Body, request: OpenRequest) -> Self {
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

    use futures_util::stream;
    use tokio::sync::mpsc;

    use super::*;
    use crate::server::http::listener::connections::Connections;

    #[test]
    fn an_answer_keeps_its_connection_in_use_until_it_is_sent() {
        let connections = Connections::new(1);
        let (connection, mut evicted) = connections.admit().unwrap();
        let answer = ResponseBody::new(Body::from("answer"), connection.request_begins());
        assert_eq!(answer.size_hint().exact(), Some(6));
        assert!(connections.admit().is_none());
        drop(answer);
        assert!(connections.admit().is_some() && evicted.try_recv() == Ok(()));
    }

    #[test]
    fn a_request_that_waits_for_its_body_takes_no_room_from_calls() {
        let connections = Connections::new(2);
        let [(uploading, mut evicted), (calling, _calling_evicted)] = [(); 2].map(|()| connections.admit().unwrap());
        let _requests = [uploading.request_begins(), calling.request_begins()];
        let (client, mut parts) = mpsc::unbounded_channel::<Result<Bytes, Infallible>>();
        let parts = stream::poll_fn(move |context| parts.poll_recv(context));
        let mut body = RequestBody::new(Body::from_stream(parts), uploading);
        let mut has_part = || Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop())).is_ready();

        assert!(!has_part() && calling.check_room().is_ok());
        client.send(Ok(Bytes::from("["))).unwrap();
        assert!(has_part() && calling.check_room().is_err() && connections.admit().is_none());
        assert!(!has_part() && connections.admit().is_some());
        assert_eq!(evicted.try_recv(), Ok(()));
    }
}
