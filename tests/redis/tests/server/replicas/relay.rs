//! The network between a master and the replica that it asks to take over. It loses or delays that exchange.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use nokv_testkit::resp::Client;

use super::node::{Node, until};

/// What happens to the first request to take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// It stays in the network, until [`Relay::deliver_late`].
    Request,
    /// It arrives, and its reply is lost.
    Reply,
}

enum Stage {
    Armed(Loss),
    /// The loss has happened, and no new connection gets through.
    Down,
    Up,
    Closed,
}

struct Network {
    stage: Stage,
    delayed: Option<(TcpStream, Vec<u8>)>,
}

pub struct Relay {
    pub at: SocketAddr,
    network: Arc<Mutex<Network>>,
}

impl Relay {
    pub fn to(target: SocketAddr, loss: Loss) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let network = Arc::new(Mutex::new(Network { stage: Stage::Armed(loss), delayed: None }));
        let relay = Self { at: listener.local_addr().unwrap(), network: network.clone() };
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                match network.lock().unwrap().stage {
                    Stage::Closed => return,
                    Stage::Down => continue,
                    Stage::Armed(_) | Stage::Up => {}
                }
                if let Ok(far) = TcpStream::connect(target) {
                    let network = network.clone();
                    std::thread::spawn(move || pass(near, far, &network));
                }
            }
        });
        relay
    }

    /// The setting with which a replica has its master connect through this relay.
    pub fn announcement(&self) -> String {
        format!("replica-announce-port {}", self.at.port())
    }

    /// Starts a switch from `master` through this relay, and waits until the loss has happened.
    pub fn switch(&self, master: &mut Node, options: &str) {
        let command = format!("FAILOVER TO {} {} {options}", self.at.ip(), self.at.port());
        until("the master accepts the switch", || master.ask(&command) == "+OK");
        until("the loss", || matches!(self.network.lock().unwrap().stage, Stage::Down));
    }

    pub fn heal(&self) {
        self.network.lock().unwrap().stage = Stage::Up;
    }

    /// Lets the delayed request arrive, and returns its reply.
    pub fn deliver_late(&self) -> String {
        let (far, request) = self.network.lock().unwrap().delayed.take().unwrap();
        let mut far = Client::over(far);
        far.send_raw(&request).unwrap();
        far.reply()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.network.lock().unwrap().stage = Stage::Closed;
        // Wakes the listener.
        let _ = TcpStream::connect(self.at);
    }
}

/// Copies one connection. Before the loss, that is a handshake, whose replies alternate with its requests.
fn pass(mut near: TcpStream, mut far: TcpStream, network: &Mutex<Network>) -> std::io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    loop {
        let Stage::Armed(loss) = network.lock().unwrap().stage else { break };
        let length = near.read(&mut buffer)?;
        let request = buffer[..length].to_vec();
        if request.is_empty() {
            return Ok(());
        }

        let is_lost = request.ends_with(b"FAILOVER\r\n");
        if is_lost && loss == Loss::Request {
            *network.lock().unwrap() = Network { stage: Stage::Down, delayed: Some((far, request)) };
            return Ok(());
        }
        far.write_all(&request)?;
        let length = far.read(&mut buffer)?;
        if is_lost {
            network.lock().unwrap().stage = Stage::Down;
            return Ok(());
        }
        near.write_all(&buffer[..length])?;
    }

    let copy = |mut from: TcpStream, mut to: TcpStream| {
        let _ = std::io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Both)
    };
    let (from, to) = (far.try_clone()?, near.try_clone()?);
    std::thread::spawn(move || copy(from, to));
    copy(near, far)
}
