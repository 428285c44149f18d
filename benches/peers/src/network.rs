//! A loopback proxy that simulates a network by delaying each request.

use std::io::{self, Read as _, Write as _};
use std::net::{self, Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use lockattr_peers::Failure;
use lockattr_peers::job::now;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::servers::proxy;

/// The round trip within a data centre.
pub(crate) const NEAR: Duration = Duration::from_micros(200);
/// The round trip between the zones of a region.
pub(crate) const FAR: Duration = Duration::from_millis(2);
/// The round trip between nearby regions.
pub(crate) const DISTANT: Duration = Duration::from_millis(10);

/// Starts a proxy on its own thread, where it runs until the process exits.
pub(crate) fn start(upstream: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let address =
        runtime.block_on(proxy::start(upstream, move |client, server| forward(client, server, delay)))?;
    thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(address)
}

/// Keeps reading while requests are delayed, so that the delays of pipelined requests overlap.
async fn forward(mut client: TcpStream, mut server: TcpStream, delay: Duration) -> Result<(), Failure> {
    let ((mut requests, mut to_client), (mut responses, mut to_server)) = (client.split(), server.split());
    let (sender, mut in_flight) = mpsc::unbounded_channel();
    let receive = async move {
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = requests.read(&mut buffer).await? {
            sender.send((Duration::from_nanos(now()) + delay, buffer[..length].to_vec()))?;
        }
        Ok::<_, Failure>(())
    };
    let deliver = async {
        // Tokio's timers round up to whole milliseconds, which would turn 2 ms into 3.
        #[expect(deprecated, reason = "sound for an `OwnedFd`, and the replacement is `unsafe`")]
        let timer = AsyncFd::new(timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?)?;
        while let Some((due, bytes)) = in_flight.recv().await {
            while Duration::from_nanos(now()) < due {
                let once = Itimerspec { it_interval: Timespec::default(), it_value: due.try_into()? };
                timerfd_settime(&timer, TimerfdTimerFlags::ABSTIME, &once)?;
                timer.readable().await?.clear_ready();
            }
            to_server.write_all(&bytes).await?;
        }
        Ok(to_server.shutdown().await?)
    };
    let respond = async {
        tokio::io::copy(&mut responses, &mut to_client).await?;
        Ok(to_client.shutdown().await?)
    };
    tokio::try_join!(receive, deliver, respond).map(drop)
}

/// Measures how much an idle proxy adds to the median round trip to an echo server.
pub(crate) fn added_delay(delay: Duration) -> io::Result<Duration> {
    let listener = net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let echo = listener.local_addr()?;
    thread::spawn(move || {
        for stream in listener.incoming().take(2).flatten() {
            io::copy(&mut &stream, &mut &stream).ok();
        }
    });
    Ok(round_trip(start(echo, delay)?)?.saturating_sub(round_trip(echo)?))
}

fn round_trip(echo: SocketAddr) -> io::Result<Duration> {
    let mut stream = net::TcpStream::connect(echo)?;
    let mut samples = [Duration::ZERO; 51];
    for sample in &mut samples {
        let start = Instant::now();
        stream.write_all(&[0])?;
        stream.read_exact(&mut [0])?;
        *sample = start.elapsed();
    }
    samples.sort_unstable();
    Ok(samples[samples.len() / 2])
}
