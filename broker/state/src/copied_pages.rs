//! Defines the part of a queue move that carries pages of unacknowledged messages.

use crate::codec::{Decoder, Encoder, Malformed};
use crate::limits::POP_PAGES_PER_COMMAND_MAX;
use crate::pop::{PopPage, PopScope};
use crate::topics::moves::{CopyProgress, MoveStep};

/// Pages of a queue that will be opened here. They are a part of its copy, and follow the rest of its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedPopPages {
    /// The segment to open.
    pub step: MoveStep,
    /// The parts that must already have been received.
    pub after: CopyProgress,
    /// The consumer group.
    pub group: String,
    pub pages: Vec<PopPage>,
}

impl CopiedPopPages {
    pub(crate) fn scope(&self) -> PopScope {
        PopScope {
            group: self.group.clone(),
            topic: self.step.topic.clone(),
            queue: self.step.queue,
        }
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        self.step.encode(out);
        self.after.encode(out);
        out.text(&self.group).list(&self.pages, |out, page| page.encode(out));
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            step: MoveStep::decode(from)?,
            after: CopyProgress::decode(from)?,
            group: from.name()?,
            pages: from.list(POP_PAGES_PER_COMMAND_MAX, PopPage::decode)?,
        })
    }
}
