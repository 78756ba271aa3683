//! The IAM role of a pod, a task or an instance. `object_store` fetches and renews its credentials.
//!
//! Invariants
//! - The instance's role is used only if no variable names another. An incomplete set of variables is an error.
//! - The system's CAs stay trusted beside a CA file, because STS is public even if the bucket's service is not.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use object_store::ClientOptions;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::header::{AUTHORIZATION, HeaderValue};

use crate::access::{Hidden, Variables};
use crate::credentials::read_text;
use crate::trust::TrustingClient;

const ECS_AGENT: &str = "http://169.254.170.2";
const IDENTITY_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const ROLE_ARN: &str = "AWS_ROLE_ARN";
const FULL_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

/// Selects the role that the variables name, in the order of the AWS SDKs.
pub(crate) fn configure(
    builder: AmazonS3Builder,
    ca_file: Option<PathBuf>,
    cas: String,
    variables: Variables<'_>,
) -> Result<AmazonS3Builder, String> {
    let relative = variables("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|path| format!("{ECS_AGENT}{path}"));
    let needs = [(IDENTITY_FILE, ROLE_ARN), (ROLE_ARN, IDENTITY_FILE), (TOKEN, FULL_URI), (TOKEN_FILE, FULL_URI)];
    let mut token = None;
    let values = if variables(IDENTITY_FILE).and(variables(ROLE_ARN)).is_some() {
        vec![
            (Key::WebIdentityTokenFile, variables(IDENTITY_FILE)),
            (Key::RoleArn, variables(ROLE_ARN)),
            (Key::RoleSessionName, variables("AWS_ROLE_SESSION_NAME")),
            (Key::StsEndpoint, variables("AWS_ENDPOINT_URL_STS")),
        ]
    } else if let Some(url) = relative.or_else(|| variables(FULL_URI)) {
        if !is_protected(&url) {
            return Err(format!("{FULL_URI} must use https, or a loopback or link-local address"));
        }
        let given = variables(TOKEN).map(|text| Token::Given(Hidden(text)));
        token = variables(TOKEN_FILE).map(|path| Token::File(path.into())).or(given);
        // `object_store` ignores the URL unless there is a token file. `RoleClient` replaces the empty token.
        vec![
            (Key::ContainerCredentialsFullUri, Some(url)),
            (Key::ContainerAuthorizationTokenFile, Some("/dev/null".into())),
        ]
    } else if let Some((set, missing)) = needs.into_iter().find(|(name, _)| variables(name).is_some()) {
        return Err(format!("{set} also requires {missing}; unset it to use the role of the instance"));
    } else if variables("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        return Err("there is no role of a pod or a task, and AWS_EC2_METADATA_DISABLED is set".into());
    } else {
        let endpoint = variables("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        vec![(Key::MetadataEndpoint, endpoint.map(|it| it.trim_end_matches('/').to_owned()))]
    };
    let builder = builder.with_http_connector(RoleConnector { ca_file, cas, token });
    let values = values.into_iter().filter_map(|(key, value)| Some((key, value?)));
    Ok(values.fold(builder, |builder, (key, value)| builder.with_config(key, value)))
}

/// True if the token and the credentials do not cross a network in plain text.
fn is_protected(url: &str) -> bool {
    let is_local = |host: &str| {
        matches!(host, "localhost" | "[::1]" | "[fd00:ec2::23]")
            || host.parse().is_ok_and(|it: Ipv4Addr| it.is_loopback() || it.is_link_local())
    };
    reqwest::Url::parse(url).is_ok_and(|url| url.scheme() == "https" || url.host_str().is_some_and(is_local))
}

/// What authorizes a container at its credentials endpoint.
#[derive(Clone, Debug)]
enum Token {
    Given(Hidden),
    File(PathBuf),
}

impl Token {
    fn header(&self) -> Result<HeaderValue, String> {
        let text = match self {
            Token::Given(text) => text.0.clone(),
            Token::File(path) => read_text(path)?,
        };
        text.trim().parse().map_err(|_| "the container's authorization token has a control character".into())
    }
}

#[derive(Debug)]
struct RoleConnector {
    ca_file: Option<PathBuf>,
    cas: String,
    token: Option<Token>,
}

impl HttpConnector for RoleConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options = options.clone().with_no_system_certificates(false);
        let client = TrustingClient::new(&options, self.ca_file.clone(), self.cas.clone())?;
        Ok(HttpClient::new(RoleClient { client, token: self.token.clone() }))
    }
}

#[derive(Debug)]
struct RoleClient {
    client: TrustingClient,
    token: Option<Token>,
}

impl HttpService for RoleClient {
    fn call<'a, 'future>(&'a self, mut request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
    {
        Box::pin(async move {
            request.headers_mut().remove(AUTHORIZATION);
            if let Some(token) = &self.token {
                let invalid = |why| HttpError::new(HttpErrorKind::InvalidRequest, std::io::Error::other(why));
                request.headers_mut().insert(AUTHORIZATION, token.header().map_err(invalid)?);
            }
            self.client.execute(request).await
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_token_goes_only_to_this_host_or_over_tls() {
        let urls = ["http://127.0.0.1:9/a", super::ECS_AGENT, "https://example.com/a", "http://example.com/a"];
        assert_eq!(urls.map(super::is_protected), [true, true, true, false]);
    }
}
