//! S3-compatible servers, each with the bucket `locks` and made-up keys.

use std::net::SocketAddr;
use std::process::Command;

use super::{Endpoint, Failure, Program, conda_binary, free_port};

pub const KEY_ID: &str = "madeup";
pub const SECRET: &str = "hunter2hunter2";

#[derive(Clone, Copy, Debug)]
pub enum S3 {
    Minio,
    Seaweed,
    Ceph,
    /// `rclone serve s3`, which ignores conditional writes.
    Rclone,
}

impl S3 {
    /// The server for the conformance suite, which `LOCKATTR_TEST_S3=seaweedfs` or `ceph` changes.
    pub fn selected() -> Self {
        match std::env::var("LOCKATTR_TEST_S3").as_deref() {
            Ok("seaweedfs") => Self::Seaweed,
            Ok("ceph") => Self::Ceph,
            _ => Self::Minio,
        }
    }
}

/// `path` is the bucket and the prefix.
pub fn url(address: SocketAddr, path: &str) -> String {
    format!("s3://{KEY_ID}:{SECRET}@{path}?region=us-east-1&endpoint=http://{address}")
}

/// Sends a signed request without lockattr, and returns the response's body.
pub fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> Result<String, Failure> {
    let mut curl = Command::new("curl");
    curl.args([
        "-fsS", "--noproxy", "*", "--max-time", "20", "--aws-sigv4", "aws:amz:us-east-1:s3", "-X", method,
    ]);
    curl.args(["-u", &format!("{KEY_ID}:{SECRET}"), "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    if !body.is_empty() {
        curl.args(["-H", "content-type: text/plain", "--data-raw", body]);
    }
    let output = curl.arg(format!("http://{address}/{path}")).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

impl Program for S3 {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let (address, data) = (endpoint.address().to_string(), endpoint.directory.join("data"));
        std::fs::create_dir_all(&data)?;

        let mut command;
        match self {
            Self::Minio => {
                command = Command::new(conda_binary("minio-server", "minio"));
                command.args(["server", "--quiet", "--address", &address]).arg(data);
                command.envs([
                    ("MINIO_ROOT_USER", KEY_ID),
                    ("MINIO_ROOT_PASSWORD", SECRET),
                    ("MINIO_SITE_REGION", "us-east-1"),
                ]);
                command.envs(
                    ["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")),
                );
            }
            Self::Seaweed => {
                command = Command::new(conda_binary("seaweedfs", "weed"));
                command.args([
                    "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3",
                ]);
                command
                    .args(["-master.volumeSizeLimitMB=64", "-volume.max=30", "-s3.port.iceberg=0", "-dir"])
                    .arg(data);
                command.arg(format!("-s3.port={}", endpoint.port));
                for port in [
                    "master.port", "volume.port", "filer.port", "master.port.grpc", "volume.port.grpc",
                    "filer.port.grpc", "s3.port.grpc",
                ] {
                    command.arg(format!("-{port}={}", free_port()?));
                }
                command.envs([("AWS_ACCESS_KEY_ID", KEY_ID), ("AWS_SECRET_ACCESS_KEY", SECRET)]);
            }
            Self::Ceph => {
                command = Command::new("sh");
                command.args([
                    "-c",
                    include_str!("ceph.sh"),
                    "sh",
                    &address,
                    &free_port()?.to_string(),
                    KEY_ID,
                    SECRET,
                ]);
            }
            Self::Rclone => {
                command = Command::new(conda_binary("rclone", "rclone"));
                command.args(["serve", "s3", "--addr", &address]).arg(data);
            }
        }

        command.env("HOME", &endpoint.directory);
        Ok(command)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        std::net::TcpStream::connect(endpoint.address())?;
        // This fails after a restart, when the bucket exists.
        request(endpoint.address(), "PUT", "locks", "").ok();
        request(endpoint.address(), "PUT", "locks/ready", "ready").map(drop)
    }

    fn url(&self, address: SocketAddr) -> String {
        url(address, "locks")
    }
}
