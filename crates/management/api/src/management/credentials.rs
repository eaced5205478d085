//! Calls that need the cluster's certificate authority: administrator identities, join tokens and backups.

use std::time::Duration;

use tonic::{Code, Status};

use super::{ManagementService, failed_precondition, internal, invalid_name, status};
use gemel_cluster::name::NodeName;
use gemel_message::{ToMessage, argument, message};
use gemel_peer::backup::Backup;
use gemel_peer::joining::protection::PoolProtection;
use gemel_peer::joining::service::JoinServiceError;
use gemel_peer::joining::token_store::DEFAULT_VALIDITY;
use gemel_rpc::error;
use gemel_rpc::management as messages;

impl ManagementService {
    fn check_not_rotating(&self) -> Result<(), Status> {
        self.control.core.look(|state| state.check_not_rotating()).map_err(|error| status(error.into()))
    }

    pub(super) fn backup(&self) -> Result<messages::Backup, Status> {
        let Some(join_service) = &*self.join_service else {
            return Err(failed_precondition(message!("backup-needs-pair")));
        };
        self.check_not_rotating()?;
        let authority = join_service.authority().map_err(|error| internal(argument!(error)))?;
        let backup = self.control.core.look(|state| Backup::new(state, join_service.members(), &authority));
        let is_encrypted = self.control.config.pool.key_file.is_some();
        let protection = PoolProtection {
            is_encrypted,
            has_double_parity: self.control.data_plane.outlook().parity[0] == 2,
        };
        let contents = backup
            .and_then(|mut backup| {
                backup.protection = protection;
                backup.encode()
            })
            .map_err(|error| internal(argument!(error)))?;
        Ok(messages::Backup { contents })
    }

    pub(super) fn new_administrator(&self, name: &str) -> Result<messages::Administrator, Status> {
        let name: NodeName = name.parse().map_err(invalid_name)?;
        let Some(join_service) = &*self.join_service else {
            return Err(failed_precondition(message!("identities-need-pair")));
        };
        if self.control.core.look(|state| state.is_revoked(name.as_str())) {
            return Err(failed_precondition(message!("identity-name-revoked", name)));
        }
        self.check_not_rotating()?;
        let authority = join_service.authority().map_err(|error| internal(argument!(error)))?;
        let identity = authority.administrator_pem(&name).map_err(|error| internal(argument!(error)))?;
        Ok(messages::Administrator { name: name.to_string(), identity })
    }

    pub(super) async fn new_join_token(
        &self,
        request: messages::CreateJoinTokenRequest,
    ) -> Result<messages::JoinToken, Status> {
        let messages::CreateJoinTokenRequest { name, valid_seconds } = request;
        let name: NodeName = name.parse().map_err(invalid_name)?;
        let Some(join_service) = &*self.join_service else {
            return Err(failed_precondition(message!("single-node-has-no-members")));
        };
        self.check_not_rotating()?;
        let validity = match valid_seconds {
            0 => DEFAULT_VALIDITY,
            seconds => Duration::from_secs(seconds),
        };
        self.control.members.may_be_joined(&name).map_err(status)?;
        if gemel_rpc::intent::is_dry_run() && self.control.core.peer(&name).is_none() {
            let cause = JoinServiceError::NoSuchSeat { own: self.control.core.node().clone(), name };
            return Err(error::status(Code::NotFound, cause.to_message()));
        }
        gemel_rpc::intent::before_change().await;
        let token = join_service.issue(&name, validity).map_err(|cause| {
            let category = match &cause {
                JoinServiceError::NoSuchSeat { .. } => Code::NotFound,
                JoinServiceError::NoAddress(_) | JoinServiceError::Authority(_) => Code::FailedPrecondition,
                JoinServiceError::Random(_) | JoinServiceError::Book(_) => Code::Internal,
            };
            error::status(category, cause.to_message())
        })?;
        self.control.members.note_token(&name);
        let [parity, fast_parity] = self.control.data_plane.outlook().parity;
        Ok(messages::JoinToken {
            parity,
            fast_tier: fast_parity > 0,
            name: name.to_string(),
            kind: token.kind.to_string(),
            token: token.to_string(),
            valid_seconds: validity.as_secs(),
        })
    }
}
