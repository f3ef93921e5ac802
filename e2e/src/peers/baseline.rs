//! Measures the latency of a send that has only the hops and writes of a replicated broker, and no protocol.
//!
//! A client sends one order at a time to the node in its zone, which forwards it to a leader in another zone. The leader
//! writes it while a follower in the third zone does.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::generator::ORDER_BYTES;
use crate::network::Network;

const SENDS: usize = 1_000;

/// Returns the sorted latencies in milliseconds. `hops` names the machines of the client and the three servers.
pub(super) fn measure(network: &Network, hops: [&str; 4], write: Duration) -> Result<Vec<f64>> {
    let connect = |hop: usize| {
        let address = (network.host(hops[hop + 1])?.address, 0);
        let listener = network.within(hops[hop + 1], || TcpListener::bind(address))??;
        let dialled = network.within(hops[hop], || TcpStream::connect(listener.local_addr()?))??;
        let accepted = listener.accept()?.0;
        dialled.set_nodelay(true)?;
        accepted.set_nodelay(true)?;
        anyhow::Ok((dialled, accepted))
    };
    let ((client, at_home), (home, at_leader), (leader, at_follower)) = (connect(0)?, connect(1)?, connect(2)?);
    thread::scope(|scope| {
        // Each server ends with an error when the previous one closes its connection.
        scope.spawn(|| serve(at_home, Some(home), Duration::ZERO));
        scope.spawn(|| serve(at_leader, Some(leader), write));
        scope.spawn(|| serve(at_follower, None, write));
        let mut client = client;
        let mut latencies = Vec::with_capacity(SENDS);
        for _ in 0..SENDS {
            let begun = Instant::now();
            client.write_all(&[0; ORDER_BYTES])?;
            client.read_exact(&mut [0])?;
            latencies.push(begun.elapsed().as_secs_f64() * 1e3);
        }
        latencies.sort_by(f64::total_cmp);
        Ok(latencies)
    })
}

fn serve(mut previous: TcpStream, mut next: Option<TcpStream>, write: Duration) -> io::Result<()> {
    rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
    let mut order = [0; ORDER_BYTES];
    loop {
        previous.read_exact(&mut order)?;
        next.iter_mut().try_for_each(|next| next.write_all(&order))?;
        thread::sleep(write);
        next.iter_mut().try_for_each(|next| next.read_exact(&mut [0]))?;
        previous.write_all(&[0])?;
    }
}
