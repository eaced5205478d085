//! Calls that need the cluster's certificate authority: administrator identities, join tokens and backups.

use tonic::{Code, Status};

use super::Finish;
use super::{ManagementService, failed_precondition, internal, status};
use gemel_message::{ToMessage, argument, message};
use gemel_peer::backup::Backup;
use gemel_peer::joining::protection::PoolProtection;
use gemel_peer::joining::service::JoinService;
use gemel_peer::joining::service::JoinServiceError;
use gemel_plan::nodes::{NewAdministrator, NewJoinToken};
use gemel_rpc::error;
use gemel_rpc::management as messages;

impl ManagementService {
    fn join_service(&self) -> Result<&JoinService, Status> {
        self.join_service.as_deref().ok_or_else(|| failed_precondition(message!("backup-needs-pair")))
    }

    pub(super) fn backup(&self) -> Result<messages::Backup, Status> {
        let join_service = self.join_service()?;
        self.control.core.state().check_not_rotating().map_err(|error| status(error.into()))?;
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
}

impl Finish<messages::Administrator> for NewAdministrator {
    async fn finish(self, service: &ManagementService) -> Result<messages::Administrator, Status> {
        let authority = service.join_service()?.authority().map_err(|error| internal(argument!(error)))?;
        let identity = authority.administrator_pem(&self.0).map_err(|error| internal(argument!(error)))?;
        Ok(messages::Administrator { name: self.0.to_string(), identity })
    }
}

impl Finish<messages::JoinToken> for NewJoinToken {
    async fn finish(self, service: &ManagementService) -> Result<messages::JoinToken, Status> {
        let Self { member: name, validity } = self;
        let token = service.join_service()?.issue(&name, validity).map_err(|cause| {
            let category = match &cause {
                JoinServiceError::NoSuchSeat { .. } => Code::NotFound,
                JoinServiceError::NoAddress(_) | JoinServiceError::Authority(_) => Code::FailedPrecondition,
                JoinServiceError::Random(_) | JoinServiceError::Book(_) => Code::Internal,
            };
            error::status(category, cause.to_message())
        })?;
        service.control.members.note_token(&name);
        let [parity, fast_parity] = service.control.data_plane.outlook().parity;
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
