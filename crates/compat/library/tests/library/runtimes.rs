//! The adapters of the data plane's runtime and of the simulators.

use std::rc::Rc;
use std::time::Duration;

use gemel_library::base::runtime::Runtime;
use gemel_library::daemon::data::runtime::TokioRuntime;
use gemel_library::sim::rescue_world::oracle::{Trust, check};
use gemel_library::sim::rescue_world::writer::Writer;
use gemel_library::store::StoreOptions;

#[tokio::test]
async fn a_runtime_from_another_thread_keeps_time() {
    let runtime = std::thread::spawn(|| Rc::into_inner(TokioRuntime::start())).join().unwrap().unwrap();
    let before = runtime.now();
    runtime.sleep(Duration::from_millis(2)).await;
    assert!(runtime.now().0 - before.0 >= 2_000_000);
}

#[test]
fn the_writer_keeps_the_model_of_what_a_rescue_finds() {
    let mut writer = Writer::new('a', 4, StoreOptions::default());
    writer.put_volume(1, None);
    writer.write(1, 0..4);
    writer.unmap(1, 1..3);
    assert_eq!(Vec::from_iter(writer.expected["v1"].keys().copied()), [0, 3]);
    let verdict = check(&writer.images(), &writer.expected, Trust::Checksums);
    assert!(verdict.lost.values().all(Vec::is_empty), "{:?}", verdict.lost);
}
