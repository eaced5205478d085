//! The disaster with the CSI controller. After a promotion, only the printed manifests lead from a claim to its volume.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use gemel_csi::proto::controller_client::ControllerClient;
use gemel_csi::proto::{ListRequest, Mode};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::Channel;

use super::site::{HOST, LABEL, Site};
use super::{Driver, fail_over_and_back};
use crate::support::platform::{
    Process, create, driver_program, new_volume, publish, start_driver, unpublish, volume,
};

#[test]
#[ignore = "a whole failover and failback; make test-full runs it"]
fn claims_continue_at_the_third_site_and_return() {
    fail_over_and_back::<Controller>();
}

struct Controller {
    /// By `NAMESPACE/CLAIM`.
    handles: BTreeMap<String, String>,
    client: ControllerClient<Channel>,
    runtime: Runtime,
    _process: Process,
}

impl Controller {
    /// As in Kubernetes, a volume's name is never used twice.
    fn provision(&mut self, claim: &str, source: Option<&str>) {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let mut request = new_volume(&format!("pvc-{}", CREATED.fetch_add(1, Ordering::Relaxed)), 16, source);
        for (key, value) in ["namespace", "name"].into_iter().zip(claim.split('/')) {
            request.parameters.insert(format!("csi.storage.k8s.io/pvc/{key}"), value.to_owned());
        }
        let handle = self.runtime.block_on(create(&mut self.client, request));
        self.handles.insert(claim.to_owned(), handle);
    }
}

impl Driver for Controller {
    const GROUP_BY: &'static str = "csi.gemel.io/namespace";
    const BUSY: [&'static str; 2] = ["records/log", "records/tables"];
    const RESTORED: &'static str = "lab/results";
    const ORIGINAL: &'static str = "web/image";
    const CLONES: [&'static str; 2] = ["web/first", "web/second"];
    const SCRATCH: Option<&'static str> = None;

    fn connect(site: &Site<'_>) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (process, channel) =
            runtime.block_on(async { start_driver(site.command(driver_program()), &site.dir, None) });
        Self { handles: BTreeMap::new(), client: ControllerClient::new(channel), runtime, _process: process }
    }

    fn create(&mut self, name: &str) {
        self.provision(name, None);
    }

    fn delete(&mut self, name: &str) {
        let handle = self.handles.remove(name).unwrap();
        self.runtime.block_on(self.client.controller_unpublish_volume(unpublish(&handle, HOST))).unwrap();
        self.runtime.block_on(self.client.delete_volume(volume(&handle))).unwrap();
    }

    /// Any claim can be cloned.
    fn make_template(&mut self, name: &str) -> String {
        name.to_owned()
    }

    fn clone_template(&mut self, template: &str, name: &str) {
        let source = self.handles[template].clone();
        self.provision(name, Some(source.as_str()));
    }

    fn discover(&mut self, site: &Site<'_>) -> Vec<String> {
        let objects = site.run(&format!("replication manifests --label {LABEL}"));
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let name_of =
            |metadata: &Value| format!("{}/{}", text(&metadata["namespace"]), text(&metadata["name"]));
        let mut claims = Vec::new();
        for claim in objects.iter().filter(|object| object["kind"] == "PersistentVolumeClaim") {
            let bound = objects.iter().find(|object| {
                object["kind"] == "PersistentVolume"
                    && object["metadata"]["name"] == claim["spec"]["volumeName"]
            });
            let (name, spec) = (name_of(&claim["metadata"]), &bound.unwrap()["spec"]);
            assert!(name_of(&spec["claimRef"]) == name && spec["volumeMode"] == "Block", "{spec}");
            let handle = text(&spec["csi"]["volumeHandle"]);
            let former = self.handles.insert(name.clone(), handle.clone());
            assert!(former.is_none_or(|former| former == handle), "{name} has a new handle at its old site");
            claims.push(name);
        }
        let listed = self.runtime.block_on(self.client.list_volumes(ListRequest::default())).unwrap();
        assert_eq!(listed.get_ref().entries.len(), claims.len());
        claims
    }

    fn map(&mut self, name: &str) -> String {
        let handle = self.handles[name].clone();
        let request = publish(&handle, HOST, Mode::SingleNodeWriter);
        self.runtime.block_on(self.client.controller_publish_volume(request)).unwrap();
        handle
    }
}
