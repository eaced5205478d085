//! `ChangeVolumes`: the same call for several volumes, as one plan.

use std::any::Any;

use tonic::transport::Channel;

use super::volume_lifecycle::is_by_person;
use super::*;
use gemel_plan::Planner;
use gemel_plan::volumes::{Outcomes, Together};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{ChangeVolumesRequest, ChangeVolumesResponse};
use gemel_rpc::together::Joinable;

macro_rules! change_volumes {
    ($($method:ident($Request:ident) -> $Answer:ident;)*) => {
        impl Call for ChangeVolumesRequest {
            const ROLE: Role = Role::Administrator;
            const IS_CHANGE: bool = true;

            fn audit(&self) -> Option<String> {
                let act = match self.call.as_str() {
                    $(stringify!($method) => self.split::<messages::$Request>().ok().and_then(|all| Together(all).audit()),)*
                    _ => None,
                };
                act.or_else(|| audited("volume change".to_owned()))
            }

            async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
                match request.get_ref().call.as_str() {
                    $(stringify!($method) => carry_out(service, split::<messages::$Request>(request)?).await,)*
                    name => Err(error::status(Code::InvalidArgument, message!("call-unknown", name))),
                }
            }
        }
    };
}

gemel_rpc::with_joinable_calls!(change_volumes);

fn split<C: Joinable>(request: Request<ChangeVolumesRequest>) -> Result<Request<Together<C>>, Status> {
    let mut all = request.get_ref().split::<C>()?;
    // Only a single call can defer a person's deletion for its clones alone.
    if let Some(deletions) = (&mut all as &mut dyn Any).downcast_mut::<Vec<messages::DeleteVolumeRequest>>() {
        deletions.iter_mut().for_each(|deletion| deletion.deferred &= !is_by_person(&request));
    }
    Ok(request.map(|_| Together(all)))
}

impl<C: Joinable> Rpc for Together<C> {
    type Response = ChangeVolumesResponse;

    async fn forward(self, other: ManagementClient<Channel>) -> Answer<Self::Response> {
        ChangeVolumesRequest::join(&self.0).forward(other).await
    }
}

impl<C: Joinable + Call> Call for Together<C> {
    const ROLE: Role = ChangeVolumesRequest::ROLE;

    /// Requests that differ only in their volume, which is the third word, are one command line.
    fn audit(&self) -> Option<String> {
        let acts = Vec::from_iter(self.0.iter().filter_map(Call::audit));
        let parts = Vec::from_iter(acts.iter().filter_map(|act| {
            let mut words = act.splitn(4, ' ');
            Some(([words.next()?, words.next()?], words.next()?, words.next().unwrap_or_default()))
        }));
        let lines = parts.chunk_by(|one, other| one.2 == other.2).map(|alike| {
            let names = Vec::from_iter(alike.iter().map(|(_, name, _)| *name)).join(",");
            format!("{} {names} {}", alike[0].0.join(" "), alike[0].2)
        });
        audited(Vec::from_iter(lines).join("; "))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        let Some(first) = self.0.first() else { return Ok(None) };
        first.node(service).await
    }
}

impl<C> Finish<ChangeVolumesResponse> for Outcomes<C>
where
    C: Joinable + Planner<Outcome: Finish<C::Response>>,
{
    async fn finish(self, service: &ManagementService) -> Result<ChangeVolumesResponse, Status> {
        Ok(ChangeVolumesResponse::join::<C>(&Finish::finish_all(self.0, service).await?))
    }
}
