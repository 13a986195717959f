//! The HTTP server behind `--listen`. No client can delay or end the job: request bodies are never
//! read, and headers, time and connections are limited.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, bounded};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::cli::Failure;
use crate::db::threads;

/// Open connections. A new one evicts the oldest, so stalled clients cannot lock others out.
const CONNECTIONS_MAX: usize = 32;
/// The request line and headers of one request.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// The lifetime of a connection, which serves one request.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the end of the job waits for a response that is being read from the database.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(1);
/// The wait after `accept` fails, as it does when descriptors run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const PLAIN: &str = "text/plain; charset=UTF-8";

/// Returns the body and the content type for a path; `None` if there is no such page.
pub(super) type Routes =
    dyn Fn(&str) -> Result<Option<(String, &'static str)>, Failure> + Send + Sync;

/// A running server; stops when dropped.
pub(super) struct Server {
    stop: Option<oneshot::Sender<()>>,
    /// Disconnects when the server's thread ends.
    ended: Receiver<()>,
}

impl Server {
    pub fn start(address: SocketAddr, routes: Arc<Routes>) -> Result<Self, Failure> {
        let bind = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let listener = runtime.block_on(TcpListener::bind(address))?;
            Ok((runtime, listener))
        };
        let (runtime, listener) = bind().map_err(|error: std::io::Error| {
            Failure::refused(format!(
                "cannot listen at {address}: {error}; give another address with --listen"
            ))
        })?;
        let ((stop, stopped), (running, ended)) = (oneshot::channel(), bounded(0));
        threads::detached(move || {
            runtime.spawn(accept(listener, routes));
            // The sender is only ever dropped.
            let _ = runtime.block_on(stopped);
            drop((runtime, running));
        })?;
        Ok(Self { stop: Some(stop), ended })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop = None;
        // The thread ends with the process if it is still waiting for a database lock.
        let _ = self.ended.recv_timeout(SHUTDOWN_TIME_MAX);
    }
}

async fn accept(listener: TcpListener, routes: Arc<Routes>) {
    let mut connections = VecDeque::<JoinHandle<()>>::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS_MAX
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
            // Its descriptor is closed once the task has ended.
            let _ = oldest.await;
        }
        connections.push_back(tokio::spawn(serve(stream, Arc::clone(&routes))));
    }
}

async fn serve(stream: TcpStream, routes: Arc<Routes>) {
    // Pages are built on the server's only thread, so clients can occupy one core at most.
    let service =
        service_fn(|request| std::future::ready(Ok::<_, Infallible>(respond(&request, &*routes))));
    let connection = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    // A client's errors are of no concern to the job.
    let _ = tokio::time::timeout(CONNECTION_TIME_MAX, connection).await;
}

fn respond(request: &Request<Incoming>, routes: &Routes) -> Response<Full<Bytes>> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let (status, text, kind) = match is_read.then(|| routes(request.uri().path())) {
        Some(Ok(Some((text, kind)))) => (StatusCode::OK, text, kind),
        Some(Ok(None)) => {
            (StatusCode::NOT_FOUND, "not found; try / or /metrics\n".to_owned(), PLAIN)
        }
        Some(Err(failure)) => (StatusCode::SERVICE_UNAVAILABLE, failure.message, PLAIN),
        None => {
            (StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n".to_owned(), PLAIN)
        }
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    for (name, value) in [
        (header::CONTENT_TYPE, kind),
        (header::ALLOW, "GET, HEAD"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
