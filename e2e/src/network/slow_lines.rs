//! Adds latency, packet loss and connection resets to all links of a network.
//!
//! Linux can emulate this only if the kernel was built with support for it. Instead, the router passes every forwarded
//! packet to this process through a TUN device, and gets it back when it is due.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::fs::File;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use etherparse::{NetSlice, PacketBuilder, SlicedPacket, TransportSlice};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tun_rs::{DeviceBuilder, SyncDevice};

use super::{NAMESPACES, Network, batch, enter, run};

const DEVICE: &str = "slow";
/// The routing table by which machines' packets go there.
const TABLE: u32 = 77;
const PACKET_BYTES_MAX: usize = 2_048;
/// Packets that the device keeps until they are taken; what is beyond that would be lost, too. Newer kernels take no more.
const PACKETS_WAITING: u32 = 32_767;
/// How soon an idle carrier notices that it must stop.
const STOP_INTERVAL: Duration = Duration::from_millis(50);
/// Addresses and ports, which lie here in packets without options.
const FLOW: std::ops::Range<usize> = 12..24;

/// The faults applied to packets between machines.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// Minimum delay.
    pub delay: Duration,
    /// Maximum additional delay. Packets of one connection are not reordered.
    pub jitter: Duration,
    /// Fraction of packets that are dropped.
    pub loss: f64,
    /// Fraction of packets that reset their connection instead of arriving, as a firewall may cause. The tester's
    /// connections are exempt.
    pub resets: f64,
}

/// Packet counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Carried {
    pub passed: u64,
    pub lost: u64,
    /// Packets that reset their connection.
    pub resets: u64,
}

/// A guard that keeps the links slow until it is dropped.
pub struct SlowLines<'a> {
    network: &'a Network,
    stop: Arc<AtomicBool>,
    work: Option<JoinHandle<Result<Carried>>>,
}

impl Network {
    /// Applies the faults to all links.
    pub fn slow_down(&self, weather: Weather) -> Result<SlowLines<'_>> {
        let router = self.router();
        let namespace = File::open(Path::new(NAMESPACES).join(&router))?;
        let stop = Arc::new(AtomicBool::new(false));
        let tester = self.tester()?.address;
        let (ready, is_ready) = std::sync::mpsc::channel();
        let work = {
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                // A device belongs to the machine on which it is made.
                enter(&namespace).context("enter the router")?;
                let device = DeviceBuilder::new()
                    .name(DEVICE)
                    .tx_queue_len(PACKETS_WAITING)
                    .build_sync();
                let device = device.context("make a TUN device")?;
                rustix::io::ioctl_fionbio(&device, true)?;
                // The default would add 50 µs to every delay.
                rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
                let _ = ready.send(());
                carry(&device, weather, tester, &stop)
            })
        };
        let lines = SlowLines {
            network: self,
            stop,
            work: Some(work),
        };
        if is_ready.recv().is_err() {
            lines.end()?;
            anyhow::bail!("the lines ended before they began");
        }
        // What comes back is taken for what it was, though it comes from elsewhere.
        let trust = format!("for i in all {DEVICE}; do echo 0 > /proc/sys/net/ipv4/conf/$i/rp_filter; done");
        run(
            Command::new("ip").args(["netns", "exec", &router, "sh", "-c", &trust]),
            "",
        )?;
        batch(
            &router,
            &format!("link set dev {DEVICE} up\nroute add default dev {DEVICE} table {TABLE}\n"),
        )?;
        self.change_ways("add")?;
        Ok(lines)
    }

    /// Puts each of the `far` machines into a zone of its own, and all others into one zone. Only packets between zones are
    /// delayed.
    pub(crate) fn separate(&self, far: &[&str], round_trip: Duration) -> Result<SlowLines<'_>> {
        let lines = self.slow_down(Weather {
            delay: round_trip / 2,
            jitter: Duration::ZERO,
            loss: 0.0,
            resets: 0.0,
        })?;
        let near = self.machines.iter().filter(|machine| !far.contains(&machine.as_str()));
        let mut rules = String::new();
        for (from, to) in near.clone().flat_map(|from| near.clone().map(move |to| (from, to))) {
            // A later rule takes precedence.
            rules += &format!("rule add iif {from} to {} lookup main\n", self.host(to)?.address);
        }
        batch(&self.router(), &rules)?;
        Ok(lines)
    }

    fn change_ways(&self, change: &str) -> Result<()> {
        let rules = self.machines.iter();
        let rules = rules.map(|machine| format!("rule {change} iif {machine} lookup {TABLE}\n"));
        batch(&self.router(), &rules.collect::<String>())
    }
}

impl SlowLines<'_> {
    /// Removes the faults. Delayed packets are delivered immediately.
    pub fn end(mut self) -> Result<Carried> {
        self.stop()
    }

    fn stop(&mut self) -> Result<Carried> {
        let Some(work) = self.work.take() else {
            return Ok(Carried::default());
        };
        let ways = self.network.change_ways("delete");
        self.stop.store(true, Ordering::Relaxed);
        let carried = work.join().expect("the lines do not panic")?;
        ways.map(|()| carried)
    }
}

impl Drop for SlowLines<'_> {
    fn drop(&mut self) {
        // Nothing can be done about an error here, and the network goes soon.
        let _ = self.stop();
    }
}

/// What ends a packet's connection in its place, if it has one and it is not the tester's.
fn reset(packet: &[u8], tester: Ipv4Addr) -> Option<Vec<u8>> {
    let packet = SlicedPacket::from_ip(packet).ok()?;
    let (Some(NetSlice::Ipv4(ip)), Some(TransportSlice::Tcp(tcp))) = (packet.net, packet.transport) else {
        return None;
    };
    let ip = ip.header();
    // A connection that is only opening would just retry.
    if tcp.syn() || [ip.source_addr(), ip.destination_addr()].contains(&tester) {
        return None;
    }
    let reset = PacketBuilder::ipv4(ip.source(), ip.destination(), ip.ttl());
    let reset = reset
        .tcp(tcp.source_port(), tcp.destination_port(), tcp.sequence_number(), 0)
        .rst();
    let mut bytes = Vec::with_capacity(reset.size(0));
    reset.write(&mut bytes, &[]).ok()?;
    Some(bytes)
}

fn carry(device: &SyncDevice, weather: Weather, tester: Ipv4Addr, stop: &AtomicBool) -> Result<Carried> {
    let mut waiting: BinaryHeap<Reverse<(Instant, u64, Vec<u8>)>> = BinaryHeap::new();
    let mut last_of_flow: HashMap<Vec<u8>, Instant> = HashMap::new();
    let mut carried = Carried::default();
    let mut packet = [0; PACKET_BYTES_MAX];
    loop {
        let now = Instant::now();
        let ends = stop.load(Ordering::Relaxed);
        while let Some(next) = waiting.peek().filter(|next| ends || next.0.0 <= now) {
            device.send(&next.0.2).context("give a packet back")?;
            waiting.pop();
        }
        let length = match device.recv(&mut packet) {
            Ok(length) => length,
            Err(error) if error.kind() == ErrorKind::WouldBlock && ends => return Ok(carried),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let next = waiting
                    .peek()
                    .map(|next| next.0.0.saturating_duration_since(Instant::now()));
                let timeout = Timespec::try_from(next.unwrap_or(STOP_INTERVAL))?;
                // After an error, such as a signal, the loop only runs once more.
                let _ = poll(&mut [PollFd::new(device, PollFlags::IN)], Some(&timeout));
                continue;
            }
            Err(error) => return Err(error).context("take a packet"),
        };
        if rand::random::<f64>() < weather.loss {
            carried.lost += 1;
            continue;
        }
        carried.passed += 1;
        let mut packet = packet[..length].to_vec();
        if rand::random::<f64>() < weather.resets
            && let Some(reset) = reset(&packet, tester)
        {
            carried.resets += 1;
            packet = reset;
        }
        let due = now + weather.delay + weather.jitter.mul_f64(rand::random());
        let last = last_of_flow
            .entry(packet.get(FLOW).unwrap_or_default().to_vec())
            .or_insert(due);
        *last = due.max(*last);
        waiting.push(Reverse((*last, carried.passed, packet)));
    }
}
