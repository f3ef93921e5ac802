//! Implements [`Backend`] with the `object_store` crate, for S3 and for a directory.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use flotilla_config::{StorageCredentials, StorageSettings};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::HttpError;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    ClientOptions, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutOptions, PutPayload, RetryConfig, RetryError,
};

use super::backend::{Backend, Download, ObjectInfo};
use super::checksum::{ChecksumConnector, ContentMd5};
use super::error::StorageError;
use super::error::StorageErrorKind::{Denied, Missing, Rejected, Unreachable};

/// A bucket that `object_store` accesses. It has no `Debug`, which would print the client's configuration.
#[derive(Clone)]
pub(super) enum Store {
    Client {
        client: Arc<dyn ObjectStore>,
        endpoint: Arc<str>,
        pagination: Option<Arc<Pagination>>,
    },
    Directory(PathBuf),
    /// Settings that no request can succeed with.
    Unusable(StorageError),
}

/// Detects a service that cuts a long listing short without a continuation token. An old restore point would look like
/// the newest there, and the objects of the others like unused ones.
pub(super) struct Pagination {
    client: AmazonS3,
    is_verified: AtomicBool,
}

impl Store {
    /// Creates an S3 client. `variable` reads the environment.
    pub(super) fn s3(settings: &StorageSettings, bucket: &str, variable: impl Fn(&str) -> Option<String>) -> Self {
        let region = Some(settings.region.clone()).filter(|region| !region.is_empty());
        let region = region.or_else(|| variable("AWS_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        let (endpoint, is_virtual_hosted) = endpoint_of(settings, bucket, &region);
        let builder = match settings.credentials {
            StorageCredentials::Role => with_role(AmazonS3Builder::from_env(), &endpoint, &region),
            StorageCredentials::Static => match with_static_credentials(&variable) {
                Ok(builder) => builder,
                Err(error) => return Self::Unusable(error),
            },
        };
        let is_plaintext = endpoint.starts_with("http://");
        // `Bucket` has the timeouts and retries. Loading the system's certificates fails on a machine that has none.
        let options = ClientOptions::new()
            .with_timeout_disabled()
            .with_allow_http(is_plaintext)
            .with_no_system_certificates(is_plaintext && settings.credentials == StorageCredentials::Static);
        let no_retries = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        // The HTTP client panics without a default provider. An error means that one is installed already.
        let _ = Arc::unwrap_or_clone(flotilla_client::tls::provider()).install_default();
        let built = builder
            .with_bucket_name(bucket)
            .with_region(region)
            .with_endpoint(endpoint.clone())
            .with_virtual_hosted_style_request(is_virtual_hosted)
            .with_client_options(options)
            .with_retry(no_retries)
            .with_http_connector(ChecksumConnector)
            // `Content-MD5` already covers the body.
            .with_unsigned_payload(true)
            .with_disable_bulk_delete(true)
            .build();
        match built {
            Ok(client) => Self::Client {
                client: Arc::new(client.clone()),
                endpoint: endpoint.into(),
                pagination: Some(Arc::new(Pagination {
                    client,
                    is_verified: AtomicBool::new(false),
                })),
            },
            Err(error) => {
                let message = format!("failed to create the S3 client: {}", root_cause(&error));
                Self::Unusable(StorageError::new(Rejected, message))
            }
        }
    }

    async fn client(&self) -> Result<Arc<dyn ObjectStore>, StorageError> {
        let directory = match self {
            Self::Client { client, .. } => return Ok(client.clone()),
            Self::Unusable(error) => return Err(error.clone()),
            Self::Directory(directory) => directory.clone(),
        };
        // Resolve the directory for each request. If its volume is no longer mounted, objects must neither count as
        // missing nor be written to the disk below the mount point.
        let unusable = |cause: String| {
            let message = format!("cannot open the directory: {cause}; create or mount it, or check storage.url");
            StorageError::new(Unreachable, message)
        };
        match tokio::task::spawn_blocking(move || LocalFileSystem::new_with_prefix(directory)).await {
            Ok(Ok(files)) => Ok(Arc::new(files.with_fsync(true).with_automatic_cleanup(true))),
            Ok(Err(error)) => Err(unusable(root_cause(&error))),
            Err(error) => Err(unusable(error.to_string())),
        }
    }

    /// Fails if a page of one object has no continuation, although the directory has several.
    async fn check_pagination(&self, directory: &Path) -> Result<(), StorageError> {
        let Self::Client {
            pagination: Some(pagination),
            endpoint,
            ..
        } = self
        else {
            return Ok(());
        };
        if pagination.is_verified.load(Ordering::Relaxed) {
            return Ok(());
        }
        let prefix = directory.filename().map(|_| format!("{directory}/"));
        let options = PaginatedListOptions {
            max_keys: Some(1),
            ..PaginatedListOptions::default()
        };
        let page = pagination.client.list_paginated(prefix.as_deref(), options).await;
        let page = page.map_err(|error| self.explain(&error))?;
        if page.page_token.is_none() && page.result.objects.len() == 1 {
            let message = format!(
                "{endpoint} truncates listings without a continuation token; use a service that supports ListObjectsV2, \
                 and to restore from this one set restore.point to the id of a restore point"
            );
            return Err(StorageError::new(Rejected, message));
        }
        // The objects may have been deleted meanwhile.
        pagination
            .is_verified
            .store(!page.result.objects.is_empty(), Ordering::Relaxed);
        Ok(())
    }

    fn explain(&self, error: &object_store::Error) -> StorageError {
        let endpoint: &str = match self {
            Self::Client { endpoint, .. } => endpoint,
            _ => "",
        };
        let cause = root_cause(error);
        if find::<HttpError>(error).is_some() {
            let message = format!("no response from {endpoint}: {cause}; check storage.endpoint and the network");
            return StorageError::new(Unreachable, message);
        }
        if let Some(response) = find::<RetryError>(error) {
            return match response.status() {
                Some(status) => StorageError::of_response(endpoint, status, response.body().unwrap_or_default()),
                None => {
                    let message = format!("{endpoint} responded with a redirect; check storage.region");
                    StorageError::new(Rejected, message)
                }
            };
        }
        match (error, find::<io::Error>(error).map(io::Error::kind)) {
            (object_store::Error::NotFound { .. }, _) => StorageError::new(Missing, "the object does not exist"),
            (_, Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)) => {
                StorageError::new(Denied, format!("{cause}; check the permissions of the directory"))
            }
            (_, Some(_)) => StorageError::new(Unreachable, cause),
            (_, None) if endpoint.is_empty() => StorageError::new(Rejected, cause),
            (_, None) => {
                let message = format!("invalid response from {endpoint}: {cause}; check storage.endpoint");
                StorageError::new(Rejected, message)
            }
        }
    }
}

/// Corrects what `object_store` has taken from the environment: `AWS_ENDPOINT_URL_S3` would override `storage.endpoint`, and
/// its default for the token service does not exist in China.
fn with_role(builder: AmazonS3Builder, endpoint: &str, region: &str) -> AmazonS3Builder {
    let token_service = builder.get_config_value(&AmazonS3ConfigKey::StsEndpoint);
    let token_service = token_service.unwrap_or_else(|| format!("https://{}", amazon_host("sts", region)));
    builder
        .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint)
        .with_config(AmazonS3ConfigKey::StsEndpoint, token_service)
}

fn amazon_host(service: &str, region: &str) -> String {
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("{service}.{region}.amazonaws.com{suffix}")
}

/// Fails unless both keys are set, because `object_store` would then ask the instance metadata service for credentials.
fn with_static_credentials(variable: &impl Fn(&str) -> Option<String>) -> Result<AmazonS3Builder, StorageError> {
    let optional = |name: &str| {
        // A Kubernetes secret that was made from a file often ends with a line break.
        let value = variable(name).map(|value| value.trim().to_owned());
        match value.filter(|value| !value.is_empty()) {
            // The signer panics on a value that is not valid in a header.
            Some(value) if value.contains(char::is_control) => Err(StorageError::new(
                Denied,
                format!("{name} contains a control character"),
            )),
            value => Ok(value),
        }
    };
    let required = |name: &str| -> Result<String, StorageError> {
        let message = format!("{name} is not set; set it, or set storage.credentials = \"role\"");
        optional(name)?.ok_or_else(|| StorageError::new(Denied, message))
    };
    let builder = AmazonS3Builder::new()
        .with_access_key_id(required("AWS_ACCESS_KEY_ID")?)
        .with_secret_access_key(required("AWS_SECRET_ACCESS_KEY")?);
    Ok(match optional("AWS_SESSION_TOKEN")? {
        Some(token) => builder.with_token(token),
        None => builder,
    })
}

/// Returns the endpoint as `object_store` takes it, and whether its host name includes the bucket.
fn endpoint_of(settings: &StorageSettings, bucket: &str, region: &str) -> (String, bool) {
    let Some(uri) = settings.endpoint_uri() else {
        let host = amazon_host("s3", region);
        // Amazon's wildcard certificate does not cover a bucket name with dots.
        return match settings.path_style || bucket.contains('.') {
            true => (format!("https://{host}"), false),
            false => (format!("https://{bucket}.{host}"), true),
        };
    };
    let scheme = uri.scheme_str().unwrap_or("https");
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let path = uri.path().trim_end_matches('/');
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    match settings.path_style || host == "localhost" || host.parse::<IpAddr>().is_ok() {
        true => (format!("{scheme}://{authority}{path}"), false),
        false => (format!("{scheme}://{bucket}.{authority}{path}"), true),
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn find<E: Error + 'static>(error: &object_store::Error) -> Option<&E> {
    causes(error).find_map(|cause| cause.downcast_ref::<E>())
}

fn root_cause(error: &object_store::Error) -> String {
    causes(error).last().map(|cause| cause.to_string()).unwrap_or_default()
}

fn path(name: &str) -> Result<Path, StorageError> {
    Path::parse(name).map_err(|error| StorageError::new(Rejected, error.to_string()))
}

fn modified_ms(object: &ObjectMeta) -> u64 {
    u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0)
}

impl Backend for Store {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BoxFuture<'a, Result<(), StorageError>> {
        Box::pin(async move {
            let (client, path) = (self.client().await?, path(name)?);
            let mut options = PutOptions::default();
            if matches!(self, Self::Client { .. }) {
                let parts = parts.clone();
                let checksum = tokio::task::spawn_blocking(move || ContentMd5::of(&parts)).await;
                let checksum = checksum.map_err(|error| StorageError::new(Unreachable, error.to_string()))?;
                options.extensions.insert(checksum);
            }
            let payload: PutPayload = parts.into_iter().collect();
            let written = client.put_opts(&path, payload, options).await;
            written.map(drop).map_err(|error| self.explain(&error))
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BoxFuture<'a, Result<Download, StorageError>> {
        Box::pin(async move {
            let (client, path) = (self.client().await?, path(name)?);
            let response = client.get_opts(&path, GetOptions::new().with_range(range)).await;
            let response = response.map_err(|error| self.explain(&error))?;
            let store = self.clone();
            Ok(Download {
                bytes: response.range.end - response.range.start,
                body: Box::pin(async move { response.bytes().await.map_err(|error| store.explain(&error)) }),
            })
        })
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, StorageError>> {
        let (store, directory) = (self.clone(), path(directory));
        let start = async move {
            let (client, directory) = (store.client().await?, directory?);
            let listing = (client.list(Some(&directory)), 0_u64, store, directory);
            let objects = stream::try_unfold(listing, |(mut objects, count, store, directory)| async move {
                let Some(object) = objects.try_next().await.map_err(|error| store.explain(&error))? else {
                    if count > 1 {
                        store.check_pagination(&directory).await?;
                    }
                    return Ok(None);
                };
                let object = ObjectInfo {
                    bytes: object.size,
                    modified_ms: modified_ms(&object),
                    name: object.location.into(),
                };
                Ok(Some((object, (objects, count + 1, store, directory))))
            });
            Ok::<_, StorageError>(objects.boxed())
        };
        let start: BoxFuture<'static, _> = Box::pin(start);
        stream::once(start).try_flatten().boxed()
    }

    fn list_directories<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>, StorageError>> {
        Box::pin(async move {
            let (client, directory) = (self.client().await?, path(directory)?);
            let listed = client.list_with_delimiter(Some(&directory)).await;
            let listed = listed.map_err(|error| self.explain(&error))?;
            let names = listed.common_prefixes.iter().filter_map(Path::filename);
            Ok(names.map(str::to_owned).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StorageError>> {
        Box::pin(async move {
            let (client, path) = (self.client().await?, path(name)?);
            client.delete(&path).await.map_err(|error| self.explain(&error))
        })
    }

    fn modified_ms<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<u64, StorageError>> {
        Box::pin(async move {
            // Not HEAD, whose errors have no body that tells a missing object from a missing bucket.
            let response = self.client().await?.get(&path(name)?).await;
            Ok(modified_ms(&response.map_err(|error| self.explain(&error))?.meta))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn static_credentials_never_fall_back_to_a_role() {
        for (key, secret, names) in [
            (None, None, "AWS_ACCESS_KEY_ID"),
            (Some(""), Some(""), "AWS_ACCESS_KEY_ID"),
            (Some("key"), None, "AWS_SECRET_ACCESS_KEY"),
            (Some("k\ney"), Some("secret"), "AWS_ACCESS_KEY_ID"),
        ] {
            let variable = |name: &str| match name {
                "AWS_ACCESS_KEY_ID" => key.map(str::to_owned),
                "AWS_SECRET_ACCESS_KEY" => secret.map(str::to_owned),
                _ => None,
            };
            // No client exists that could send a request.
            let Store::Unusable(error) = Store::s3(&StorageSettings::default(), "mq", variable) else {
                panic!("a client was created without credentials");
            };
            assert!(error.kind == Denied && error.message.contains(names), "{error}");
        }
    }

    #[test]
    fn virtual_hosted_style_is_used_unless_path_style_or_ip_endpoint() {
        for (endpoint, path_style, expected) in [
            ("", false, "https://mq.s3.eu-west-1.amazonaws.com"),
            ("", true, "https://s3.eu-west-1.amazonaws.com"),
            ("https://oss.example.com/", false, "https://mq.oss.example.com"),
            ("http://minio:9000", true, "http://minio:9000"),
            ("http://127.0.0.1:9000", false, "http://127.0.0.1:9000"),
            ("http://[::1]:9000/s3", false, "http://[::1]:9000/s3"),
        ] {
            let settings = StorageSettings {
                endpoint: endpoint.to_owned(),
                path_style,
                ..StorageSettings::default()
            };
            let expected = (expected.to_owned(), expected.contains("//mq."));
            assert_eq!(endpoint_of(&settings, "mq", "eu-west-1"), expected);
        }
    }

    #[test]
    fn a_role_uses_the_configured_endpoint_and_the_token_service_of_its_region() {
        use AmazonS3ConfigKey::{S3Endpoint, StsEndpoint};
        let environment = AmazonS3Builder::new().with_config(S3Endpoint, "https://other.example.com");
        let builder = with_role(environment, "https://mq.example.com", "cn-north-1");
        let found = [S3Endpoint, StsEndpoint].map(|key| builder.get_config_value(&key).unwrap());
        assert_eq!(
            found,
            ["https://mq.example.com", "https://sts.cn-north-1.amazonaws.com.cn"]
        );
    }
}
