//! An HTTP proxy in front of the emulator, through which a test plays what AWS does and the emulator does not.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use lockattr::Locker;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use crate::servers::dynamodb::url;

/// Answers a request, or returns `None` to close the connection.
type Rule = Arc<dyn Fn(Request) -> Option<Response> + Send + Sync>;

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) head: String,
    pub(crate) action: String,
    pub(crate) body: Value,
}

pub(crate) struct Response {
    status: u16,
    pub(crate) body: Value,
    pub(crate) date: Option<Timestamp>,
}

#[derive(Clone)]
pub(crate) struct Gateway {
    address: SocketAddr,
    rule: Arc<Mutex<Rule>>,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Gateway {
    /// It forwards every request, until it is given a rule.
    pub(crate) fn start() -> Self {
        Self::start_with_tls(None)
    }

    pub(super) fn start_with_tls(tls: Option<Arc<ServerConfig>>) -> Self {
        // Started here, or the first request would wait for it.
        super::server();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let rule: Rule = Arc::new(|request| Some(request.forward()));
        let gateway = Self {
            address: listener.local_addr().unwrap(),
            rule: Arc::new(Mutex::new(rule)),
            requests: Arc::default(),
        };

        let acceptor = gateway.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let gateway = acceptor.clone();
                let tls = tls.clone().map(|config| ServerConnection::new(config).unwrap());
                // A client that has left causes an error.
                std::thread::spawn(move || match tls {
                    Some(tls) => gateway.serve(StreamOwned::new(tls, client)),
                    None => gateway.serve(client),
                });
            }
        });
        gateway
    }

    pub(crate) fn play(&self, rule: impl Fn(Request) -> Option<Response> + Send + Sync + 'static) {
        *self.rule.lock().unwrap() = Arc::new(rule);
    }

    /// Answers the next requests for `action` with these responses.
    pub(super) fn inject(&self, action: &'static str, responses: impl IntoIterator<Item = Response>) {
        let responses = Mutex::new(Vec::from_iter(responses).into_iter());
        self.play(move |request| {
            let injected = if request.action == action { responses.lock().unwrap().next() } else { None };
            injected.or_else(|| Some(request.forward()))
        });
    }

    /// Changes each of the emulator's responses.
    pub(super) fn edit(&self, change: impl Fn(&mut Response) + Send + Sync + 'static) {
        self.play(move |request| {
            let mut response = request.forward();
            change(&mut response);
            Some(response)
        });
    }

    pub(crate) fn url(&self, table: &str) -> String {
        url(self.address, table)
    }

    pub(super) async fn connect(&self) -> Locker {
        Locker::connect(&self.url("locks")).await.unwrap()
    }

    /// The requests since the last call.
    pub(super) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }

    pub(super) fn take_actions(&self) -> Vec<String> {
        self.take_requests().into_iter().map(|request| request.action).collect()
    }

    fn serve(&self, client: impl Read + Write) -> io::Result<()> {
        let mut client = BufReader::new(client);
        loop {
            let (head, body) = read_message(&mut client)?;
            let action = header(&head, "x-amz-target").unwrap().replace("DynamoDB_20120810.", "");
            let request = Request { head, action, body };
            self.requests.lock().unwrap().push(request.clone());

            let rule = Arc::clone(&self.rule.lock().unwrap());
            let Some(response) = rule(request) else { return Ok(()) };
            client.get_mut().write_all(response.to_http().as_bytes())?;
        }
    }
}

impl Request {
    pub(crate) fn forward(&self) -> Response {
        let body = self.body.to_string();
        let head: Vec<_> = self
            .head
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with("content-length"))
            .collect();
        let message = format!("{}\r\ncontent-length: {}\r\n\r\n{body}", head.join("\r\n"), body.len());

        let mut server = TcpStream::connect(super::server()).unwrap();
        server.write_all(message.as_bytes()).unwrap();
        let (head, body) = read_message(&mut BufReader::new(server)).unwrap();
        Response::new(head.split(' ').nth(1).unwrap().parse().unwrap(), body)
    }
}

impl Response {
    pub(super) fn new(status: u16, body: Value) -> Self {
        Self { status, body, date: Some(Timestamp::now()) }
    }

    pub(crate) fn error(status: u16, name: &str, message: &str) -> Self {
        Self::new(
            status,
            json!({"__type": format!("com.amazonaws.dynamodb.v20120810#{name}"), "message": message}),
        )
    }

    fn to_http(&self) -> String {
        let print =
            |date| format!("date: {}\r\n", DateTimePrinter::new().timestamp_to_rfc9110_string(date).unwrap());
        let date = self.date.as_ref().map_or_default(print);
        let body = self.body.to_string();
        format!("HTTP/1.1 {} -\r\n{date}content-length: {}\r\n\r\n{body}", self.status, body.len())
    }
}

pub(super) fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().filter_map(|line| line.split_once(": "));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

fn read_message(reader: &mut impl BufRead) -> io::Result<(String, Value)> {
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}

    let length = header(&head, "content-length").ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body)?;
    Ok((head, serde_json::from_slice(&body)?))
}
