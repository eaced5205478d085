//! Compiles `proto/peer.proto` with a pure-Rust compiler, so that building needs no protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../../../proto/peer.proto");
    tonic_prost_build::configure()
        // Secrets must not reach a log through `{:?}`.
        .skip_debug([
            ".gemel.peer.v1.JoinRequest",
            ".gemel.peer.v1.JoinResponse",
            ".gemel.peer.v1.PairRequest",
        ])
        .bytes(".gemel.peer.v1.ReplicationFrame")
        .compile_fds(protox::compile(["peer.proto"], ["../../../proto"])?)?;
    Ok(())
}
