//! A MinIO server for one test, and signed S3 requests to it that do not depend on the code under test.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use harness::process::{Log, Process};
use ring::{digest, hmac};

use super::{TIMEOUT, program_from};
use crate::{WAIT_TIMEOUT, wait_until};

/// A running MinIO on loopback with the empty bucket `Minio::BUCKET`, killed on drop.
pub struct Minio {
    _process: Process,
    _directory: tempfile::TempDir,
    /// Its port on 127.0.0.1.
    pub port: u16,
}

impl Minio {
    /// The bucket that exists from the start.
    pub const BUCKET: &str = "test";
    /// The access key ID.
    pub const KEY_ID: &str = "pinion-test";
    /// The secret key.
    pub const SECRET: &str = "pinion-test-secret";

    /// Starts the program that `PINION_TEST_MINIO` names.
    pub fn start() -> Minio {
        let directory = tempfile::tempdir().unwrap();
        let command = |ports: &[u16]| {
            let mut command = Command::new(program_from("PINION_TEST_MINIO"));
            command
                .args(["server", "--address", &format!("127.0.0.1:{}", ports[0])])
                .arg(directory.path().join("objects"));
            command.env_clear().env("HOME", directory.path()).env("MINIO_CI_CD", "on");
            command.envs([("MINIO_ROOT_USER", Minio::KEY_ID), ("MINIO_ROOT_PASSWORD", Minio::SECRET)]);
            command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CALLHOME_ENABLE", "off")]);
            Ok(command)
        };
        let mut process = Process::serve(1, Log::Temporary, command).expect("MinIO listens");
        process.await_ready(WAIT_TIMEOUT, |process| process.log().contains("API: http")).expect("MinIO starts");
        let minio = Minio { port: process.address().port(), _process: process, _directory: directory };
        minio.create_bucket(Minio::BUCKET);
        minio
    }

    /// The value of `bucket-endpoint`.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The flags with which Pinion reaches MinIO at `endpoint`, which is its own or that of a `FaultProxy`.
    pub fn flags(endpoint: &str) -> [&str; 6] {
        ["--bucket-endpoint", endpoint, "--bucket-access-key-id", Minio::KEY_ID, "--bucket-secret-key", Minio::SECRET]
    }

    /// Creates another bucket.
    pub fn create_bucket(&self, name: &str) {
        wait_until("MinIO creates the bucket", || self.request("PUT", name, "", b"").0 == 200);
    }

    /// Writes an object of `BUCKET`.
    pub fn put(&self, name: &str, content: &[u8]) {
        assert_eq!(self.request("PUT", &format!("{}/{name}", Minio::BUCKET), "", content).0, 200);
    }

    /// Reads an object of `BUCKET`.
    pub fn get(&self, name: &str) -> Option<Vec<u8>> {
        let (status, body) = self.request("GET", &format!("{}/{name}", Minio::BUCKET), "", b"");
        assert!([200, 404].contains(&status), "status {status}");
        (status == 200).then_some(body)
    }

    /// Deletes an object of `BUCKET`.
    pub fn delete(&self, name: &str) {
        assert_eq!(self.request("DELETE", &format!("{}/{name}", Minio::BUCKET), "", b"").0, 204);
    }

    /// The first 1,000 names in `BUCKET` that start with `prefix`, with XML's escapes.
    pub fn list(&self, prefix: &str) -> Vec<String> {
        let query = format!("list-type=2&prefix={}", encode(prefix).replace('/', "%2F"));
        let (status, body) = self.request("GET", Minio::BUCKET, &query, b"");
        assert_eq!(status, 200);
        let name = |rest: &str| rest.split_once("</Key>").unwrap().0.to_owned();
        String::from_utf8(body).unwrap().split("<Key>").skip(1).map(name).collect()
    }

    /// Sends a request with an AWS Signature Version 4. HTTP/1.0 keeps the response from being chunked.
    fn request(&self, method: &str, path: &str, query: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let (path, time, hash) = (encode(path), timestamp(), sha256(body));
        let names = "host;x-amz-content-sha256;x-amz-date";
        let headers = format!("host:127.0.0.1:{}\nx-amz-content-sha256:{hash}\nx-amz-date:{time}\n", self.port);
        let canonical = format!("{method}\n/{path}\n{query}\n{headers}\n{names}\n{hash}");
        let scope = format!("{}/us-east-1/s3/aws4_request", &time[..8]);
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(canonical.as_bytes()));
        let sign = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        let signature = hex(&scope.split('/').chain([&*text]).fold(format!("AWS4{}", Minio::SECRET).into(), sign));
        let head = format!(
            "{method} /{path}?{query} HTTP/1.0\n{headers}content-length:{}\nauthorization:AWS4-HMAC-SHA256 \
             Credential={}/{scope}, SignedHeaders={names}, Signature={signature}\n\n",
            body.len(),
            Minio::KEY_ID
        );
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(&[head.replace('\n', "\r\n").as_bytes(), body].concat()).unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).unwrap();
        let body_start = response.windows(4).position(|it| it == b"\r\n\r\n").unwrap() + 4;
        (String::from_utf8_lossy(&response[9..12]).parse().unwrap(), response.split_off(body_start))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn encode(path: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte);
    path.bytes().map(|byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") }).collect()
}

/// The current time as `20240131T235959Z`.
fn timestamp() -> String {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let (mut year, mut month, mut day) = (1970, 1, seconds / 86_400);
    loop {
        let february = if year % 4 == 0 { 29 } else { 28 };
        let days = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][month - 1];
        if day < days {
            break;
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - days);
    }
    format!("{year}{month:02}{:02}T{:02}{:02}{:02}Z", day + 1, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}
