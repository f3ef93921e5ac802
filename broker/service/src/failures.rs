//! Failures that several request families report alike.

use flotilla_api::remoting::codes::response;
use flotilla_base::error::Failure;

/// Returns the failure for a request that exceeds a limit. Unlike [`Failure::Busy`], the ingress node does not retry it.
pub fn overloaded(reason: impl std::fmt::Display) -> Failure {
    Failure::with_code(response::SYSTEM_BUSY, format!("[OVERLOAD]system busy, {reason}"))
}

/// Reports an unknown outcome. Unlike [`Failure::Unknown`], the ingress node does not retry the request.
pub fn final_unknown(reason: impl Into<String>) -> Failure {
    let (code, remark) = Failure::Unknown(reason.into()).code_and_remark();
    Failure::with_code(code, remark)
}
