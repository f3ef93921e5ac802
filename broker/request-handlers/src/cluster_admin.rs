//! Handles admin requests about brokers and name servers that need no state.

use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_errors::Failure;

/// Acknowledges requests that need no action: DELETE_TOPIC_IN_NAMESRV (routes are derived from the topics) and
/// clean-up requests.
pub fn no_op(request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    Ok(RemotingCommand::response(request, response::SUCCESS))
}
