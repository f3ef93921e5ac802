//! Handles CHECK_CLIENT_CONFIG, which validates a consumer's filter once before the consumer starts.

use flotilla_api::remoting::bodies::CheckClientRequest;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_connected_clients::filters::CompiledFilters;
use flotilla_errors::{ErrorKind, Failure};

/// Returns code 0 if the filter compiles, otherwise code 23 and the reason.
pub fn check(filters: &CompiledFilters, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let subscription = CheckClientRequest::from_bytes(&request.body)?.subscription_data;
    let filter = filters.get(Some(&subscription.expression_type), &subscription.sub_string);
    filter.map_err(|error| Failure::new(ErrorKind::IllegalFilter, error.to_string()))?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(body: &'static str) -> (i32, String) {
        let request = RemotingCommand::request(46).with_body(body.as_bytes());
        check(&CompiledFilters::default(), &request).map_or_else(
            |failure| failure.code_and_remark(),
            |response| (response.code, response.remark.unwrap_or_default()),
        )
    }

    #[test]
    fn valid_filter_passes_and_invalid_filter_reports_reason() {
        let tags = r#"{"clientId":"c","group":"G","subscriptionData":{"expressionType":"TAG"}}"#;
        assert_eq!(answer(tags).0, 0);
        assert_eq!(answer(r#"{"subscriptionData":{}}"#).0, 0);
        let sql = r#"{"subscriptionData":{"expressionType":"SQL92","subString":"a > 1"}}"#;
        assert_eq!(answer(sql).0, 0);
        let (code, remark) = answer(r#"{"subscriptionData":{"expressionType":"SQL92","subString":"a >"}}"#);
        assert_eq!(code, 23);
        assert!(remark.contains("unexpected end of input"), "{remark}");
        assert_eq!(
            answer(r#"{"subscriptionData":{"expressionType":"FOO","subString":"a"}}"#).0,
            23
        );
        assert_eq!(answer("not json").0, 1);
    }
}
