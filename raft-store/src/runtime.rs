//! Abstracts time and tasks, so that the simulator can run a whole Raft group on virtual time.
//!
//! Every task, sleep and timeout of this crate goes through the Raft engine's runtime trait.

use std::future::poll_fn;
use std::task::Poll;

pub use openraft::AsyncRuntime;
pub use openraft_rt_tokio::TokioRuntime;

/// Yields to the tasks that are ready now. `yield_now` would poll the sockets first, which costs a system call.
pub async fn after_ready_tasks() {
    let mut has_waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use openraft_rt::testing::Suite;

    #[test]
    fn tokio_runtime_passes_openraft_runtime_suite() {
        Suite::<super::TokioRuntime>::test_all();
    }
}
