//! Authenticates and authorizes gRPC calls, as `broker/protocol-servers/src/remoting/admission.rs` does for remoting requests.
//! Signatures cover only the time of the call.

use std::pin::pin;
use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::grpc::Authorize;
use flotilla_api::grpc::Code;
use http::HeaderMap;

use super::CallContext;
use super::error::GrpcError;
use super::known_clients::GrpcClient;

/// The signature algorithm that clients use.
const ALGORITHM: &str = "MQv2-HMAC-SHA1";

/// The credentials in a call's headers.
#[derive(Debug, Default)]
pub(super) struct Credentials {
    user: String,
    signed: String,
    signature: Vec<u8>,
}

impl Credentials {
    /// Parses `authorization: ALGORITHM Credential=USER[/...], SignedHeaders=x-mq-date-time, Signature=HEX`. Missing
    /// parts are empty.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let text = |name: &str| {
            headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };
        let (algorithm, parameters) = text("authorization").split_once(' ').unwrap_or_default();
        let parameter = |wanted: &str| {
            let parts = parameters.split(',').filter_map(|part| part.trim().split_once('='));
            let found = parts.into_iter().find(|(name, _)| *name == wanted);
            found.map_or("", |(_, value)| value)
        };
        if algorithm != ALGORITHM {
            return Self::default();
        }
        Self {
            user: parameter("Credential").split('/').next().unwrap_or_default().to_owned(),
            signed: text("x-mq-date-time").to_owned(),
            signature: decode_hex(parameter("Signature")).unwrap_or_default(),
        }
    }
}

pub(super) fn owned_by_another_user() -> GrpcError {
    GrpcError::new(Code::Unauthorized, "this client id belongs to another user")
}

fn decode_hex(hex: &str) -> Option<Vec<u8>> {
    let digit = |letter: &u8| char::from(*letter).to_digit(16);
    let pairs = hex.as_bytes().chunks(2).map(|pair| match pair {
        [high, low] => u8::try_from(digit(high)? << 4 | digit(low)?).ok(),
        _ => None,
    });
    pairs.collect()
}

impl CallContext {
    /// Rejects a request that the client has no permission for. Returns the user name if authentication is enabled.
    pub(super) fn authorize(&self, request: &impl Authorize) -> Result<Option<Arc<str>>, GrpcError> {
        let Some(credentials) = &self.credentials else {
            return Ok(None);
        };
        let access = &self.server.broker.access;
        let Credentials {
            user,
            signed,
            signature,
        } = &**credentials;
        let address = self.caller.address.ip();
        let admitted = || {
            if user.is_empty() {
                return Err(access.refuse("", address, AccessDenied::Unauthenticated));
            }
            let caller = access.verify_signature(user, &[signed.as_bytes()], signature, address)?;
            request.check(&mut |actions, resource| access.authorize_any(&caller, actions, resource))?;
            Ok(Some(caller.name))
        };
        admitted().map_err(|denied| GrpcError::new(Code::Unauthorized, denied.to_string()))
    }

    /// Returns the user name that the client claims, if authentication is enabled.
    pub(super) fn user(&self) -> Option<&str> {
        self.credentials.as_ref().map(|credentials| credentials.user.as_str())
    }

    /// Checks that the client id belongs to the calling user. Permissions cover only the resources in a request, not the
    /// id in its header.
    pub(super) fn check_owner(&self, client: &GrpcClient) -> Result<(), GrpcError> {
        match client.user.as_deref() == self.user() {
            true => Ok(()),
            false => Err(owned_by_another_user()),
        }
    }

    /// Runs `work`, and cancels it if the client loses its permission for `request`.
    pub(super) async fn while_authorized<T>(
        &self,
        request: impl Authorize,
        work: impl Future<Output = Result<T, GrpcError>>,
    ) -> Result<T, GrpcError> {
        if self.credentials.is_none() {
            return work.await;
        }
        // Subscribe before the first check, so that no change is missed.
        let mut changes = self.server.broker.access.changes();
        self.authorize(&request)?;
        let mut work = pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                Ok(()) = changes.changed() => drop(self.authorize(&request)?),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::signature::Signer;

    use super::*;

    fn credentials(authorization: &str) -> Credentials {
        let headers = [("x-mq-date-time", "20261121T093532Z"), ("authorization", authorization)];
        let headers = headers
            .into_iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        Credentials::of(&headers.collect())
    }

    #[test]
    fn signature_formats_of_all_clients_are_parsed() {
        // Made by an official client.
        let signature = "f6e35e41d49c330dbb25d81f5b43971fda68e07e";
        let expected = Signer::new("u", "secretKey").signature(&[b"20261121T093532Z"]);
        for (user, signature) in [("u", signature.to_owned()), ("u//Rocketmq", signature.to_uppercase())] {
            let parameters =
                format!("MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature={signature}");
            let credentials = credentials(&parameters);
            assert_eq!(credentials.user, "u");
            assert_eq!(credentials.signed, "20261121T093532Z");
            assert_eq!(credentials.signature, expected);
        }
    }

    #[test]
    fn malformed_authorization_yields_empty_credentials() {
        for parameters in [
            "",
            "Basic dTpw",
            "MQv2-HMAC-SHA1",
            "MQv2-HMAC-SHA1 Credential",
            "MQv2-HMAC-SHA1 ,=,",
        ] {
            assert_eq!(credentials(parameters).user, "", "{parameters}");
        }
        for signature in ["", "f", "fg", "\u{e4}\u{e4}"] {
            let parameters = format!("MQv2-HMAC-SHA1 Credential=u, Signature={signature}");
            if let Ok(value) = parameters.parse::<http::HeaderValue>() {
                let headers = [("authorization".parse().unwrap(), value)].into_iter().collect();
                assert!(Credentials::of(&headers).signature.is_empty(), "{signature}");
            }
        }
    }
}
