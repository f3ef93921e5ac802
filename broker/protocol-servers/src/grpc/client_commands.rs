//! Translates server-initiated remoting requests (transaction checks and admin queries) into telemetry commands, and
//! the clients' results back into remoting responses.
//!
//! A request's number is used as the nonce, so no state is needed.

use flotilla_api::grpc::telemetry_command::Command;
use flotilla_api::grpc::{
    self, Code, NotifyUnsubscribeLiteCommand, PrintThreadStackTraceCommand, RecoverOrphanedTransactionCommand,
    TelemetryCommand, VerifyMessageCommand,
};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::transaction::CheckTransactionHeader;
use flotilla_request_handlers::light::subscriptions::LOST_NAME;
use serde_json::json;

use super::message;
use super::transaction::HalfMessage;

/// Converts a request into a telemetry command. If there is no equivalent, the error holds the response to give on the
/// client's behalf, unless none is expected.
pub(super) fn to_command(request: &RemotingCommand) -> Result<TelemetryCommand, Option<Box<RemotingCommand>>> {
    let nonce = request.opaque.to_string();
    let command = match request.code {
        codes::CHECK_TRANSACTION_STATE => {
            recover_transaction_command(request).map(Command::RecoverOrphanedTransactionCommand)
        }
        codes::GET_CONSUMER_RUNNING_INFO if request.fields.get("jstackEnable") == Some("true") => {
            Some(Command::PrintThreadStackTraceCommand(PrintThreadStackTraceCommand {
                nonce,
            }))
        }
        codes::GET_CONSUMER_RUNNING_INFO => return Err(Some(Box::new(running_info(request.opaque, None)))),
        codes::NOTIFY_UNSUBSCRIBE_LITE => request.fields.get(LOST_NAME).map(|name| {
            let lite_topic = name.to_owned();
            Command::NotifyUnsubscribeLiteCommand(NotifyUnsubscribeLiteCommand { lite_topic })
        }),
        codes::CONSUME_MESSAGE_DIRECTLY => message::from_record(&request.body).ok().map(|message| {
            Command::VerifyMessageCommand(VerifyMessageCommand {
                nonce,
                message: Some(message),
            })
        }),
        _ => None,
    };
    let command = command.ok_or_else(|| {
        let response = || new_response(request.opaque, response::REQUEST_CODE_NOT_SUPPORTED);
        (!request.is_one_way()).then(|| Box::new(response().with_remark("gRPC clients do not support this request")))
    })?;
    Ok(TelemetryCommand {
        status: None,
        command: Some(command),
    })
}

/// Returns the response to give on behalf of a client that has no telemetry stream, unless none is expected.
pub(super) fn respond_without_stream(request: &RemotingCommand) -> Option<RemotingCommand> {
    match to_command(request) {
        Err(response) => response.map(|response| *response),
        Ok(_) if request.is_one_way() => None,
        Ok(_) => {
            let response = new_response(request.opaque, response::SYSTEM_ERROR);
            Some(response.with_remark("the client has no telemetry stream to this node"))
        }
    }
}

fn recover_transaction_command(request: &RemotingCommand) -> Option<RecoverOrphanedTransactionCommand> {
    let header = CheckTransactionHeader::decode(&request.fields).ok()?;
    let half = HalfMessage {
        id: header.transaction_state_offset,
        position: header.position,
    };
    Some(RecoverOrphanedTransactionCommand {
        message: Some(message::from_record(&request.body).ok()?),
        transaction_id: half.to_string(),
    })
}

/// Converts a client's telemetry command into a remoting response. Returns `None` if it is not a response.
pub(super) fn to_response(status: Option<grpc::Status>, said: Command) -> Option<RemotingCommand> {
    let status = status.unwrap_or_default();
    match said {
        Command::ThreadStackTrace(trace) => {
            let number = trace.nonce.parse().ok()?;
            Some(running_info(
                number,
                Some(&trace.thread_stack_trace.unwrap_or_default()),
            ))
        }
        Command::VerifyMessageResult(result) => verify_response(&result.nonce, &status),
        // Node.js clients echo the command to signal that they do not support it.
        Command::VerifyMessageCommand(command) => verify_response(&command.nonce, &status),
        _ => None,
    }
}

fn verify_response(nonce: &str, status: &grpc::Status) -> Option<RemotingCommand> {
    let result = match status.code() {
        Code::Ok => "CR_SUCCESS",
        Code::FailedToConsumeMessage => "CR_LATER",
        Code::MessageCorrupted => "CR_RETURN_NULL",
        _ => "CR_THROW_EXCEPTION",
    };
    let body = json!({
        "autoCommit": true,
        "consumeResult": result,
        "order": false,
        "remark": status.message,
        "spentTimeMills": 0,
    });
    Some(new_response(nonce.parse().ok()?, response::SUCCESS).with_body(body.to_string()))
}

/// Builds the running info of a client, of which only the stack traces are real. Admin tools require the properties.
fn running_info(number: i32, stacks: Option<&str>) -> RemotingCommand {
    let body = json!({
        "jstack": stacks,
        "mqTable": {},
        "properties": {
            "PROP_CLIENT_VERSION": "gRPC",
            "PROP_CONSUME_ORDERLY": "false",
            "PROP_CONSUME_TYPE": "CONSUME_PASSIVELY",
            "PROP_CONSUMER_START_TIMESTAMP": "0",
            "PROP_NAMESERVER_ADDR": "",
            "PROP_THREADPOOL_CORE_SIZE": "0",
        },
        "statusTable": {},
        "subscriptionSet": [],
    });
    new_response(number, response::SUCCESS).with_body(body.to_string())
}

fn new_response(number: i32, code: i32) -> RemotingCommand {
    let mut response = Envelope::of(0).response(code);
    response.opaque = number;
    response
}
