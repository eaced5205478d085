//! The data plane serves the released requests, also those that the product has no counterpart for.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use gemel_library::base::units::BLOCK_SIZE;
use gemel_library::cluster::state::ControlState;
use gemel_library::daemon::config::Config;
use gemel_library::daemon::control_requests::{ControlHandle, ControlRequest};
use gemel_library::daemon::engine::{AccessRules, EngineError, EngineHandle, FillData, Request};
use gemel_library::daemon::state_directory::StateDirectory;
use gemel_library::daemon::{control, data, event_log};

#[test]
fn changes_are_applied_in_the_order_of_their_requests() {
    let place = tempfile::tempdir().unwrap();
    let config = formatted(place.path());
    let records = Arc::new(StateDirectory::open(&config.state_dir).unwrap());
    let (events, _log, _writer) = event_log::open(records, 10).unwrap();
    let log = r#"[{"create_cluster": {"name": "demo", "uuid": "07070707070707070707070707070707", "created_unix_ms": 1}},
        {"add_node": {"name": "a"}},
        {"create_volume": {"name": "x", "size_bytes": 16777216, "sector": 512, "redundancy": "local", "primary": "a",
            "created_unix_ms": 1}}]"#;
    let state = ControlState::founded(serde_json::from_str::<Vec<_>>(log).unwrap()).unwrap();
    let spec = control::volume_spec(&state, state.volumes().next().unwrap());
    let (id, limits, space, tier) = (spec.id, spec.limits, spec.space, spec.tier);
    let ((engine, requests), (control, decisions)) = (EngineHandle::channel(), ControlHandle::channel());
    let setup = data::Setup {
        config,
        #[cfg(feature = "memory-pool")]
        memory_pool: None,
        state,
        volumes: Vec::new(),
        purge: Vec::new(),
        portal_group_tag: 1,
        access: AccessRules::default(),
        events,
        control,
        renewal: None,
        pair: None,
        requests,
    };
    let (started, starting) = oneshot::channel();
    let thread = data::spawn(setup, started).unwrap();

    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        tokio::spawn(decide(decisions));
        starting.await.unwrap().unwrap();
        // None of these waits for the answer to the one before.
        let requested = [
            engine.start(|reply| Request::OpenVolume(spec, reply)).await,
            engine.start(|reply| Request::SetLimits(id, limits, space, reply)).await,
            engine.start(|reply| Request::SetTierPolicy(id, tier, reply)).await,
            engine.start(|reply| Request::RenameVolume(id, "y".to_owned(), reply)).await,
            engine.start(|reply| Request::SetAccess(AccessRules::default(), reply)).await,
        ];
        for answer in requested {
            answer.unwrap().await.unwrap().unwrap();
        }
        assert_eq!(engine.ask(Request::Report).await.unwrap().volumes[0].name, "y");

        let block = Bytes::from(vec![7; BLOCK_SIZE]);
        engine.ask(|reply| Request::Fill(id, 3, FillData::Data(block.clone()), reply)).await.unwrap();
        let digest = engine.ask(|reply| Request::Digest(id, None, 0..8, reply)).await.unwrap();
        assert_eq!(digest, gemel_volume::digest::of_data(3, &block));

        let deleted = engine.start(|reply| Request::DeleteVolume(id, reply)).await.unwrap();
        let limited = engine.ask(|reply| Request::SetLimits(id, limits, space, reply)).await;
        assert!(matches!(limited, Err(EngineError::NoSuchVolume(_))), "{limited:?}");
        deleted.await.unwrap().unwrap();
        engine.ask(Request::Stop).await.unwrap();
    });
    thread.join().unwrap();
}

fn formatted(place: &Path) -> Config {
    let disks = ["1", "2", "3"].map(|name| place.join(name));
    disks.iter().for_each(|disk| std::fs::File::create(disk).unwrap().set_len(128 << 20).unwrap());
    let portal = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let text = format!(
        "node = \"a\"\ncluster = \"demo\"\nstate_dir = {:?}\n[pool]\ndisks = {disks:?}\n[iscsi]\nportals = [\"{portal}\"]\n",
        place.join("state")
    );
    let config = Config::parse(Path::new("gemeld.toml"), &text).unwrap();
    std::fs::create_dir(&config.state_dir).unwrap();
    data::format(&config, false).unwrap();
    config
}

/// Stands in for the control thread.
async fn decide(mut requests: mpsc::Receiver<ControlRequest>) {
    while let Some(request) = requests.recv().await {
        match request {
            ControlRequest::PoolOpened(_, reply) => drop(reply.send(Ok(Vec::new()))),
            ControlRequest::BeginEpochs(volumes, reply) => drop(reply.send(Ok(vec![1; volumes.len()]))),
            ControlRequest::SaveReservations { reply, .. } | ControlRequest::VolumePurged(_, reply) => {
                drop(reply.send(Ok(())));
            }
        }
    }
}
