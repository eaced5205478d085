"""Gives each type one short name in all releases, so that the releases share most lines of the check."""

from collections import Counter

from library import TYPE_KINDS, Item, Library

# Items of the standard library that need no prefix: the prelude's, and the most frequent others.
COMMON = {
    *("AsMut", "AsRef", "AsyncFn", "AsyncFnMut", "AsyncFnOnce", "Box", "Clone", "Copy", "Default", "Eq"),
    *("Fn", "FnMut", "FnOnce", "From", "Future", "Into", "IntoIterator", "Iterator", "Option", "Ord"),
    *("PartialEq", "PartialOrd", "Result", "Send", "Sized", "String", "Sync", "TryFrom", "Unpin", "Vec"),
    *("Arc", "Debug", "Display", "Duration", "Hash", "Pin", "Rc", "RefUnwindSafe", "UnwindSafe"),
}

# The public module of an outside item, or of all other items of a crate, where it is not the crate's root.
MODULES = {
    "axum::Connected": "axum::extract::connect_info",
    "axum::IncomingStream": "axum::serve",
    "axum::Listener": "axum::serve",
    "axum::Next": "axum::middleware",
    "axum::State": "axum::extract",
    "axum_core": "axum::extract",
    "axum_core::Body": "axum::body",
    "axum_core::Response": "axum::response",
    "clap_builder": "clap",
    "futures_channel": "futures::channel::mpsc",
    "futures_core": "futures",
    "futures_core::LocalBoxFuture": "futures::future",
    "http_body": "tonic::codegen",
    "prost::DecodeContext": "prost::encoding",
    "prost::WireType": "prost::encoding",
    "raft_proto": "raft::eraftpb",
    "rustls::ResolvesServerCert": "rustls::server",
    "rustls_pki_types": "rustls::pki_types",
    "serde_core": "serde",
    "std::os::AsRawFd": "std::os::fd",
    "std::os::UnixListener": "std::os::unix::net",
    "tokio": "tokio::io",
    "tokio::Handle": "tokio::runtime",
    "tokio::TcpListener": "tokio::net",
    "toml": "toml::de",
    "tonic::Body": "tonic::body",
    "tonic::Channel": "tonic::transport",
    "tonic::ClientTlsConfig": "tonic::transport",
    "tonic::CompressionEncoding": "tonic::codec",
    "tonic::Connected": "tonic::transport::server",
    "tonic::Endpoint": "tonic::transport",
    "tonic::Error": "tonic::transport",
    "tonic::GrpcService": "tonic::client",
    "tonic::InterceptedService": "tonic::codegen",
    "tonic::Interceptor": "tonic::service",
    "tonic::NamedService": "tonic::server",
    "tonic::Routes": "tonic::service",
    "tonic::Server": "tonic::transport",
    "tonic::ServerTlsConfig": "tonic::transport",
    "tonic::StdError": "tonic::codegen",
    "tonic::TcpConnectInfo": "tonic::transport::server",
    "tower_service": "tonic::codegen",
}


class Names:
    def __init__(self, releases: list[Library]) -> None:
        """`releases` are ordered newest first. Types of two releases are the same if they share a path."""
        self._paths: dict[Item, str] = {}
        canonical: dict[str, str] = {}
        for release in releases:
            found: dict[Item, list[str]] = {}
            for export in release.exports:
                if (item := release.unaliased(export.item)).kind in TYPE_KINDS and not export.is_hidden:
                    found.setdefault(item, []).append(export.path)
            for item, paths in found.items():
                paths.sort(key=lambda path: (path not in canonical, _last(path) != item.name, len(path)))
                self._paths[item] = canonical.get(paths[0], paths[0])
                canonical = dict.fromkeys(paths, self._paths[item]) | canonical
        #: The short name of each type's main path.
        self.imports = _shortest(set(self._paths.values()))

    def is_exported(self, item: Item) -> bool:
        return item in self._paths

    def main_path(self, item: Item) -> str | None:
        return self._paths.get(item)

    def of(self, item: Item | str) -> str:
        """Types without a path in the library have the names that `unnamed.rs` gives them."""
        if isinstance(item, str):
            return _outside(item)
        if item in self._paths:
            return self.imports[self._paths[item]]
        return f"unnamed::{item.name}"


def _outside(path: str) -> str:
    """A public path for an item of another project. rustdoc gives only the place of its definition."""
    crate, *modules, name = path.split("::")
    if crate in ("core", "alloc", "std"):
        if name in COMMON and (name != "Result" or modules == ["result"]):
            return name
        guess = f"std::{modules[0]}"
    else:
        guess = "::".join([crate, *modules[:2]]) if modules[:1] == ["sync"] or name == "TlsStream" else crate
    return f"{MODULES.get(f'{guess}::{name}') or MODULES.get(guess, guess)}::{name}"


def _shortest(paths: set[str]) -> dict[str, str]:
    """Prefixes each name with as many of its modules as make it unique."""
    names = {path: _last(path) for path in sorted(paths)}
    for depth in range(2, max(path.count("::") for path in paths) + 2):
        uses = Counter([*names.values(), *COMMON])
        for path, name in names.items():
            if uses[name] > 1:
                names[path] = _camel("_".join(path.split("::")[-depth:-1])) + _last(path)
    return names


def _camel(name: str) -> str:
    return name.title().replace("_", "")


def _last(path: str) -> str:
    return path.rpartition("::")[2]
