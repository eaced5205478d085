//! Carries the unary calls as encoded messages. `build.rs` makes the generated client and server use it.
//!
//! tonic's transport is generic over the messages, so each crate that makes or serves the calls would compile it once for every
//! call. On bytes it is compiled once, and the messages' encoding only here. The protocol is the same.

use std::any::Any;
use std::sync::Arc;

use prost::bytes::{Buf, BufMut, Bytes};
use tonic::codec::{Codec, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder};
use tonic::codegen::{Body, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{GrpcMethod, Request, Response, Status, client, server};

use crate::intent::{self, Intent};
use crate::management::{Impact, Plan, PlanCallRequest};

/// The request or response of a unary call.
pub(crate) trait Wire: Sized {
    fn to_bytes(&self) -> Bytes;
    fn from_bytes(bytes: &[u8]) -> Result<Self, Status>;
}

macro_rules! wire {
    ($($Message:ident)*) => {
        $(impl Wire for crate::management::$Message {
            fn to_bytes(&self) -> Bytes {
                prost::Message::encode_to_vec(self).into()
            }

            fn from_bytes(bytes: &[u8]) -> Result<Self, Status> {
                prost::Message::decode(bytes).map_err(malformed)
            }
        })*
    };
}

include!(concat!(env!("OUT_DIR"), "/wire.rs"));

/// Makes the call with this name and path, under the client's intent. Only a command line has `warn`: a node passes warnings on.
pub(crate) async fn call<T>(
    client: &mut client::Grpc<T>,
    intent: &mut Option<Intent>,
    warn: Option<fn(&str)>,
    (name, path): (&'static str, &'static str),
    mut request: Request<Bytes>,
) -> Result<Response<Bytes>, Status>
where
    T: client::GrpcService<tonic::body::Body>,
    T::ResponseBody: Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
{
    let Some(intent) = intent.as_mut().filter(|_| intent::changes(name)) else {
        return send(client, path, request).await;
    };
    intent.attach(&mut request);
    let plans_itself = warn.is_some() && request.extensions().get::<OwnDryRun>().is_some();
    if intent.is_dry_run && !plans_itself {
        let request = request
            .map(|request| PlanCallRequest { call: name.to_owned(), request: request.into() }.to_bytes());
        let plan = send(client, "/gemel.management.v1.Management/PlanCall", request).await?;
        let plan = Impact::from_bytes(plan.get_ref())?;
        intent.add_claims(&plan.claims);
        return Err(intent::planned(&plan));
    }
    let response = send(client, path, request).await?;
    if let Some(warn) = warn {
        crate::warnings::of(&response).iter().for_each(|warning| warn(warning));
    }
    Ok(response)
}

/// Marks a request whose `dry_run` field is set.
#[derive(Clone)]
struct OwnDryRun;

/// `path` is `/SERVICE/METHOD`.
async fn send<T>(
    client: &mut client::Grpc<T>,
    path: &'static str,
    mut request: Request<Bytes>,
) -> Result<Response<Bytes>, Status>
where
    T: client::GrpcService<tonic::body::Body>,
    T::ResponseBody: Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
{
    let ready = client.ready().await;
    ready.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;
    let (service, method) = path[1..].split_once('/').expect("a path has two parts");
    request.extensions_mut().insert(GrpcMethod::new(service, method));
    client.unary(request, http::uri::PathAndQuery::from_static(path), Verbatim).await
}

/// A server's compression and its limits on messages, each for requests and then for responses.
pub(crate) type Settings = ([EnabledCompressionEncodings; 2], [Option<usize>; 2]);

/// Carries out one call of the service `T`.
pub(crate) type Handler<T> = fn(Arc<T>, Request<Bytes>) -> BoxFuture<Response<Bytes>, Status>;

/// Answers an HTTP request with `handler`.
pub(crate) fn serve<T: Send + Sync + 'static, B>(
    service: &Arc<T>,
    ([accepted, sent], [max_request, max_response]): Settings,
    request: http::Request<B>,
    handler: Handler<T>,
) -> BoxFuture<http::Response<tonic::body::Body>, std::convert::Infallible>
where
    B: Body<Error: Into<StdError> + Send> + Send + 'static,
{
    let mut server = server::Grpc::new(Verbatim)
        .apply_compression_config(accepted, sent)
        .apply_max_message_size_config(max_request, max_response);
    let method = Method(service.clone(), handler);
    Box::pin(async move { Ok(server.unary(method, request).await) })
}

pub(crate) fn encode_request<M: Wire + 'static>(request: Request<M>) -> Request<Bytes> {
    let (metadata, mut extensions, mut message) = request.into_parts();
    if intent::dry_run_field(&mut message).is_some_and(|is_set| *is_set) {
        extensions.insert(OwnDryRun);
    }
    Request::from_parts(metadata, extensions, message.to_bytes())
}

pub(crate) fn decode_request<M: Wire>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, M::from_bytes(&bytes)?))
}

pub(crate) fn encode_response<M: Wire>(response: Response<M>) -> Response<Bytes> {
    let (metadata, message, extensions) = response.into_parts();
    Response::from_parts(metadata, message.to_bytes(), extensions)
}

pub(crate) fn decode_response<M: Wire + 'static>(
    response: Response<Bytes>,
    intent: &mut Option<Intent>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    let message = M::from_bytes(&bytes)?;
    if let Some((plan, intent)) = (&message as &dyn Any).downcast_ref::<Plan>().zip(intent.as_mut()) {
        intent.add_claims(&plan.claims);
    }
    Ok(Response::from_parts(metadata, message, extensions))
}

/// gRPC reports a message that cannot be parsed as INTERNAL.
fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

struct Method<T>(Arc<T>, Handler<T>);

impl<T> UnaryService<Bytes> for Method<T> {
    type Response = Bytes;
    type Future = BoxFuture<Response<Bytes>, Status>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        self.1(self.0.clone(), request)
    }
}

/// Passes a message on as it is.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
