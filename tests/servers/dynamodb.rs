//! dynoxide, an emulator of DynamoDB, with the table `locks`. It accepts any keys.

use std::net::SocketAddr;
use std::process::Command;

use super::s3::{KEY_ID, SECRET};
use super::{Endpoint, Failure, Program, conda_binary};

#[derive(Clone, Copy, Debug)]
pub struct Dynoxide;

pub fn url(address: SocketAddr, table: &str) -> String {
    format!("dynamodb://{KEY_ID}:{SECRET}@{table}?region=us-east-1&endpoint=http://{address}")
}

/// Sends a signed request without lockattr, and returns the response's body, even if that is an error.
pub fn request(address: SocketAddr, action: &str, body: &str) -> Result<String, Failure> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "--max-time", "20", "--aws-sigv4", "aws:amz:us-east-1:dynamodb"]);
    curl.args(["-u", &format!("{KEY_ID}:{SECRET}"), "-H", "content-type: application/x-amz-json-1.0"]);
    curl.args(["-H", &format!("x-amz-target: DynamoDB_20120810.{action}"), "--data-raw", body]);

    let output = curl.arg(format!("http://{address}/")).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Creates a table unless it exists. `keys` has the name and type of its partition key, and of any sort key.
pub fn create_table(address: SocketAddr, table: &str, keys: &[(&str, &str)]) -> Result<(), Failure> {
    let attribute =
        |name: &str, field: &str, value: &str| format!(r#"{{"AttributeName":"{name}","{field}":"{value}"}}"#);
    let types: Vec<_> = keys.iter().map(|(name, kind)| attribute(name, "AttributeType", kind)).collect();
    let roles = keys.iter().zip(["HASH", "RANGE"]);
    let roles: Vec<_> = roles.map(|((name, _), role)| attribute(name, "KeyType", role)).collect();
    let body = format!(
        r#"{{"TableName":"{table}","BillingMode":"PAY_PER_REQUEST","AttributeDefinitions":[{}],"KeySchema":[{}]}}"#,
        types.join(","),
        roles.join(",")
    );

    let response = request(address, "CreateTable", &body)?;
    let exists = response.contains("TableDescription") || response.contains("ResourceInUseException");
    if exists { Ok(()) } else { Err(response.into()) }
}

impl Program for Dynoxide {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = Command::new(conda_binary("dynoxide", "dynoxide"));
        command.args(["--host", "127.0.0.1", "--port", &endpoint.port.to_string(), "--db-path"]);
        command.arg(endpoint.directory.join("tables.db"));
        Ok(command)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        std::net::TcpStream::connect(endpoint.address())?;
        create_table(endpoint.address(), "locks", &[("pk", "S")])
    }

    fn url(&self, address: SocketAddr) -> String {
        url(address, "locks")
    }
}
