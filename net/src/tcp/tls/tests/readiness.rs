//! Tests that a reader wakes up for work that does not make its socket readable.

use std::net::TcpListener;
use std::time::Duration;
use std::{io, thread};

use millrace_runtime::Kind;

use super::*;
use crate::runtime::Spinner;
use crate::tcp::TcpConnection;

#[test]
fn a_blocked_handshake_and_buffered_records_wake_the_reader() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut wire = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    wire.set_read_timeout(Some(Duration::from_secs(100)))
        .unwrap();
    let (socket, _) = listener.accept().unwrap();
    // Fill the socket, as the start of a long certificate chain would.
    socket.set_nonblocking(true).unwrap();
    SockRef::from(&socket)
        .set_send_buffer_size(4 << 10)
        .unwrap();
    let mut filled = 0;
    // `MSG_EOR` prevents the kernel from appending to the last segment.
    while let Ok(len) = SockRef::from(&socket).send_with_flags(&[0; 1 << 10], libc::MSG_EOR) {
        filled += len as u64;
    }
    let (mut client, mut hello) = (client(&TLS13, None).unwrap(), Vec::new());
    client.write_tls(&mut hello).unwrap();
    let exchange = move || {
        io::copy(&mut (&wire).take(filled), &mut io::sink()).unwrap();
        let mut stream = rustls::Stream::new(&mut client, &mut wire);
        stream.write_all(b"ab").unwrap();
        stream.write_all(b"cd").unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    };
    let identity = load(&TlsOptions::default()).unwrap();
    let serve = async {
        let server = TcpConnection::join(socket.into(), Spinner::new(Duration::ZERO)).unwrap();
        server.start_tls(&identity, hello[..].into()).unwrap();
        let buffer = &mut BytesMut::with_capacity(4);
        assert_eq!(
            server
                .try_read([ReadBuffer {
                    bytes: buffer,
                    len: 1
                }])
                .unwrap(),
            None
        );
        let client = thread::spawn(exchange);
        while *buffer != "abcd" {
            server.readable().await;
            assert_ne!(
                server
                    .try_read([ReadBuffer {
                        bytes: buffer,
                        len: 1
                    }])
                    .unwrap(),
                Some(0)
            );
        }
        server.shut_down();
        client
    };
    let client = millrace_runtime::run(Kind::Uring, serve).unwrap();
    client.join().unwrap();
}
