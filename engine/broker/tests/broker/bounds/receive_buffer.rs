//! Tests the receive buffer by which the backlog of a throttled producer is measured.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use millrace_net::{Spinner, TcpAcceptor};
use millrace_runtime::{Kind, run, sleep};

/// More than Linux's initial receive buffer of 128 KiB.
const BACKLOG: usize = 300_000;

#[test]
fn a_grown_buffer_shows_the_whole_backlog() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let acceptor = TcpAcceptor::new(listener, Spinner::new(Duration::ZERO)).unwrap();
    let measured = async {
        let connection = acceptor.accept().await.unwrap();
        connection.grow_receive_buffer();
        std::thread::spawn(move || client.write_all(&vec![0; BACKLOG]));
        loop {
            match connection.sent_by_peer() {
                Some(sent) if sent < BACKLOG as u64 => sleep(Duration::from_millis(5)).await,
                sent => return sent,
            }
        }
    };
    assert_eq!(run(Kind::Uring, measured).unwrap(), Some(BACKLOG as u64));
}
