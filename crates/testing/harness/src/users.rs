//! The users of a single node's console and REST API.

use std::net::SocketAddr;

use serde_json::Value;

use crate::service::Service;
use crate::web::Web;

pub const PASSWORD: &str = "correct horse battery";

/// An API token of a new user with this role.
pub fn token(service: &Service, role: &str) -> String {
    service.succeed(&["user", "add", role, "--role", role, "--link"]);
    service.json(&["user", "token", "create", role, "script"])[0]["token"].as_str().unwrap().to_owned()
}

pub fn script(service: &Service) -> impl FnMut(&str, &str, Value) -> (u16, Value) + use<> {
    script_of(service, "administrator")
}

pub fn script_of(service: &Service, role: &str) -> impl FnMut(&str, &str, Value) -> (u16, Value) + use<> {
    let address = SocketAddr::from(([127, 0, 0, 1], service.console));
    let mut web = Web::new(address, &service.state_dir().join("console.pem")).script(&token(service, role));
    move |method, path, body| {
        web.json(method, &format!("/api/v1/{path}"), Some(&body).filter(|body| !body.is_null()))
    }
}

pub fn web(service: &Service) -> Web {
    let address = SocketAddr::from(([127, 0, 0, 1], service.console));
    Web::new(address, &service.state_dir().join("console.pem"))
}

/// A user whose password is [`PASSWORD`].
pub fn add_user(service: &Service, name: &str, role: &str) {
    let file = service.folder.path().join("password");
    std::fs::write(&file, format!("{PASSWORD}\n")).unwrap();
    let file = file.display().to_string();
    service.succeed(&["user", "add", name, "--role", role, "--password-file", &file]);
}

pub fn signed_in(service: &Service, role: &str) -> Web {
    add_user(service, role, role);
    let mut web = web(service);
    web.sign_in(role, PASSWORD);
    web
}
