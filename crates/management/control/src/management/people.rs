//! The calls for users and alert recipients.

use super::*;

pub(super) async fn set_alert(
    service: &ManagementService,
    request: Request<messages::SetAlertRequest>,
) -> Answer<messages::Alert> {
    answer(service.control.set_alert(request.into_inner()).await)
}

pub(super) async fn remove_alert(
    service: &ManagementService,
    request: Request<messages::RemoveAlertRequest>,
) -> Answer<messages::RemoveAlertResponse> {
    let removed = service.control.remove_alert(&request.into_inner().name).await;
    answer(removed.map(|()| messages::RemoveAlertResponse {}))
}

pub(super) async fn list_alerts(
    service: &ManagementService,
    _: Request<messages::ListAlertsRequest>,
) -> Answer<messages::ListAlertsResponse> {
    let with_delivery = |mut alert: messages::Alert| {
        let delivery = alert.name.parse().map(|name| service.alerts.delivery(&name)).unwrap_or_default();
        alert.delivered_ms = delivery.delivered_ms;
        (alert.trouble, alert.trouble_text) = gemel_rpc::text::encode(&delivery.trouble.to_message());
        alert
    };
    let alerts = service.control.alerts().into_iter().map(with_delivery).collect();
    answer(Ok(messages::ListAlertsResponse { alerts }))
}

pub(super) async fn test_alerts(
    service: &ManagementService,
    request: Request<messages::TestAlertsRequest>,
) -> Answer<messages::TestAlertsResponse> {
    let tests = service.alerts.test(&request.into_inner().name).await;
    answer(tests.map(|tests| messages::TestAlertsResponse { tests }))
}

pub(super) async fn list_users(
    service: &ManagementService,
    _: Request<messages::ListUsersRequest>,
) -> Answer<messages::ListUsersResponse> {
    answer(Ok(messages::ListUsersResponse { users: service.control.users() }))
}

pub(super) async fn add_user(
    service: &ManagementService,
    request: Request<messages::AddUserRequest>,
) -> Answer<messages::UserAccess> {
    let added = service.control.add_user(request.into_inner()).await;
    answer(added.map(|access| messages::UserAccess { consoles: service.consoles.clone(), ..access }))
}

pub(super) async fn remove_user(
    service: &ManagementService,
    request: Request<messages::RemoveUserRequest>,
) -> Answer<messages::RemoveUserResponse> {
    let removed = service.control.remove_user(&request.into_inner().name).await;
    answer(removed.map(|()| messages::RemoveUserResponse {}))
}

pub(super) async fn set_user_role(
    service: &ManagementService,
    request: Request<messages::SetUserRoleRequest>,
) -> Answer<messages::User> {
    answer(service.control.set_user_role(request.into_inner()).await)
}

pub(super) async fn set_password(
    service: &ManagementService,
    request: Request<messages::SetPasswordRequest>,
) -> Answer<messages::UserAccess> {
    let set = service.control.set_password(request.into_inner()).await;
    answer(set.map(|access| messages::UserAccess { consoles: service.consoles.clone(), ..access }))
}

pub(super) async fn create_api_token(
    service: &ManagementService,
    request: Request<messages::CreateApiTokenRequest>,
) -> Answer<messages::ApiToken> {
    let asking = role_of(&request);
    answer(service.control.create_api_token(request.into_inner(), asking).await)
}

pub(super) async fn remove_api_token(
    service: &ManagementService,
    request: Request<messages::RemoveApiTokenRequest>,
) -> Answer<messages::RemoveApiTokenResponse> {
    let asking = role_of(&request);
    let removed = service.control.remove_api_token(request.into_inner(), asking).await;
    answer(removed.map(|()| messages::RemoveApiTokenResponse {}))
}
