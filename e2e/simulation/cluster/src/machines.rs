//! Schedules the simulated processes in a seeded order, and advances the clock when all are idle.

use std::io;
use std::time::Duration;

use flotilla_group_simulator::random::Random;
use flotilla_virtual_os as os;

use crate::process::Process;

/// The scheduler of all processes.
pub struct Machines {
    /// All processes, starting with the network.
    pub processes: Vec<Process>,
    random: Random,
    /// Number of times that a process ran until it was idle.
    pub turns: u64,
}

impl Machines {
    /// Creates a scheduler for `processes`.
    pub fn new(processes: Vec<Process>, random: Random) -> Self {
        Self {
            processes,
            random,
            turns: 0,
        }
    }

    /// Returns the process with this number.
    pub fn process(&mut self, number: u16) -> &mut Process {
        let found = self.processes.iter_mut().find(|process| process.number == number);
        found.expect("numbers come from the list of processes")
    }

    /// Returns the process with this number, which is created with an empty disk if there is none.
    pub fn process_or_new(&mut self, number: u16, name: &str, disk_bytes: Option<u64>) -> io::Result<&mut Process> {
        if self.processes.iter().all(|process| process.number != number) {
            let process = Process::new(number, name, disk_bytes, self.random.fork())?;
            self.processes.push(process);
        }
        Ok(self.process(number))
    }

    /// Runs the processes for `duration` of simulated time.
    pub fn run_for(&mut self, duration: Duration) {
        let end = os::now() + duration;
        while os::now() < end {
            self.run_now();
            let next = self.processes.iter().filter_map(Process::due).min();
            os::set_now(next.map_or(end, |next| next.min(end)));
        }
    }

    /// Runs every process that has work at this moment, until none has.
    fn run_now(&mut self) {
        loop {
            let epolls: Vec<i32> = self
                .processes
                .iter()
                .map(|process| process.epoll().unwrap_or(-1))
                .collect();
            let arrived = os::have_events(&epolls);
            let now = os::now();
            let is_due = |process: &Process| process.due().is_some_and(|due| due <= now);
            let ready = self.processes.iter().zip(arrived).enumerate();
            let ready = ready.filter(|(_, (process, arrived))| *arrived || is_due(process));
            let ready: Vec<usize> = ready.map(|(at, _)| at).collect();
            if ready.is_empty() {
                return;
            }
            let first = self.random.pick(&ready);
            self.processes[first].run();
            self.turns += 1;
        }
    }
}
