//! A scripted HTTP server on loopback, which tests use as a server or as a proxy.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// A server that responds only during a call to [`FakeServer::serve`].
pub struct FakeServer {
    listener: TcpListener,
    /// The server's address, as `localhost:PORT`.
    pub address: String,
}

impl FakeServer {
    /// Listens on a free port.
    pub async fn bind() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = format!("localhost:{}", listener.local_addr().expect("an address").port());
        Self { listener, address }
    }

    /// Serves requests until `client` completes, and returns its output and the head of each request.
    ///
    /// Each of the `responses` is a status with optional headers. They are used in a cycle.
    pub async fn serve<T>(&self, responses: &[&str], client: impl Future<Output = T>) -> (T, Vec<String>) {
        let mut requests = Vec::new();
        let server = async {
            for response in responses.iter().cycle() {
                let (mut stream, _) = self.listener.accept().await.expect("a connection");
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.expect("a request"));
                }
                requests.push(String::from_utf8_lossy(&head).into_owned());

                let response = format!("HTTP/1.1 {response}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
                stream.write_all(response.as_bytes()).await.expect("the client waits");
                // Closing a socket that has unread data would reset the connection.
                let _ = stream.read_to_end(&mut head).await;
            }
        };
        let output = tokio::select! {
            output = client => output,
            () = server => panic!("the script has no responses"),
        };
        (output, requests)
    }
}

/// Parses environment variables that are written as `NAME=VALUE NAME=VALUE`.
pub fn environment(text: &str) -> Vec<(String, String)> {
    let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
