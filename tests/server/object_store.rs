//! An S3 server on the loopback interface: SeaweedFS, which `tests/archive/run` installs.

use std::process::{Child, Command, Stdio};

use tempfile::TempDir;
use zraft_test_support::{launch, shell};

use crate::harness::{free_port, until};

pub struct ObjectStore {
    process: Child,
    endpoint: String,
    _dir: TempDir,
}

impl ObjectStore {
    pub const CREDENTIALS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "tester"), ("AWS_SECRET_ACCESS_KEY", "a-secret")];

    /// Starts a server with the bucket `vault`.
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ports = ["master", "volume", "filer", "s3"].map(|server| (server, free_port(), free_port()));
        let mut weed = Command::new("weed");
        weed.args(["server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-dir=."]);
        weed.args(["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"]);
        for (server, port, grpc) in ports {
            weed.args([format!("-{server}.port={port}"), format!("-{server}.port.grpc={grpc}")]);
        }
        weed.current_dir(dir.path()).envs(Self::CREDENTIALS).stdout(Stdio::null()).stderr(Stdio::null());
        let process = weed.spawn().expect("SeaweedFS is installed");
        let store = Self { process, endpoint: format!("http://127.0.0.1:{}", ports[3].1), _dir: dir };
        until("the bucket is created", || store.put("vault"));
        until("the store takes objects", || store.put("vault/ready"));
        store
    }

    fn put(&self, path: &str) -> bool {
        let user = Self::CREDENTIALS.map(|(_, value)| value).join(":");
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &user]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", "PUT"]);
        curl.arg(format!("{}/{path}", self.endpoint)).output().unwrap().status.success()
    }

    pub fn location(&self) -> String {
        format!("s3://vault/some/prefix?endpoint={}", self.endpoint)
    }

    /// Freezes the server, which then accepts connections but does not answer.
    pub fn while_paused(&self, meanwhile: impl FnOnce()) {
        launch::pause(self.process.id()).unwrap();
        meanwhile();
        shell::run("kill", &["-CONT", &self.process.id().to_string()]).unwrap();
    }
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
