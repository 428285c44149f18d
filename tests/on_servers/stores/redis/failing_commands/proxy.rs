//! A proxy that makes one command of the scripts fail, and records what they publish.

use std::io::{self, BufRead, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread;

/// The server's key that counts the scripts' commands down. The command that brings it to zero fails.
pub(super) const COUNTDOWN: &str = "lockattr:countdown";
/// The server's list of the messages that have reached a subscriber.
pub(super) const MESSAGES: &str = "lockattr:messages";

/// Shadows `redis` for the script that follows. It is one line, since errors find their command by its line.
fn prelude() -> String {
    format!(
        "local real = redis \
         local is_armed = real.call('EXISTS', '{COUNTDOWN}') == 1 \
         local function wrap(run) return function(name, ...) \
           if is_armed and real.call('DECR', '{COUNTDOWN}') == 0 then return run(name) end \
           if name ~= 'PUBLISH' then return run(name, ...) end \
           local reached = run(name, ...) \
           if type(reached) == 'number' and reached > 0 then real.call('RPUSH', '{MESSAGES}', select(2, ...)) end \
           return reached \
         end end \
         local redis = {{call = wrap(real.call), pcall = wrap(real.pcall)}} "
    )
}

pub(super) fn start(server_port: u16) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();

    thread::spawn(move || {
        for client in listener.incoming() {
            let client = client.unwrap();
            let server = TcpStream::connect((Ipv4Addr::LOCALHOST, server_port)).unwrap();
            client.set_nodelay(true).unwrap();
            server.set_nodelay(true).unwrap();

            let mut responses = server.try_clone().unwrap();
            let mut receiver = client.try_clone().unwrap();
            thread::spawn(move || io::copy(&mut responses, &mut receiver));
            thread::spawn(move || forward_requests(client, server));
        }
    });
    address
}

fn forward_requests(client: TcpStream, mut server: TcpStream) -> Option<()> {
    let mut client = BufReader::new(client);
    loop {
        let mut words = read_request(&mut client)?;
        match &words[0][..] {
            // An unknown hash makes the store send the script's text.
            b"EVALSHA" => words[1] = vec![b'0'; 40],
            b"EVAL" => words[1] = [prelude().as_bytes(), &words[1]].concat(),
            _ => {}
        }
        server.write_all(&redis::Cmd::new().arg(words).get_packed_command()).ok()?;
    }
}

fn read_request(client: &mut impl BufRead) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    for _ in 0..read_length(client)? {
        let length = read_length(client)?;
        let mut word = vec![0; length + "\r\n".len()];
        client.read_exact(&mut word).ok()?;
        word.truncate(length);
        words.push(word);
    }
    Some(words)
}

fn read_length(client: &mut impl BufRead) -> Option<usize> {
    let mut line = String::new();
    client.read_line(&mut line).ok()?;
    line.get(1..)?.trim_end().parse().ok()
}
