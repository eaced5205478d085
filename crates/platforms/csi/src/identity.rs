//! The identity service.

use tonic::{Request, Response};

use crate::proto::{self, BoolValue, CapabilityType, Empty, PluginCapability, identity_server};
use crate::{Answer, DRIVER};

pub(crate) struct Identity;

#[tonic::async_trait]
impl identity_server::Identity for Identity {
    async fn get_plugin_info(&self, _: Request<Empty>) -> Answer<proto::PluginInfo> {
        let (name, vendor_version) = (DRIVER.to_owned(), env!("CARGO_PKG_VERSION").to_owned());
        Ok(Response::new(proto::PluginInfo { name, vendor_version }))
    }

    async fn get_plugin_capabilities(&self, _: Request<Empty>) -> Answer<proto::PluginCapabilities> {
        let of = |kind| Some(CapabilityType { r#type: kind });
        let capabilities = vec![
            PluginCapability { service: of(CONTROLLER_SERVICE), volume_expansion: None },
            PluginCapability { service: of(GROUP_CONTROLLER_SERVICE), volume_expansion: None },
            PluginCapability { service: None, volume_expansion: of(ONLINE) },
        ];
        Ok(Response::new(proto::PluginCapabilities { capabilities }))
    }

    /// It does not ask the array, because restarting the driver would not bring that back.
    async fn probe(&self, _: Request<Empty>) -> Answer<proto::ProbeResponse> {
        Ok(Response::new(proto::ProbeResponse { ready: Some(BoolValue { value: true }) }))
    }
}

const CONTROLLER_SERVICE: i32 = 1;
const GROUP_CONTROLLER_SERVICE: i32 = 3;
const ONLINE: i32 = 1;
