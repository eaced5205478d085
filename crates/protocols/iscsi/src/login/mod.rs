//! Login: from the first PDU of a connection to a negotiated session (RFC 7143 section 6.3).
//!
//! `Login` takes complete Login Requests and returns the responses. Its phases are types: the opening, the security
//! stage and the operational stage. Each consumes itself and returns the next. Only an initiator that the policy knows,
//! has authenticated and has authorized reaches the last step, and a login uses bounded memory and a bounded number of
//! rounds. Left to others: the serial numbers of the responses, timeouts, and whether the session may start immediately
//! (`sessions`).

pub(crate) mod chap;
pub(crate) mod negotiation;
mod security;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use gemel_message::{Message, ToMessage, message};

use self::negotiation::Negotiation;
use self::security::SecurityStage;
use super::names::IscsiName;
use super::pdu::login::{Isid, LoginRequest, LoginResponse, LoginStatus, Stage};
use super::pdu::{InitiatorTaskTag, ResponseSerials, SerialNumber};
use super::policy::{Authentication, Authorization, Credentials, LoginPolicy, Portal};
use super::settings::{Parameters, TargetSettings};
use super::text::{KeyValue, TextAssembler, TextError, TextWriter, parse_keys};

/// Random bytes that one login may need, from the system's generator.
#[derive(Clone)]
pub struct LoginRandom {
    /// CHAP challenge; a shorter one takes its first bytes.
    pub challenge: [u8; 32],
    /// CHAP identifier.
    pub identifier: u8,
    /// First StatSN of the connection.
    pub status_sn: u32,
}

impl LoginRandom {
    /// Bytes that [`Self::from_bytes`] takes.
    pub const LENGTH: usize = 37;

    /// Splits random bytes into the fields.
    pub fn from_bytes(bytes: [u8; Self::LENGTH]) -> Self {
        let [challenge @ .., identifier, a, b, c, d] = bytes;
        Self { challenge, identifier, status_sn: u32::from_be_bytes([a, b, c, d]) }
    }
}

/// The requested session type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionKind {
    /// SessionType=Discovery.
    Discovery,
    /// SessionType=Normal, with this target.
    Normal { target: IscsiName },
}

/// The initiator name and session type that a login claims. They are not authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginClaim {
    pub initiator: IscsiName,
    /// Discovery, or normal with a target.
    pub kind: SessionKind,
}

impl LoginClaim {
    /// Whether a key repeats an earlier declaration. libiscsi does that if it offered CHAP and the target did not need
    /// it.
    fn is_repeated_by(&self, pair: &KeyValue<'_>) -> bool {
        let names = |name: &IscsiName| IscsiName::new(pair.value).is_ok_and(|again| again == *name);
        match (pair.key, &self.kind) {
            ("InitiatorName", _) => names(&self.initiator),
            ("TargetName", SessionKind::Normal { target }) => names(target),
            ("TargetName", SessionKind::Discovery) => true,
            ("SessionType", SessionKind::Normal { .. }) => pair.value == "Normal",
            ("SessionType", SessionKind::Discovery) => pair.value == "Discovery",
            _ => false,
        }
    }
}

/// An authenticated, authorized login that waits to become a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRequest {
    pub initiator: IscsiName,
    /// InitiatorAlias, empty when not given.
    pub initiator_alias: String,
    pub isid: Isid,
    /// TSIH of the request: 0 for a new session.
    pub tsih: u16,
    /// CID.
    pub connection_id: u16,
    /// Discovery, or normal with a target.
    pub kind: SessionKind,
    /// The target portal group of the login.
    pub group_tag: u16,
}

/// The result of a Login Request.
#[derive(Debug)]
pub(super) enum LoginStep {
    /// Answer and wait for the next request.
    Reply(LoginReply),
    /// Answer and close the connection.
    Refuse(LoginReply, LoginFailure),
    /// Ask whether the session may begin; if so, answer.
    Complete(Box<CompletedLogin>),
}

/// A login whose negotiation has finished.
#[derive(Debug)]
pub(super) struct CompletedLogin {
    pub(super) reply: LoginReply,
    pub(super) request: SessionRequest,
    pub(super) parameters: Parameters,
    pub(super) credentials: Option<Credentials>,
    pub(super) command_sn: SerialNumber,
}

/// A Login Response without its serial numbers, and its text.
#[derive(Debug)]
pub(super) struct LoginReply {
    pub(super) response: LoginResponse,
    pub(super) text: Vec<u8>,
}

/// The login of one connection.
pub(super) struct Login {
    pub(super) context: LoginContext,
    /// Fields that every request of the login repeats, from the first.
    fixed: Option<FixedFields>,
    text: TextAssembler,
    rounds: u32,
    phase: Phase,
    has_declared_group_tag: bool,
    has_declared_receive_length: bool,
    /// The redirect address, if the login is refused because the target has moved.
    moved_to: Option<String>,
    /// Kept for reporting a failed login.
    claim: Option<LoginClaim>,
}

/// The settings and services that a login needs.
pub(super) struct LoginContext {
    pub(super) settings: Rc<TargetSettings>,
    pub(super) policy: Rc<dyn LoginPolicy>,
    pub(super) portal: Portal,
    pub(super) random: LoginRandom,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FixedFields {
    initiator_task_tag: InitiatorTaskTag,
    connection_id: u16,
    isid: Isid,
    tsih: u16,
    command_sn: SerialNumber,
}

#[derive(Debug)]
enum Phase {
    Opening,
    Security(Identity, SecurityStage),
    Operational(Identity),
    /// A step failed, and the connection is closing.
    Failed,
}

/// The initiator and session type from the first request.
#[derive(Debug)]
struct Identity {
    initiator: IscsiName,
    initiator_alias: String,
    kind: SessionKind,
    negotiation: Negotiation,
    /// Those that it has used.
    credentials: Option<Credentials>,
}

impl Login {
    pub(super) fn new(context: LoginContext) -> Self {
        Self {
            context,
            fixed: None,
            text: TextAssembler::default(),
            rounds: 0,
            phase: Phase::Opening,
            has_declared_group_tag: false,
            has_declared_receive_length: false,
            moved_to: None,
            claim: None,
        }
    }

    /// The claimed identity, once the first request has been received.
    pub(super) fn claim(&self) -> Option<&LoginClaim> {
        self.claim.as_ref()
    }

    /// Handles one Login Request with its data segment.
    pub(super) fn handle_request(&mut self, request: &LoginRequest, data: &[u8]) -> LoginStep {
        match self.step(request, data) {
            Ok(step) => step,
            Err(mut failure) => {
                self.phase = Phase::Failed;
                if matches!(failure.status, LoginStatus::AUTHENTICATION_FAILURE | LoginStatus::NOT_FOUND)
                    && self.context.policy.may_be_outdated()
                {
                    failure.status = LoginStatus::SERVICE_UNAVAILABLE;
                }
                let mut reply = refusal(request, failure.status);
                if let Some(address) = self.moved_to.take() {
                    let mut text = TextWriter::default();
                    // Without a portal group tag (section 13.8).
                    text.push("TargetAddress", &address);
                    reply.text = text.into_bytes();
                }
                LoginStep::Refuse(reply, failure)
            }
        }
    }

    fn step(&mut self, request: &LoginRequest, data: &[u8]) -> Result<LoginStep, LoginFailure> {
        self.check_fixed_fields(request)?;
        self.rounds += 1;
        if self.rounds > MAXIMUM_ROUNDS {
            return Err(LoginFault::TooManyRounds.into());
        }
        self.check_stage(request.current_stage)?;
        self.text.append(data)?;
        if request.continues {
            // An empty answer asks for the rest (section 6.2).
            return Ok(LoginStep::Reply(reply_to(request, None, TextWriter::default())));
        }
        let text = self.text.take();
        let mut keys = parse_keys(&text)?;
        if matches!(self.phase, Phase::Opening) {
            self.phase = self.open(request, &mut keys)?;
        }
        if let (Some(claim), Phase::Security(identity, _) | Phase::Operational(identity)) =
            (&self.claim, &self.phase)
        {
            let is_known_alias =
                |pair: &KeyValue<'_>| (pair.key, pair.value) == ("InitiatorAlias", &identity.initiator_alias);
            keys.retain(|pair| !claim.is_repeated_by(pair) && !is_known_alias(pair));
        }
        let mut reply = TextWriter::default();
        self.declare_group_tag(&mut reply);
        self.handle_keys(&keys, &mut reply)?;
        self.advance(request, reply)
    }

    /// Section 11.12: these fields stay the same throughout a login.
    fn check_fixed_fields(&mut self, request: &LoginRequest) -> Result<(), LoginFailure> {
        if request.version_minimum > VERSION {
            return Err(LoginFailure {
                status: LoginStatus::UNSUPPORTED_VERSION,
                fault: LoginFault::Version,
            });
        }
        let fields = FixedFields {
            initiator_task_tag: request.initiator_task_tag,
            connection_id: request.connection_id,
            isid: request.isid,
            tsih: request.tsih,
            command_sn: request.command_sn,
        };
        match self.fixed.get_or_insert(fields) {
            first if *first == fields => Ok(()),
            _ => Err(LoginFault::FieldsChanged.into()),
        }
    }

    fn check_stage(&self, stage: Stage) -> Result<(), LoginFailure> {
        let is_right = match self.phase {
            Phase::Opening => stage != Stage::FullFeature,
            Phase::Security(..) => stage == Stage::Security,
            Phase::Operational(_) => stage == Stage::Operational,
            Phase::Failed => false,
        };
        if is_right {
            Ok(())
        } else {
            Err(LoginFailure { status: LoginStatus::INVALID_DURING_LOGIN, fault: LoginFault::WrongStage })
        }
    }

    /// Consumes the first request's keys that identify the initiator and target, and selects the initial stage.
    fn open(&mut self, request: &LoginRequest, keys: &mut Vec<KeyValue<'_>>) -> Result<Phase, LoginFailure> {
        let mut take = |name: &str| {
            let index = keys.iter().position(|pair| pair.key == name)?;
            Some(keys.remove(index).value)
        };
        let initiator = take("InitiatorName").ok_or(LoginFault::NameMissing)?;
        let initiator = IscsiName::new(initiator).map_err(|_| LoginFault::NameInvalid)?;
        let initiator_alias = take("InitiatorAlias").unwrap_or_default();
        let initiator_alias = bounded(initiator_alias)?.to_owned();
        let target =
            take("TargetName").map(IscsiName::new).transpose().map_err(|_| LoginFault::NameInvalid)?;
        let kind = match (take("SessionType").unwrap_or("Normal"), target) {
            // A TargetName is allowed in discovery, and ignored (section 13.4).
            ("Discovery", _) => SessionKind::Discovery,
            ("Normal", Some(target)) => SessionKind::Normal { target },
            ("Normal", None) => return Err(LoginFault::NameMissing.into()),
            _ => return Err(LoginFault::SessionType.into()),
        };
        self.claim = Some(LoginClaim { initiator: initiator.clone(), kind: kind.clone() });
        let target = match &kind {
            SessionKind::Discovery => None,
            SessionKind::Normal { target } => Some(target),
        };
        let authentication = self.context.policy.authentication(&initiator, target);
        let negotiation = Negotiation::new(kind == SessionKind::Discovery);
        let identity = Identity { initiator, initiator_alias, kind, negotiation, credentials: None };
        match (request.current_stage, authentication) {
            (Stage::Security, authentication) => {
                let former = self.context.policy.former_credentials(&identity.initiator);
                Ok(Phase::Security(identity, SecurityStage::new(authentication, former)))
            }
            (_, Authentication::None) => {
                self.authorize(&identity)?;
                Ok(Phase::Operational(identity))
            }
            (_, Authentication::Chap { .. }) => Err(LoginFault::StageSkipped.into()),
        }
    }

    fn handle_keys(&mut self, keys: &[KeyValue<'_>], reply: &mut TextWriter) -> Result<(), LoginFailure> {
        let is_identity = |pair: &KeyValue<'_>| {
            matches!(
                pair.key,
                "InitiatorName" | "TargetName" | "SessionType" | "TargetAddress" | "TargetAlias"
            )
        };
        if keys.iter().any(is_identity) {
            return Err(LoginFault::KeyRepeated.into());
        }
        let settings = &self.context.settings;
        match std::mem::replace(&mut self.phase, Phase::Failed) {
            Phase::Security(mut identity, stage) => {
                for pair in keys.iter().filter(|pair| pair.key == "MaxRecvDataSegmentLength") {
                    identity.negotiation.answer(*pair, settings)?;
                }
                let stage = stage.handle_keys(keys, &self.context.random, reply)?;
                self.phase = Phase::Security(identity, stage);
            }
            Phase::Operational(mut identity) => {
                for pair in keys {
                    if let Some(answer) = identity.negotiation.answer(*pair, settings)? {
                        reply.push(pair.key, &answer);
                    }
                }
                if !self.has_declared_receive_length {
                    self.has_declared_receive_length = true;
                    let length = settings.receive_data_segment_length;
                    identity.negotiation.declare_receive_length(length);
                    reply.push("MaxRecvDataSegmentLength", &length.to_string());
                    if !settings.alias.is_empty() && identity.kind != SessionKind::Discovery {
                        reply.push("TargetAlias", &settings.alias);
                    }
                }
                self.phase = Phase::Operational(identity);
            }
            Phase::Opening | Phase::Failed => {
                unreachable!("the opening was left, a failure is not continued")
            }
        }
        Ok(())
    }

    /// Section 13.9: the first answer of a normal session names the portal group.
    fn declare_group_tag(&mut self, reply: &mut TextWriter) {
        let (Phase::Security(identity, _) | Phase::Operational(identity)) = &self.phase else { return };
        if identity.kind != SessionKind::Discovery && !self.has_declared_group_tag {
            self.has_declared_group_tag = true;
            reply.push("TargetPortalGroupTag", &self.context.portal.group_tag.to_string());
        }
    }

    /// Moves to the next stage if the initiator requests it and is allowed to.
    fn advance(&mut self, request: &LoginRequest, reply: TextWriter) -> Result<LoginStep, LoginFailure> {
        let stay = |reply| Ok(LoginStep::Reply(reply_to(request, None, reply)));
        let Some(next) = request.next_stage else { return stay(reply) };
        let identity = match std::mem::replace(&mut self.phase, Phase::Failed) {
            Phase::Security(identity, stage) if stage.may_leave() => {
                self.authorize(&identity)?;
                Identity { credentials: stage.into_used_credentials(), ..identity }
            }
            Phase::Operational(identity) => identity,
            phase => {
                self.phase = phase;
                return stay(reply);
            }
        };
        let reply = reply_to(request, Some(next), reply);
        if next != Stage::FullFeature {
            self.phase = Phase::Operational(identity);
            return Ok(LoginStep::Reply(reply));
        }
        Ok(LoginStep::Complete(Box::new(CompletedLogin {
            reply,
            command_sn: request.command_sn,
            parameters: identity.negotiation.finish(),
            credentials: identity.credentials,
            request: SessionRequest {
                initiator: identity.initiator,
                initiator_alias: identity.initiator_alias,
                isid: request.isid,
                tsih: request.tsih,
                connection_id: request.connection_id,
                kind: identity.kind,
                group_tag: self.context.portal.group_tag,
            },
        })))
    }

    fn authorize(&mut self, identity: &Identity) -> Result<(), LoginFailure> {
        let SessionKind::Normal { target } = &identity.kind else { return Ok(()) };
        let LoginContext { policy, portal, .. } = &self.context;
        let status = match policy.authorize(&identity.initiator, target, portal) {
            Authorization::Granted => return Ok(()),
            Authorization::Denied => LoginStatus::AUTHORIZATION_FAILURE,
            Authorization::NotFound => LoginStatus::NOT_FOUND,
            Authorization::Moved(address) => {
                self.moved_to = Some(address);
                return Err(LoginFailure {
                    status: LoginStatus::MOVED_TEMPORARILY,
                    fault: LoginFault::Moved,
                });
            }
        };
        Err(LoginFailure { status, fault: LoginFault::NotAuthorized })
    }
}

/// A login that ended without a session: the status for the initiator, and the cause for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct LoginFailure {
    /// Sent to the initiator.
    pub status: LoginStatus,
    pub fault: LoginFault,
}

impl ToMessage for LoginFailure {
    fn to_message(&self) -> Message {
        let status = hex::encode([self.status.class, self.status.detail]);
        message!("iscsi-login-refused", status, fault = self.fault)
    }
}

/// The cause of a failed login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum LoginFault {
    /// No version in common.
    Version,
    /// A PDU other than a Login Request.
    NotALogin,
    /// A malformed PDU.
    Malformed,
    /// ITT, CID, ISID, TSIH or CmdSN changed from request to request.
    FieldsChanged,
    /// CSG is not the login's current stage.
    WrongStage,
    /// The initiator skipped the security stage although authentication is required.
    StageSkipped,
    /// Malformed text.
    Text(#[from] TextError),
    /// InitiatorName or TargetName missing.
    NameMissing,
    /// InitiatorName or TargetName is not an iSCSI name.
    NameInvalid,
    /// Unknown SessionType.
    SessionType,
    /// A key that was negotiated already.
    KeyRepeated,
    /// A value is malformed or out of range.
    ValueInvalid,
    /// The initiator offers no authentication method or algorithm that the target accepts.
    NoCommonMethod,
    /// Authentication keys that don't belong to this step.
    OutOfOrder,
    /// Wrong CHAP name or response.
    WrongResponse,
    /// The initiator wants mutual CHAP, and no secret is set for it.
    NoMutualSecret,
    /// The initiator reflected our challenge, or used our secret.
    Reflection,
    /// The policy does not let this initiator use this target.
    NotAuthorized,
    /// Not an error: the initiator is redirected to another portal.
    Moved,
    /// The login exceeded the maximum number of requests.
    TooManyRounds,
    /// The session was not admitted.
    NotAdmitted,
}

impl ToMessage for LoginFault {
    fn to_message(&self) -> Message {
        match self {
            Self::Version => message!("iscsi-login-version-unsupported"),
            Self::NotALogin => message!("iscsi-login-request-expected"),
            Self::Malformed => message!("iscsi-login-pdu-malformed"),
            Self::FieldsChanged => message!("iscsi-login-field-changed"),
            Self::WrongStage => message!("iscsi-login-stage-wrong"),
            Self::StageSkipped => message!("iscsi-login-security-stage-skipped"),
            Self::Text(error) => error.to_message(),
            Self::NameMissing => message!("iscsi-login-name-missing"),
            Self::NameInvalid => message!("iscsi-login-name-invalid"),
            Self::SessionType => message!("iscsi-login-session-type-unknown"),
            Self::KeyRepeated => message!("iscsi-login-key-repeated"),
            Self::ValueInvalid => message!("iscsi-login-value-invalid"),
            Self::NoCommonMethod => message!("iscsi-login-no-common-method"),
            Self::OutOfOrder => message!("iscsi-login-keys-out-of-order"),
            Self::WrongResponse => message!("iscsi-login-chap-response-wrong"),
            Self::NoMutualSecret => message!("iscsi-login-mutual-secret-missing"),
            Self::Reflection => message!("iscsi-login-chap-reflected"),
            Self::NotAuthorized => message!("iscsi-login-not-authorized"),
            Self::Moved => message!("iscsi-login-target-moved"),
            Self::TooManyRounds => message!("iscsi-login-too-many-requests"),
            Self::NotAdmitted => message!("iscsi-login-session-not-started"),
        }
    }
}

impl From<LoginFault> for LoginFailure {
    fn from(fault: LoginFault) -> Self {
        let status = match fault {
            LoginFault::NoCommonMethod
            | LoginFault::OutOfOrder
            | LoginFault::WrongResponse
            | LoginFault::NoMutualSecret
            | LoginFault::Reflection
            | LoginFault::StageSkipped => LoginStatus::AUTHENTICATION_FAILURE,
            LoginFault::NameMissing => LoginStatus::MISSING_PARAMETER,
            LoginFault::SessionType => LoginStatus::SESSION_TYPE_NOT_SUPPORTED,
            LoginFault::NotALogin | LoginFault::WrongStage => LoginStatus::INVALID_DURING_LOGIN,
            _ => LoginStatus::INITIATOR_ERROR,
        };
        Self { status, fault }
    }
}

impl From<TextError> for LoginFailure {
    fn from(error: TextError) -> Self {
        LoginFault::Text(error).into()
    }
}

/// The answer that refuses `request`.
pub(super) fn refusal(request: &LoginRequest, status: LoginStatus) -> LoginReply {
    let mut reply = reply_to(request, None, TextWriter::default());
    reply.response.status = status;
    reply
}

fn reply_to(request: &LoginRequest, next_stage: Option<Stage>, text: TextWriter) -> LoginReply {
    let response = LoginResponse {
        continues: false,
        current_stage: request.current_stage,
        next_stage,
        version_maximum: VERSION,
        version_active: VERSION,
        isid: request.isid,
        tsih: request.tsih,
        initiator_task_tag: request.initiator_task_tag,
        serials: ResponseSerials::default(),
        status: LoginStatus::SUCCESS,
    };
    LoginReply { response, text: text.into_bytes() }
}

/// Aliases are text of at most 255 bytes.
fn bounded(alias: &str) -> Result<&str, LoginFailure> {
    if alias.len() <= 255 { Ok(alias) } else { Err(LoginFault::ValueInvalid.into()) }
}

/// The only version of the protocol (RFC 7143 section 11.12.4).
const VERSION: u8 = 0;

/// Maximum Login Requests in one login, including continuations. Real logins rarely need ten.
const MAXIMUM_ROUNDS: u32 = 32;
