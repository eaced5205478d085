//! The released `Control` works over today's, with a data plane that is written against the released requests.

use std::path::Path;
use std::sync::Arc;

use gemel_library::daemon::config::Config;
use gemel_library::daemon::control::{Control, Refusal};
use gemel_library::daemon::engine::{EngineError, EngineHandle, ExpansionPlan, Request};
use gemel_library::daemon::event_log;
use gemel_library::daemon::state_directory::StateDirectory;
use gemel_library::rpc::management::ExpandPoolRequest;

#[test]
fn requests_and_errors_pass_between_the_released_types_and_the_product() {
    let place = tempfile::tempdir().unwrap();
    let records = Arc::new(StateDirectory::open(place.path()).unwrap());
    let (events, log, _writer) = event_log::open(records.clone(), 10).unwrap();
    let text = "node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\", \"/dev/y\"]\n";
    let config = Config::parse(Path::new("gemeld.toml"), text).unwrap();
    let (engine, mut requests) = EngineHandle::channel();
    let control = Control::open(&config, records, engine, (events, log), None).unwrap();
    assert!(matches!(control.volume_identity("data"), Err(Refusal::NotFound(text)) if text.contains("data")));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let planning = async {
        let Some(Request::ExpandPool(wanted, reply)) = requests.recv().await else { panic!("no expansion") };
        assert!(wanted.is_dry_run);
        reply.send(Ok(ExpansionPlan { disks: (2, 3), ..ExpansionPlan::default() })).unwrap();
    };
    let request = ExpandPoolRequest { paths: vec!["/dev/z".to_owned()], dry_run: true, ..Default::default() };
    let (planned, ()) =
        runtime.block_on(async { tokio::join!(control.expand_pool(request, None), planning) });
    assert_eq!(planned.unwrap().disks_after, 3);

    let data_plane = async move {
        let Some(Request::Report(reply)) = requests.recv().await else { panic!("no request for a report") };
        reply.send(Err(EngineError::Failed("no pool".to_owned()))).unwrap();
    };
    let (report, ()) = runtime.block_on(async { tokio::join!(control.report(), data_plane) });
    assert!(matches!(report, Err(Refusal::Impossible(text)) if text == "no pool"));
    assert!(
        matches!(runtime.block_on(control.report()), Err(Refusal::Broken(_))),
        "the data plane has ended"
    );
}
