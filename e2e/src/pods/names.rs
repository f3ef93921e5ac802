//! A minimal DNS server with IPv4 records that the test controls.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;

/// The port that resolvers ask.
const PORT: u16 = 53;
/// Length of the header.
const HEADER: usize = 12;
/// The type of a question for IPv4 addresses.
const TYPE_A: u16 = 1;
/// Answers with this code say that there is no such name.
const NO_SUCH_NAME: u8 = 3;
/// Seconds for which an answer may be kept, as in Kubernetes.
const KEPT_SECONDS: u32 = 5;

/// The current records. The server runs until the process exits.
#[derive(Clone, Debug, Default)]
pub struct Names {
    known: Arc<Mutex<BTreeMap<String, Ipv4Addr>>>,
    silent: Arc<AtomicBool>,
}

impl Names {
    /// Starts serving on an address of the current thread's machine.
    pub fn serve(address: Ipv4Addr) -> Result<Self> {
        let socket = UdpSocket::bind((address, PORT)).context("listen for questions for names")?;
        let names = Self::default();
        let known = names.clone();
        thread::spawn(move || {
            let mut question = [0; 512];
            while let Ok((length, caller)) = socket.recv_from(&mut question) {
                if known.silent.load(Ordering::Relaxed) {
                    continue;
                }
                if let Some(answer) = known.answer(&question[..length]) {
                    // A client that misses the response may retry.
                    let _ = socket.send_to(&answer, caller);
                }
            }
        });
        Ok(names)
    }

    /// Sets the address of `name`.
    pub fn set(&self, name: &str, address: Ipv4Addr) {
        self.known.lock().insert(name.to_owned(), address);
    }

    /// Removes the record of `name`.
    pub fn remove(&self, name: &str) {
        self.known.lock().remove(name);
    }

    /// Stops responding to queries.
    pub fn fall_silent(&self) {
        self.silent.store(true, Ordering::Relaxed);
    }

    fn answer(&self, question: &[u8]) -> Option<Vec<u8>> {
        let (name, end) = read_name(question)?;
        let kind = u16::from_be_bytes(question.get(end..end + 2)?.try_into().ok()?);
        let known = self.known.lock().get(&name).copied();
        let address = known.filter(|_| kind == TYPE_A);
        let mut answer = question[..2].to_vec();
        let code = if known.is_some() { 0 } else { NO_SUCH_NAME };
        // An answer with authority, to one question.
        answer.extend([0x85, 0x80 | code, 0, 1, 0, u8::from(address.is_some()), 0, 0, 0, 0]);
        answer.extend(question.get(HEADER..end + 4)?);
        if let Some(address) = address {
            // The name of the question, its type and class.
            answer.extend([0xc0, HEADER as u8, 0, 1, 0, 1]);
            answer.extend(KEPT_SECONDS.to_be_bytes());
            answer.extend([0, 4]);
            answer.extend(address.octets());
        }
        Some(answer)
    }
}

/// The name asked for, and where it ends.
fn read_name(question: &[u8]) -> Option<(String, usize)> {
    let mut labels = Vec::new();
    let mut at = HEADER;
    loop {
        let length = usize::from(*question.get(at)?);
        at += 1;
        if length == 0 {
            return Some((labels.join(".").to_ascii_lowercase(), at));
        }
        let label = question.get(at..at + length)?;
        labels.push(String::from_utf8_lossy(label).into_owned());
        at += length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_query_returns_the_address_or_nxdomain() {
        let names = Names::default();
        names.set("a.b", Ipv4Addr::new(10, 1, 2, 3));
        let mut question = vec![7, 9, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, b'A', 1, b'b', 0, 0, 1, 0, 1];
        let answer = names.answer(&question).unwrap();
        assert_eq!(answer[..2], [7, 9]);
        assert_eq!((answer[3] & 15, answer[7]), (0, 1));
        assert!(answer.ends_with(&[0, 4, 10, 1, 2, 3]));
        question[18] = 28;
        let no_such_type = names.answer(&question).unwrap();
        assert_eq!((no_such_type[3] & 15, no_such_type[7]), (0, 0));
        names.remove("a.b");
        assert_eq!(names.answer(&question).unwrap()[3] & 15, NO_SUCH_NAME);
        assert_eq!(names.answer(&question[..14]), None);
    }
}
