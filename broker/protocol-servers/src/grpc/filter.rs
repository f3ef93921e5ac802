//! Converts gRPC filter expressions to their remoting form.

use flotilla_api::filter::SQL92;
use flotilla_api::grpc::{Code, FilterExpression, FilterType};

use super::error::GrpcError;

/// Returns the type and text of an expression, as remoting clients send them.
pub(super) fn expression(filter: Option<&FilterExpression>) -> (Option<&'static str>, &str) {
    match filter {
        None => (None, "*"),
        Some(filter) => {
            let kind = (filter.r#type() == FilterType::Sql).then_some(SQL92);
            let text = if filter.expression.is_empty() {
                "*"
            } else {
                &filter.expression
            };
            (kind, text)
        }
    }
}

pub(super) fn illegal(error: impl std::fmt::Display) -> GrpcError {
    GrpcError::new(Code::IllegalFilterExpression, error.to_string())
}
