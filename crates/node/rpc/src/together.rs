//! One call for several volumes, which `ChangeVolumes` carries.

use prost::Message;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::intent::decode;
use crate::management::management_client::ManagementClient;
use crate::management::{self as messages, ChangeVolumesRequest, ChangeVolumesResponse};

/// A request for one volume that changes only records, so that several can be one commit.
pub trait Joinable: Message + Default + Clone + 'static {
    /// The name of its call.
    const CALL: &str;

    type Response: Message + Default;

    /// Makes the call for this request alone.
    fn send(
        self,
        client: &mut ManagementClient<Channel>,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>>;
}

/// Invokes a macro with each [`Joinable`] call, as `name(Request) -> Response;`.
#[macro_export]
macro_rules! with_joinable_calls {
    ($macro:ident) => {
        $macro! {
            allow_access(AllowAccessRequest) -> AllowAccessResponse;
            delete_volume(DeleteVolumeRequest) -> DeleteVolumeResponse;
            deny_access(DenyAccessRequest) -> DenyAccessResponse;
            purge_volume(PurgeVolumeRequest) -> PurgeVolumeResponse;
            set_retention_window(SetRetentionWindowRequest) -> Volume;
            set_snapshot_schedule(SetSnapshotScheduleRequest) -> Volume;
            set_volume(SetVolumeRequest) -> Volume;
            set_volume_home(SetVolumeHomeRequest) -> Volume;
            undelete_volume(UndeleteVolumeRequest) -> Volume;
        }
    };
}

macro_rules! joinable {
    ($($method:ident($Request:ident) -> $Answer:ident;)*) => {
        $(impl Joinable for messages::$Request {
            const CALL: &str = stringify!($method);

            type Response = messages::$Answer;

            async fn send(self, client: &mut ManagementClient<Channel>) -> Result<Response<Self::Response>, Status> {
                client.$method(self).await
            }
        })*
    };
}

with_joinable_calls!(joinable);

impl ChangeVolumesRequest {
    pub fn join<'a, C: Joinable>(requests: impl IntoIterator<Item = &'a C>) -> Self {
        Self { call: C::CALL.to_owned(), requests: requests.into_iter().map(C::encode_to_vec).collect() }
    }

    /// # Errors
    /// If a request is malformed.
    pub fn split<C: Joinable>(&self) -> Result<Vec<C>, Status> {
        self.requests.iter().map(|request| decode(request)).collect()
    }
}

impl ChangeVolumesResponse {
    pub fn join<C: Joinable>(responses: &[C::Response]) -> Self {
        Self { responses: responses.iter().map(Message::encode_to_vec).collect(), warnings: Vec::new() }
    }

    /// # Errors
    /// If a response is malformed.
    pub fn split<C: Joinable>(&self) -> Result<Vec<C::Response>, Status> {
        self.responses.iter().map(|response| decode(response)).collect()
    }
}
