//! The join service of a node, which also tells an admitted machine how this node's pool is protected.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use gemel_control::control::Control;
use gemel_node::config::PoolConfig;
use gemel_peer::joining::protection::PoolProtection;
use gemel_peer::joining::service::JoinRpcService;
use gemel_peer::messages::joining_server::Joining;
use gemel_peer::messages::{JoinRequest, JoinResponse};

pub(crate) struct NodeJoining {
    pub(crate) service: JoinRpcService,
    pub(crate) control: Arc<Control>,
    pub(crate) pool: PoolConfig,
}

#[tonic::async_trait]
impl Joining for NodeJoining {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let mut answer = self.service.join(request).await?;
        // The pool may have got its second parity after it was formatted.
        let parity = self.control.monitor.status().await.ok().and_then(|status| status.pools.first()?.parity);
        let has_double_parity = parity.map_or(self.pool.has_double_parity(), |parity| parity == 2);
        PoolProtection { is_encrypted: self.pool.key_file.is_some(), has_double_parity }
            .write(answer.metadata_mut());
        Ok(answer)
    }
}
