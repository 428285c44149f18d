//! An HTTP proxy that logs the requests to the server, and may answer them itself.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use crate::servers::s3::url;

pub(crate) struct Gateway {
    address: SocketAddr,
    methods: Arc<Mutex<Vec<String>>>,
}

impl Gateway {
    /// `intercept` gets the head of each request, and returns a response, or `None` to forward it.
    pub(crate) fn start(mut intercept: impl FnMut(&str) -> Option<String> + Send + 'static) -> Self {
        let (listener, server) = (TcpListener::bind("127.0.0.1:0").unwrap(), super::server());
        let gateway = Self { address: listener.local_addr().unwrap(), methods: Arc::default() };
        let methods = Arc::clone(&gateway.methods);
        let mut serve = move |mut client: TcpStream| -> io::Result<()> {
            let (head, body) = read_request(&client)?;
            let method = if head.contains("list-type") { Some("LIST") } else { head.split(' ').next() };
            methods.lock().unwrap().extend(method.map(str::to_owned));
            if let Some(response) = intercept(&head) {
                return client.write_all(response.as_bytes());
            }
            let mut server = TcpStream::connect(server)?;
            server
                .write_all(&[head.trim_end().as_bytes(), b"\r\nconnection: close\r\n\r\n", &body].concat())?;
            io::copy(&mut server, &mut client).map(drop)
        };
        // A client that has given up causes an error.
        std::thread::spawn(move || listener.incoming().for_each(|client| drop(client.and_then(&mut serve))));
        gateway
    }

    pub(crate) fn url(&self, prefix: &str) -> String {
        url(self.address, &format!("locks/{prefix}"))
    }

    /// The methods of the requests since the last call.
    pub(super) fn take_methods(&self) -> Vec<String> {
        std::mem::take(&mut self.methods.lock().unwrap())
    }
}

pub(crate) fn response(status: u16, code: &str, message: &str) -> String {
    format!(
        "HTTP/1.1 {status} -\r\netag: \"1\"\r\nconnection: close\r\n\r\n<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    )
}

fn read_request(client: &TcpStream) -> io::Result<(String, Vec<u8>)> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    Ok((head, body))
}
