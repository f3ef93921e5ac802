//! Creates the runtimes of a node: dedicated threads for Raft groups, and a shared pool for clients and everything
//! else.
//!
//! An entry passes through a dozen tasks. Workers of a shared runtime wake each other at every step and steal each
//! other's tasks, so all tasks and connections of a Raft group stay on one thread with its own runtime.
//! Single-processor nodes, controllers and simulations have no Raft threads.

use std::io;
use std::num::NonZeroUsize;
use std::sync::OnceLock;

use flotilla_raft_store::disk::write_pool::{WritePool, WritePoolThreads};
use flotilla_raft_store::identity::GroupIdentity;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::cgroup;

/// Tokio's environment variable that overrides the number of processors to use.
const PROCESSORS: &str = "TOKIO_WORKER_THREADS";
/// The maximum number of Raft threads, regardless of the processor count. Additional Raft groups share them.
const RAFT_THREADS_MAX: usize = 16;

static RAFT_THREADS: OnceLock<Vec<Handle>> = OnceLock::new();
/// One pool for each Raft thread, or for the only worker.
static WRITE_POOLS: OnceLock<Vec<WritePool>> = OnceLock::new();

/// The runtimes of this process.
#[derive(Debug)]
pub struct Threads {
    main: Runtime,
    raft: Vec<Runtime>,
    write_pools: Vec<WritePoolThreads>,
}

impl Threads {
    /// Creates the runtimes of a process that hosts nodes. Must be called only once.
    pub fn for_nodes() -> io::Result<Self> {
        let processors = processors()?;
        let count = (processors / 2).min(RAFT_THREADS_MAX);
        let raft = (0..count).map(|_| runtime("raft", 1)).collect::<io::Result<Vec<_>>>()?;
        let handles = raft.iter().map(|runtime| runtime.handle().clone()).collect();
        assert!(RAFT_THREADS.set(handles).is_ok(), "a process starts its threads once");
        // Reserve only one processor: a node may have few Raft groups, or serve mostly reads.
        let main = runtime("worker", processors - count.min(1))?;
        let write_pools = match raft.is_empty() {
            true => vec![WritePoolThreads::new(&main)?],
            false => raft.iter().map(WritePoolThreads::new).collect::<io::Result<_>>()?,
        };
        WRITE_POOLS.get_or_init(|| write_pools.iter().map(WritePoolThreads::pool).collect());
        Ok(Self {
            main,
            raft,
            write_pools,
        })
    }

    pub fn for_controller() -> io::Result<Self> {
        Ok(Self {
            main: runtime("worker", processors()?)?,
            raft: Vec::new(),
            write_pools: Vec::new(),
        })
    }

    /// Runs `work`, then shuts down all runtimes.
    pub fn run<T>(self, work: impl Future<Output = T>) -> T {
        let outcome = self.main.block_on(work);
        // Drop them concurrently: a runtime waits for its blocking work, and no Raft group may keep running without its
        // node meanwhile.
        std::thread::scope(|scope| {
            for raft in self.raft {
                scope.spawn(|| drop(raft));
            }
            drop(self.main);
        });
        drop(self.write_pools);
        outcome
    }
}

fn processors() -> io::Result<usize> {
    let Some(text) = std::env::var_os(PROCESSORS) else {
        return Ok(available_processors());
    };
    let number = text.to_str().and_then(|text| text.parse().ok()).map(NonZeroUsize::get);
    number.ok_or_else(|| {
        io::Error::other(format!(
            "invalid {PROCESSORS} value {text:?}: expected a positive integer"
        ))
    })
}

fn available_processors() -> usize {
    // The standard library rounds a quota down, which would leave 1.9 cores without a Raft thread.
    match (cgroup::cpu_quota(), rustix::thread::sched_getaffinity(None)) {
        (Some(quota), Ok(allowed)) => quota.min(allowed.count() as usize).max(1),
        _ => std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
    }
}

/// Returns the number of dedicated threads for Raft groups.
pub fn raft_threads() -> usize {
    RAFT_THREADS.get().map_or(0, Vec::len)
}

/// Builds a multi-threaded runtime even for one worker, because only that flavor supports `block_in_place`.
fn runtime(name: &str, workers: usize) -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(workers).thread_name(name).enable_all().build()
}

/// The thread that runs the tasks of one Raft group. The default runs them on the caller's runtime.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftThread {
    runtime: Option<&'static Handle>,
    write_pool: Option<&'static WritePool>,
}

impl RaftThread {
    pub fn of(identity: GroupIdentity) -> Self {
        fn round_robin<T>(all: &OnceLock<Vec<T>>, raft_group: u16) -> Option<&T> {
            let all = all.get()?;
            all.get(usize::from(raft_group).checked_rem(all.len())?)
        }
        let of_number = |raft_group| Self {
            runtime: round_robin(&RAFT_THREADS, raft_group),
            write_pool: round_robin(&WRITE_POOLS, raft_group),
        };
        u16::try_from(identity.group).map(of_number).unwrap_or_default()
    }

    /// Returns the pool that writes the logs of this thread's groups.
    pub fn write_pool(self) -> Option<WritePool> {
        self.write_pool.cloned()
    }

    /// Runs `work`, and every task that it spawns, on this thread. Dropping the future aborts `work`; a panic
    /// propagates to the caller.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let Some(runtime) = self.runtime else {
            return work.await;
        };
        let mut task = JoinSet::new();
        task.spawn_on(work, runtime);
        match task.join_next().await.expect("it has a task") {
            Err(ended) if ended.is_panic() => std::panic::resume_unwind(ended.into_panic()),
            outcome => outcome?,
        }
    }

    /// Registers the socket with this thread's runtime. Otherwise every event would first wake the runtime that
    /// accepted it.
    pub fn adopt(self, socket: &mut TcpStream) -> io::Result<()> {
        if let Some(runtime) = self.runtime {
            let _there = runtime.enter();
            *socket = TcpStream::from_std(SockRef::from(&*socket).try_clone()?.into())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::sync::oneshot;

    use super::*;

    fn raft_thread() -> (Runtime, RaftThread) {
        let raft = runtime("raft", 1).unwrap();
        let handle = Box::leak(Box::new(raft.handle().clone()));
        let (runtime, write_pool) = (Some(&*handle), None);
        (raft, RaftThread { runtime, write_pool })
    }

    #[test]
    fn an_adopted_socket_is_read_without_the_runtime_that_accepted_it() {
        let (raft, thread) = raft_thread();
        let first = runtime("worker", 1).unwrap();
        let (mut dialled, mut accepted) = first.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            dialled.write_all(b"ear").await.unwrap();
            (dialled, listener.accept().await.unwrap().0)
        });
        thread.adopt(&mut accepted).unwrap();
        first.block_on(dialled.write_all(b"ly")).unwrap();
        drop((dialled, first));
        let read = thread.run(async move {
            let mut text = String::new();
            accepted.read_to_string(&mut text).await?;
            Ok((text, std::thread::current().name().map(str::to_owned)))
        });
        let expected = ("early".to_owned(), Some("raft".to_owned()));
        assert_eq!(raft.block_on(read).unwrap(), expected);
    }

    #[test]
    #[should_panic(expected = "of the work")]
    fn panic_propagates_to_caller() {
        let (raft, thread) = raft_thread();
        let _ = raft.block_on(thread.run::<()>(async { panic!("of the work") }));
    }

    #[test]
    fn work_is_cancelled_when_its_future_is_dropped() {
        let (raft, thread) = raft_thread();
        let (held, dropped) = oneshot::channel::<()>();
        let work = thread.run(async move {
            let _held = held;
            std::future::pending::<io::Result<()>>().await
        });
        assert!(futures_util::FutureExt::now_or_never(work).is_none());
        assert!(raft.block_on(dropped).is_err());
    }
}
