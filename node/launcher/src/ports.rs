//! Reserves loopback ports for local clusters that run at the same time.
//!
//! A node must get the same ports again after a restart, so it cannot let the kernel choose them by
//! binding port 0. Instead, the ports from 20,000 upwards are divided into blocks. A cluster locks
//! a block by binding a UDP socket to the block's first port. This lock works across threads,
//! processes and users. It stays in place while the nodes are stopped, and the kernel releases it
//! if its owner dies.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

use anyhow::{bail, ensure};

/// First port of the first block.
const FIRST_PORT: u16 = 20_000;
/// Number of ports in a block, including the first port, which serves as the block's lock.
const BLOCK_PORTS: u16 = 130;
/// Number of blocks. The last block ends below Linux's ephemeral port range (32,768 and above), so
/// that an outgoing connection cannot take the port of a stopped node.
const BLOCKS: u32 = 90;

/// The ports reserved for one cluster. The reservation lasts until this value is dropped, and no
/// port is handed out twice.
#[derive(Debug, Default)]
pub struct Ports {
    locks: Vec<UdpSocket>,
    /// The remaining ports of the most recently locked block.
    unused: Range<u16>,
}

impl Ports {
    /// Reserves `count` consecutive ports that are free for both TCP and UDP, and returns the first.
    ///
    /// Fails if `count` ports do not fit into a block, or if all blocks are in use.
    pub fn reserve(&mut self, count: u16) -> anyhow::Result<u16> {
        ensure!(count < BLOCK_PORTS, "cannot reserve {count} consecutive ports; the maximum is {}", BLOCK_PORTS - 1);
        loop {
            if self.unused.len() < usize::from(count) {
                self.lock_block()?;
            }

            let first = self.unused.start;
            self.unused.start += count;
            if (first..first + count).all(is_free) {
                return Ok(first);
            }
        }
    }

    /// Reserves the HTTP, QUIC and peer addresses of one node, each as `127.0.0.1:PORT`.
    pub fn reserve_node_addresses(&mut self) -> anyhow::Result<[String; 3]> {
        let first = self.reserve(3)?;
        Ok([first, first + 1, first + 2].map(|port| format!("127.0.0.1:{port}")))
    }

    fn lock_block(&mut self) -> anyhow::Result<()> {
        // Each process starts its search at a different block, which makes contention rare.
        for attempt in 0..BLOCKS {
            let block = (std::process::id() + attempt) % BLOCKS;
            let first = FIRST_PORT + block as u16 * BLOCK_PORTS;
            if let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                self.locks.push(lock);
                self.unused = first + 1..first + BLOCK_PORTS;
                return Ok(());
            }
        }
        bail!("all {BLOCKS} blocks of loopback ports from {FIRST_PORT} upwards are in use; stop other local clusters")
    }
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_port_is_reserved_twice_even_while_nothing_listens_on_it() {
        let mut clusters = [Ports::default(), Ports::default()];
        let mut seen = BTreeSet::new();
        // Reserve so many ports that each cluster needs more than one block.
        for _ in 0..BLOCK_PORTS / 2 {
            for ports in &mut clusters {
                for address in ports.reserve_node_addresses().expect("free ports") {
                    assert!(seen.insert(address.clone()), "{address} was reserved twice");
                }
            }
        }
    }

    #[test]
    fn a_port_that_another_program_uses_is_skipped() {
        let mut ports = Ports::default();
        ports.reserve(1).expect("a free port");
        let next = ports.unused.start;
        // Occupy the next port. If binding fails, another program already occupies the port, which
        // serves the test equally well.
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, next));

        assert_ne!(ports.reserve(1).expect("a free port"), next);
    }

    #[test]
    fn a_range_that_does_not_fit_into_a_block_is_an_error() {
        assert!(Ports::default().reserve(BLOCK_PORTS).is_err());
    }
}
