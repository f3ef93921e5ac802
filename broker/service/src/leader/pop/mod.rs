//! Serves POP at the leader of a Raft group. In-flight messages are replicated with the queue (`broker/state/src/pop.rs`). The
//! leader selects messages ([`choose`]), commits the selection and only then responds.

pub mod ack;
mod candidates;
pub mod change;
mod choose;
mod dead_letter;
pub(crate) mod deliver;
pub mod light;
pub mod notification;
mod paging;
pub(crate) mod peek;
pub mod pop_request;
pub mod queue_growth;
mod read;
mod selection;
mod snapshot;
mod start;

pub use dead_letter::{dead_letter_now, store_dead_letter};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::PopMessageResponse;

/// The header of a response that puts no messages in flight.
const EMPTY_HEADER: PopMessageResponse<'static> = PopMessageResponse {
    pop_time: 0,
    invisible_time: 0,
    revive_queue: 0,
    rest: 0,
    start_offsets: None,
    message_offsets: None,
    order_counts: None,
};

/// Builds the response to a pop that got no messages.
pub fn empty_response(request: &RemotingCommand, code: i32) -> RemotingCommand {
    let mut response = RemotingCommand::response(request, code);
    EMPTY_HEADER.encode(&mut response.fields);
    let remark = match code {
        response::POLLING_FULL => "polling full",
        _ => "no message to pop",
    };
    response.with_remark(remark)
}
