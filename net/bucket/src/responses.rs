//! Rejects responses that `object_store` would wrongly accept, and adapts valid ones that it would refuse.
//!
//! Any XML document would pass for an empty listing, and a part of an object for the whole. A proxy's login page would
//! then mean that the bucket has no objects.

use std::path::PathBuf;

use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::path::Path;
use reqwest::header::{CONTENT_LENGTH, ETAG, HeaderValue, RANGE, TRANSFER_ENCODING};
use reqwest::{Method, StatusCode, Version};

use crate::trust::TrustingClient;

/// The longest body that is read before it is passed on.
const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// The reason why a response was rejected.
#[derive(Debug)]
pub(crate) struct Rejected(pub &'static str);

impl std::fmt::Display for Rejected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Rejected {}

/// Creates HTTP clients that check their responses.
#[derive(Debug)]
pub(crate) struct CheckingConnector {
    pub ca_file: Option<PathBuf>,
    /// Its text.
    pub cas: String,
    pub detects_truncation: bool,
}

impl HttpConnector for CheckingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = TrustingClient::new(options, self.ca_file.clone(), self.cas.clone())?;
        Ok(HttpClient::new(CheckingClient { client, detects_truncation: self.detects_truncation }))
    }
}

#[derive(Debug)]
struct CheckingClient {
    client: TrustingClient,
    detects_truncation: bool,
}

impl HttpService for CheckingClient {
    fn call<'a, 'future>(&'a self, request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
    {
        let is_listing = request.uri().query().is_some_and(|query| query.split('&').any(|it| it == "list-type=2"));
        let (has_range, is_get) = (request.headers().contains_key(RANGE), request.method() == Method::GET);
        Box::pin(async move {
            let (mut head, mut body) = self.client.execute(request).await?.into_parts();
            // `object_store` refuses metadata that is not ASCII, such as a file name. Only the ETag has to be exact.
            for (_, value) in head.headers.iter_mut().filter(|(name, value)| **name != ETAG && value.to_str().is_err())
            {
                *value = HeaderValue::from_static("");
            }
            if head.status == StatusCode::PARTIAL_CONTENT && !has_range {
                return Err(reject("the response has only a part of the object"));
            } else if head.status == StatusCode::BAD_REQUEST {
                let bytes = read_body(body).await?;
                // S3 reports an idle upload with 400, and `object_store` retries by the status alone.
                if String::from_utf8_lossy(&bytes).contains("<Code>RequestTimeout</Code>") {
                    head.status = StatusCode::REQUEST_TIMEOUT;
                }
                body = bytes.into();
            } else if head.status.is_success() && is_listing {
                let text = String::from_utf8_lossy(&read_body(body).await?).into_owned();
                check_listing(&text).map_err(reject)?;
                body =
                    without_invalid_names(&without_invalid_names(&text, "Contents", "Key"), "CommonPrefixes", "Prefix")
                        .into();
            } else if head.status.is_success() && !head.headers.contains_key(CONTENT_LENGTH) {
                let marks_its_end = head.version >= Version::HTTP_2 || head.headers.contains_key(TRANSFER_ENCODING);
                if is_get && !marks_its_end && !self.detects_truncation {
                    return Err(reject("the response has neither Content-Length nor chunks, so it may be truncated"));
                }
                let bytes = read_body(body).await?;
                head.headers.insert(CONTENT_LENGTH, bytes.len().into());
                body = bytes.into();
            }
            Ok(HttpResponse::from_parts(head, body))
        })
    }
}

fn reject(why: &'static str) -> HttpError {
    HttpError::new(HttpErrorKind::Decode, Rejected(why))
}

async fn read_body(body: HttpResponseBody) -> Result<Vec<u8>, HttpError> {
    let (mut chunks, mut bytes) = (body.bytes_stream(), Vec::new());
    while let Some(chunk) = chunks.try_next().await? {
        if bytes.len() + chunk.len() > BUFFERED_BYTES_MAX {
            return Err(reject("a listing, or a response without Content-Length, exceeds 16 MiB"));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Removes each `entry` whose `field` is a name that S3 allows and `object_store` does not, such as `a//b`. One would
/// fail the whole listing, and no request can name it.
fn without_invalid_names(listing: &str, entry: &str, field: &str) -> String {
    let (start, end, field) = (format!("<{entry}>"), format!("</{entry}>"), format!("<{field}>"));
    let is_control = |reference: &str| {
        let number = reference.split(';').next().unwrap_or_default();
        let code = number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u8::from_str_radix(hex, 16));
        code.is_ok_and(|code| code.is_ascii_control())
    };
    let is_invalid = |content: &str| {
        let name = content.split_once(&field).and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default();
        Path::parse(name).is_err() || name.split("&#").skip(1).any(is_control)
    };
    let pieces = listing.split_inclusive(&end).map(|piece| match piece.split_once(&start) {
        Some((before, content)) if is_invalid(content) => before,
        _ => piece,
    });
    pieces.collect()
}

/// Object names are escaped in a listing, so they cannot look like these tags.
fn check_listing(text: &str) -> Result<(), &'static str> {
    let content_of = |tag: &str| text.split_once(tag).and_then(|(_, rest)| rest.split('<').next()).map(str::trim);
    let is_empty = |content: Option<&str>| content.is_none_or(str::is_empty);
    if !text.trim_end().ends_with("ListBucketResult>") {
        Err("the response is not a listing of S3")
    } else if content_of("IsTruncated>") == Some("true") && is_empty(content_of("NextContinuationToken>")) {
        Err("the listing is incomplete, and has no continuation token")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listing_that_is_complete_or_can_be_continued_is_accepted() {
        let listing = |content: &str| format!("<ListBucketResult xmlns=\"s3\">{content}</ListBucketResult>\n");
        let truncated = |token: &str| listing(&format!("<IsTruncated>true</IsTruncated>{token}"));
        for (text, is_accepted) in [
            (listing("<IsTruncated>false</IsTruncated><Key>IsTruncated&gt;true</Key>"), true),
            (truncated("<NextContinuationToken>a</NextContinuationToken>"), true),
            (truncated("<NextContinuationToken></NextContinuationToken>"), false),
            (truncated(""), false),
            ("<Error><Code>InternalError</Code></Error>".to_owned(), false),
            (String::new(), false),
        ] {
            assert_eq!(check_listing(&text).is_ok(), is_accepted, "{text}");
        }
    }
}
