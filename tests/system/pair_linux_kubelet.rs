//! The Helm chart and the driver under a real control plane and a real kubelet. The test does the work of the provisioner and
//! the attacher, whose images it cannot get.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use gemel_csi::proto::Mode;
use gemel_csi::proto::controller_client::ControllerClient;
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::support::linux_host::LinuxHost;
use crate::support::platform::*;
use crate::support::ports::free_port;
use crate::support::service::{finish, wait_until};

/// A control plane on loopback.
struct Kubernetes {
    processes: Vec<Process>,
    folder: PathBuf,
}

impl Kubernetes {
    fn start(folder: PathBuf) -> Self {
        std::fs::create_dir(&folder).unwrap();
        let [client, peer, port] = [(); 3].map(|()| free_port());
        let configuration = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{ "name": "test", "cluster": { "server": format!("https://127.0.0.1:{port}"), "insecure-skip-tls-verify": true } }],
            "users": [{ "name": "test", "user": { "token": "test" } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
        });
        std::fs::write(folder.join("kubeconfig"), configuration.to_string()).unwrap();
        std::fs::write(folder.join("tokens"), "test,test,test,system:masters\n").unwrap();
        let mut openssl = Command::new("openssl");
        openssl.args(["genrsa", "-out", "key", "2048"]).current_dir(&folder);
        output(openssl);
        let mut own = Self { processes: Vec::new(), folder };
        own.serve(&format!(
            "etcd --data-dir etcd --listen-client-urls http://127.0.0.1:{client} --advertise-client-urls http://127.0.0.1:{client} \
             --listen-peer-urls http://127.0.0.1:{peer}"
        ));
        own.serve(&format!(
            "kube-apiserver --etcd-servers http://127.0.0.1:{client} --bind-address 127.0.0.1 --secure-port {port} --cert-dir tls \
             --advertise-address 127.0.0.1 --endpoint-reconciler-type none --token-auth-file tokens --authorization-mode RBAC \
             --allow-privileged --service-cluster-ip-range 192.0.2.0/24 --service-account-issuer test \
             --service-account-key-file key --service-account-signing-key-file key"
        ));
        wait_until("the API server is ready", || {
            finish(own.command("kubectl get --raw /readyz")).status.success()
        });
        let shared = "--kubeconfig kubeconfig --secure-port 0 --leader-elect=false";
        let controllers = "attachdetach,persistentvolume-binder,pv-protection,pvc-protection,daemonset,serviceaccount,root-ca-cert-publisher";
        own.serve(&format!(
            "kube-controller-manager {shared} --controllers {controllers} --flex-volume-plugin-dir flex"
        ));
        own.serve(&format!("kube-scheduler {shared}"));
        own
    }

    fn command(&self, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = Command::new(tools().join("kubernetes/bin").join(words.next().unwrap()));
        command
            .args(words)
            .current_dir(&self.folder)
            .env_clear()
            .env("HOME", &self.folder)
            .env("KUBECONFIG", "kubeconfig");
        command
    }

    fn serve(&mut self, line: &str) {
        let mut command = self.command(line);
        command.stderr(
            std::fs::File::create(self.folder.join(format!("{}.log", self.processes.len()))).unwrap(),
        );
        self.processes.push(Process::start(command));
    }

    fn run(&self, line: &str) -> String {
        output(self.command(line))
    }

    fn items(&self, kind: &str) -> Vec<Value> {
        let listed: Value = serde_json::from_str(&self.run(&format!("kubectl get {kind} -o json"))).unwrap();
        listed["items"].as_array().unwrap().clone()
    }

    fn create(&self, object: &Value) {
        std::fs::write(self.folder.join("object.json"), object.to_string()).unwrap();
        self.run("kubectl create -f object.json");
    }

    /// Waits for a condition, and meanwhile publishes and unpublishes as the attacher does.
    async fn attach_until(
        &self,
        (controller, id): (&mut ControllerClient<Channel>, &str),
        host: &mut LinuxHost,
        is_done: impl Fn(&mut LinuxHost) -> bool,
    ) {
        let deadline = Instant::now() + Duration::from_secs(600);
        while !is_done(host) {
            let logs = "tail -n 40 /var/log/kubelet /var/log/containerd /var/log/pods/*/*/* 2>&1 || true";
            assert!(
                Instant::now() < deadline,
                "{}\n{}",
                self.run("kubectl get events,pods -A"),
                host.run(logs)
            );
            for attachment in self.items("volumeattachments") {
                let node =
                    self.items("csinodes")[0]["spec"]["drivers"][0]["nodeID"].as_str().map(str::to_owned);
                let patch = format!(
                    "kubectl patch volumeattachment {} --type merge",
                    attachment["metadata"]["name"].as_str().unwrap()
                );
                if let Some(node) =
                    node.as_ref().filter(|_| attachment["metadata"]["deletionTimestamp"].is_string())
                {
                    controller.controller_unpublish_volume(unpublish(id, node)).await.unwrap();
                    self.run(&format!("{patch} -p {}", json!({ "metadata": { "finalizers": null } })));
                } else if let Some(node) = node.filter(|_| attachment["status"]["attached"] != true) {
                    self.run(&format!(
                        "{patch} -p {}",
                        json!({ "metadata": { "finalizers": ["test/attacher"] } })
                    ));
                    if controller
                        .controller_publish_volume(publish(id, &node, Mode::SingleNodeWriter))
                        .await
                        .is_ok()
                    {
                        self.run(&format!(
                            "{patch} --subresource status -p {}",
                            json!({ "status": { "attached": true } })
                        ));
                    }
                }
            }
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
    }

    fn has_succeeded(&self, pod: &str) -> bool {
        let phase = self.run(&format!("kubectl get pod {pod} -o jsonpath={{.status.phase}}"));
        assert_ne!(phase, "Failed", "{}", self.run(&format!("kubectl describe pod {pod}")));
        phase == "Succeeded"
    }
}

/// A pod that runs a script with the claim at `/data`, and the host's `/tmp`.
fn pod(name: &str, script: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
        "spec": {
            "nodeName": "host1", "hostNetwork": true, "restartPolicy": "Never", "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "containers": [{
                "name": "main", "image": "localhost/shell:1", "args": [script],
                "volumeMounts": [{ "name": "data", "mountPath": "/data" }, { "name": "tmp", "mountPath": "/tmp" }],
            }],
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }, { "name": "tmp", "hostPath": { "path": "/tmp" } }],
        },
    })
}

#[tokio::test]
#[ignore = "emulates a Kubernetes node for minutes; make test-full runs it"]
async fn a_pod_writes_through_the_loss_of_a_storage_node_and_another_reads() {
    if !tools().join("kubelet").exists() {
        return gemel_test_support::skip("Kubernetes needs micromamba and scripts/platform-tools.sh");
    }
    let platform = Platform::start(&[]);
    let kubernetes = Kubernetes::start(platform.pair.dir.join("kubernetes"));
    let (mut host, _) = platform.host("kubelet", |files| {
        std::fs::copy(kubernetes.folder.join("kubeconfig"), files.join("etc/kubeconfig")).unwrap();
        std::fs::copy(sources().join("tests/support/kubernetes/node.sh"), files.join("etc/node.sh")).unwrap();
    });
    host.run("sh /etc/node.sh 2>&1");

    let operator =
        Platform::token(&platform.pair, "nodes", &["--scope", "platform=test", "--role", "operator"]);
    kubernetes.run(&format!("kubectl -n kube-system create secret generic gemel-csi --from-literal=controller={} --from-literal=node={operator}", platform.token));
    let values = json!({
        "api": Vec::from_iter(platform.api.split(',')), "fingerprint": platform.fingerprint, "image": "localhost/driver:1",
        "sidecars": { "repository": "localhost" }, "healthMonitor": true, "groupSnapshots": true,
        "storageClasses": { "fast": { "parameters": { "iops": 1_000_000, "mirrored": true } } },
    });
    std::fs::write(kubernetes.folder.join("values.yaml"), values.to_string()).unwrap();
    std::os::unix::fs::symlink(sources().join("deploy/kubernetes"), kubernetes.folder.join("chart")).unwrap();
    kubernetes.run("helm lint --strict ./chart/ -f values.yaml");
    let rendered = kubernetes.run("helm template ./chart/ -f values.yaml -a groupsnapshot.storage.k8s.io/v1");
    assert!(
        rendered.contains("groupsnapshot.storage.k8s.io/v1\nkind: VolumeGroupSnapshotClass"),
        "{rendered}"
    );
    kubernetes.run("helm install gemel ./chart/ -n kube-system -f values.yaml");

    let (_driver, channel) = platform.driver(None);
    let controller = &mut ControllerClient::new(channel);
    let parameters =
        serde_json::from_value(kubernetes.items("storageclasses")[0]["parameters"].clone()).unwrap();
    let id = create(
        controller,
        gemel_csi::proto::CreateVolumeRequest { parameters, ..new_volume("pvc-1", 64, None) },
    )
    .await;
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({ "storage": "64Mi" }));
    kubernetes.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "pvc-1" },
        "spec": { "accessModes": modes, "capacity": size, "storageClassName": "fast", "csi": { "driver": "csi.gemel.io", "volumeHandle": id } },
    }));
    kubernetes.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" },
        "spec": { "accessModes": modes, "resources": { "requests": size }, "storageClassName": "fast", "volumeName": "pvc-1" },
    }));
    let is_registered = |_: &mut LinuxHost| {
        kubernetes.items("csinodes").iter().any(|node| node["spec"]["drivers"][0]["nodeID"] == "host1.test")
    };
    kubernetes.attach_until((controller, &id), &mut host, is_registered).await;

    let write = "until [ -e /tmp/enough ]; do n=$((n + 1)); echo $n | tee -a /tmp/log >>/data/log; sync /data/log; sleep 1; done";
    kubernetes.create(&pod("writer", write));
    let lines =
        |host: &mut LinuxHost| host.run("cat /tmp/log 2>/dev/null | wc -l").trim().parse::<u32>().unwrap();
    kubernetes.attach_until((controller, &id), &mut host, |host| lines(host) > 2).await;
    platform.pair.kill(platform.pair.ask("a", &["volume", "show", "pvc-1"])["primary"].as_str().unwrap());
    let before = lines(&mut host);
    kubernetes.attach_until((controller, &id), &mut host, |host| lines(host) > before + 5).await;
    host.run("touch /tmp/enough");
    kubernetes.attach_until((controller, &id), &mut host, |_| kubernetes.has_succeeded("writer")).await;

    // The second pod gets the data from the array, and not from the node's cache.
    let is_detached = |_: &mut LinuxHost| kubernetes.items("volumeattachments").is_empty();
    kubernetes.attach_until((controller, &id), &mut host, is_detached).await;
    kubernetes.create(&pod("reader", "cmp /tmp/log /data/log"));
    kubernetes.attach_until((controller, &id), &mut host, |_| kubernetes.has_succeeded("reader")).await;
    kubernetes.attach_until((controller, &id), &mut host, is_detached).await;
    host.run(&format!("until ({IS_CLEAN}); do sleep 1; done"));
    controller.delete_volume(volume(&id)).await.unwrap();
}
