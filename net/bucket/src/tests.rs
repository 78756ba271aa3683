//! Requests and responses on the wire. Every endpoint, that of the instance metadata too, is a mock on loopback.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use object_store::aws::AmazonS3;
use object_store::signer::Signer;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::store::open_s3;
use crate::{Access, Hidden, Limits, RequestOptions};

const LIMITS: Limits =
    Limits { connect_timeout: Duration::from_secs(60), request_timeout: Duration::from_secs(60), retries: 1 };
const OK: &str = "200 OK\r\nETag: \"1\"\r\n\r\n";
const ROLE: &str = "200 OK\r\n\r\n{\"AccessKeyId\":\"ROLE\",\"SecretAccessKey\":\"s\",\"Token\":\"t\",\
                    \"Expiration\":\"2200-01-01T00:00:00Z\"}";

/// Answers requests without a body with the given responses, in order.
struct Mock {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    async fn start(responses: &[&str]) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mock = Mock { url: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let responses = Vec::from_iter(responses.iter().map(|it| it.replacen("\r\n", "\r\nConnection: close\r\n", 1)));
        let requests = Arc::clone(&mock.requests);
        tokio::spawn(async move {
            for response in responses {
                let (mut stream, mut request) = (listener.accept().await.unwrap().0, String::new());
                while !request.ends_with("\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap().into());
                }
                requests.lock().unwrap().push(request);
                stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
            }
        });
        mock
    }

    /// `URL` in a variable stands for the mock.
    fn open_with_role(&self, variables: &[(&str, &str)]) -> Result<AmazonS3, String> {
        let endpoints = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", "URL/node/"), ("AWS_ENDPOINT_URL_STS", "URL/sts")];
        let access = Access { endpoint: Some(self.url.clone()), instance_role: true, ..Access::default() };
        open_s3("test", &access, LIMITS, &|name| {
            endpoints
                .iter()
                .chain(variables)
                .find(|it| it.0 == name)
                .map(|it| it.1.replacen("URL/", &format!("{}/", self.url), 1))
        })
    }

    fn request(&self, index: usize) -> String {
        self.requests.lock().unwrap()[index].clone()
    }
}

fn open(endpoint: &str, requests: RequestOptions) -> Result<AmazonS3, String> {
    let (endpoint, key_id, secret) = (Some(endpoint.into()), Some("id".into()), Some(Hidden("s".into())));
    open_s3("test", &Access { endpoint, key_id, secret, requests, ..Access::default() }, LIMITS, &|_| None)
}

async fn put(store: Result<AmazonS3, String>) -> bool {
    store.unwrap().put(&"a".into(), "".into()).await.is_ok()
}

#[tokio::test]
async fn an_upload_has_a_checksum_and_the_headers_of_its_encryption() {
    let mock = Mock::start(&[OK, OK]).await;
    assert!(
        put(open(&mock.url, RequestOptions { sse_kms_key_id: Some("alias/k".into()), ..Default::default() })).await
    );
    for header in ["x-amz-checksum-sha256: 47DEQ", "side-encryption: aws:kms\r", "aws-kms-key-id: alias/k\r"] {
        assert!(mock.request(0).contains(header), "{header}");
    }
    assert!(put(open(&mock.url, RequestOptions { omits_checksums: true, ..Default::default() })).await);
    assert!(!mock.request(1).contains("checksum") && !mock.request(1).contains("encryption"));
    assert!(open(&mock.url, RequestOptions { sse: Some("kms".into()), ..Default::default() }).is_err());
}

#[tokio::test]
async fn a_virtual_hosted_address_has_the_bucket_in_its_host() {
    let open = |endpoint| open(endpoint, RequestOptions { is_virtual_hosted: true, ..Default::default() });
    let store = open("http://localhost:1/").unwrap();
    let url = store.signed_url(reqwest::Method::GET, &"a".into(), Duration::from_secs(1)).await.unwrap();
    assert_eq!((url.authority(), url.path()), ("test.localhost:1", "/a"));
    assert!(open("http://127.0.0.1:1").unwrap_err().contains("bucket-force-path-style"));
}

#[tokio::test]
async fn status_400_is_retried_only_for_a_timeout() {
    for (code, is_retried) in [("RequestTimeout", true), ("InvalidRequest", false)] {
        let mock = Mock::start(&[&format!("400 Bad\r\n\r\n<Error><Code>{code}</Code></Error>"), OK]).await;
        assert_eq!(put(open(&mock.url, RequestOptions::default())).await, is_retried);
    }
}

#[tokio::test]
async fn an_object_without_a_length_is_read_unless_a_truncation_would_go_unnoticed() {
    for (rest, detects_truncation, size) in [
        ("Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n", false, Some(3)),
        ("Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n", false, None),
        ("\r\nabc", false, None),
        ("\r\nabc", true, Some(3)),
    ] {
        let mock = Mock::start(&[format!("200 OK\r\n{rest}").as_str(); 2]).await;
        let store = open(&mock.url, RequestOptions { detects_truncation, ..Default::default() }).unwrap();
        assert_eq!(store.get(&"a".into()).await.ok().map(|it| it.meta.size), size, "{rest}");
    }
}

#[tokio::test]
async fn metadata_that_is_not_ascii_is_ignored() {
    for name in ["Content-Disposition", "Content-Type", "x-amz-meta-title"] {
        let mock = Mock::start(&[&format!("200 OK\r\n{name}: caf\u{e9}\r\nContent-Length: 1\r\n\r\na")]).await;
        assert!(open(&mock.url, RequestOptions::default()).unwrap().get(&"a".into()).await.is_ok(), "{name}");
    }
}

#[tokio::test]
async fn a_listing_skips_the_names_that_no_request_can_have() {
    let entries = ["a//b", "a&#39;", "a/../b", "a&#x1;", "a&#10;b", "z"].map(|name| {
        let facts = "<Size>1</Size><LastModified>2025-01-01T00:00:00Z</LastModified>";
        format!(
            "<Contents><Key>{name}</Key>{facts}</Contents><CommonPrefixes><Prefix>{name}/</Prefix></CommonPrefixes>"
        )
    });
    let mock = Mock::start(&[&format!("{OK}<ListBucketResult>{}</ListBucketResult>", entries.concat())]).await;
    let found = open(&mock.url, RequestOptions::default()).unwrap().list_with_delimiter(None).await.unwrap();
    let names = found.objects.iter().map(|it| &it.location).chain(&found.common_prefixes).map(ToString::to_string);
    assert_eq!(Vec::from_iter(names), ["a'", "z", "a'", "z"]);
}

#[tokio::test]
async fn a_container_gets_its_own_role_with_any_kind_of_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "stored\n").unwrap();
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "URL/task"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "given"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap()),
    ];
    for (count, token) in [(1, None), (2, Some("given")), (3, Some("stored"))] {
        let mock = Mock::start(&[ROLE, OK]).await;
        assert!(put(mock.open_with_role(&variables[..count])).await);
        assert!(mock.request(0).starts_with("GET /task ") && mock.request(1).contains("Credential=ROLE/"));
        assert_eq!(mock.request(0).lines().find_map(|line| line.strip_prefix("authorization: ")), token);
    }
}

#[tokio::test]
async fn the_role_of_the_instance_never_stands_in_for_another() {
    let mock = Mock::start(&["403 No\r\n\r\n", "200 OK\r\n\r\ntoken", "200 OK\r\n\r\nname", ROLE, OK]).await;
    for name in [
        "AWS_ROLE_ARN",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN",
        "AWS_EC2_METADATA_DISABLED",
    ] {
        assert!(mock.open_with_role(&[(name, "true")]).unwrap_err().contains(name));
    }
    assert!(!put(mock.open_with_role(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", "URL/task")])).await);
    assert_eq!(mock.requests.lock().unwrap().len(), 1);
    assert!(put(mock.open_with_role(&[])).await);
    assert!(mock.request(1).starts_with("PUT /node/latest/api/token "));
}
