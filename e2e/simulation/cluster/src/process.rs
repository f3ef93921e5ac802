//! A simulated process with its own runtime, directory and disk. Killing it drops the runtime and all its tasks; the
//! next incarnation starts from the data that survived.

use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use flotilla_group_simulator::random::Random;
use flotilla_virtual_os as os;
use os::Wish;
use tokio::runtime::{Builder, Runtime};

use crate::volume::Volume;

thread_local! {
    /// The disk of the process that runs now: its chance, and how slow it is.
    static DISK: RefCell<Option<(Random, u64, Duration)>> = const { RefCell::new(None) };
}

/// Returns the latency of the next blocking disk call of the current process.
pub fn disk_takes() -> Duration {
    DISK.with_borrow(|disk| match disk {
        // Mostly through the page cache.
        Some((random, slow_ms, delay)) if *slow_ms > 0 || random.one_in(3) => {
            *delay + Duration::from_micros(random.below(2_000) + 1_000 * random.below(slow_ms + 1))
        }
        Some((_, _, delay)) => *delay,
        None => Duration::ZERO,
    })
}

/// A process that can be run, paused, killed and started again.
pub struct Process {
    /// Its number in the simulation; 0 is the network.
    pub number: u16,
    pub name: String,
    pub volume: Volume,
    /// Maximum additional disk latency in milliseconds.
    pub slow_ms: u64,
    /// Added to every disk call, unlike the random `slow_ms`.
    pub disk_delay: Duration,
    /// Offset of its wall clock in nanoseconds.
    pub wall_offset: i64,
    /// The time until which it is paused, as by SIGSTOP.
    pub paused_until: Option<Duration>,
    runtime: Option<Runtime>,
    wake_up: Wish,
    epoll: Option<i32>,
    random: Random,
    /// Number of times it was stopped. Each incarnation has its own volume.
    ended: u32,
}

impl Process {
    /// Creates a process that has not been started, with an empty disk of this size or one that never fills.
    pub fn new(number: u16, name: &str, disk_bytes: Option<u64>, random: Random) -> io::Result<Self> {
        Ok(Self {
            number,
            name: name.to_owned(),
            volume: Volume::create(PathBuf::from(name), disk_bytes)?,
            slow_ms: 0,
            disk_delay: Duration::ZERO,
            wall_offset: 0,
            paused_until: None,
            runtime: None,
            wake_up: Wish::Event,
            epoll: None,
            random,
            ended: 0,
        })
    }

    /// Returns whether the process is alive, even if paused.
    pub fn lives(&self) -> bool {
        self.runtime.is_some()
    }

    /// Creates its runtime and spawns `main` on it.
    pub fn start(&mut self, main: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        self.enter();
        let runtime = Builder::new_current_thread().enable_all().build()?;
        drop(runtime.spawn(main));
        self.runtime = Some(runtime);
        self.wake_up = Wish::At(os::now());
        self.epoll = None;
        Ok(())
    }

    /// Spawns a task in the process. Does nothing if the process is dead.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.runtime {
            drop(runtime.spawn(task));
            self.wake_up = Wish::At(os::now());
        }
    }

    fn enter(&self) {
        os::set_process(self.number, self.wall_offset);
        DISK.set(Some((self.random.clone(), self.slow_ms, self.disk_delay)));
    }

    fn is_paused(&self) -> bool {
        self.paused_until.is_some_and(|until| until > os::now())
    }

    /// Returns its epoll descriptor, to check for pending socket events.
    pub fn epoll(&self) -> Option<i32> {
        self.epoll.filter(|_| self.lives() && !self.is_paused())
    }

    /// Returns the time of its next timer wake-up, if any.
    pub fn due(&self) -> Option<Duration> {
        let wake_up = match self.wake_up {
            _ if !self.lives() => return None,
            Wish::At(at) => Some(at),
            Wish::Event => None,
        };
        match self.paused_until {
            // Whatever came meanwhile is looked at when it goes on.
            Some(until) => Some(wake_up.unwrap_or(until).max(until)),
            None => wake_up,
        }
    }

    /// Runs the process until it is idle.
    pub fn run(&mut self) {
        self.enter();
        let Some(runtime) = &self.runtime else { return };
        self.paused_until = None;
        self.wake_up = runtime.block_on(os::until_idle());
        self.epoll = os::last_epoll();
    }

    /// Kills the process. With `power_loss`, unsynced data is kept or lost at random.
    pub fn kill(&mut self, power_loss: bool) -> io::Result<()> {
        let Some(runtime) = self.runtime.take() else {
            return Ok(());
        };
        self.enter();
        // Taken before the end of the runtime closes the state in order, which would save what a crash loses.
        self.ended += 1;
        let left = PathBuf::from(format!("{}.{}", self.name, self.ended));
        let left = self.volume.left(left, power_loss.then_some(&self.random))?;
        runtime.shutdown_background();
        std::mem::replace(&mut self.volume, left).discard();
        self.paused_until = None;
        Ok(())
    }

    /// Shuts its runtime down at the end of the simulation.
    pub fn end(&mut self) {
        self.enter();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
