//! Mock HTTP and SMTP servers on loopback, with and without TLS.

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// Only a failing test waits this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

/// A server, and the transcript of each connection that sent it anything.
pub(super) struct Server {
    pub(super) port: u16,
    transcripts: Receiver<String>,
}

/// Writes `NAME.pem`, a certificate for `subject`, and returns a server configuration with it.
/// `issuer` names an earlier one.
pub(super) fn certificate(
    folder: &Path,
    name: &str,
    subject: &str,
    issuer: Option<&str>,
) -> Arc<ServerConfig> {
    let mut arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name} \
         -addext subjectAltName={subject} -keyout {name}.key -out {name}.pem"
    );
    if let Some(issuer) = issuer {
        arguments +=
            &format!(" -CA {issuer}.pem -CAkey {issuer}.key -addext basicConstraints=CA:FALSE");
    }
    let output = Command::new("openssl")
        .args(arguments.split(' '))
        .current_dir(folder)
        .output()
        .expect("openssl is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let certificate =
        CertificateDer::from_pem_file(folder.join(format!("{name}.pem"))).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(folder.join(format!("{name}.key"))).expect("a key");
    #[expect(deprecated, reason = "it picks ring, the only provider that is built")]
    let builder = ServerConfig::builder();
    Arc::new(
        builder.with_no_client_auth().with_single_cert(vec![certificate], key).expect("they match"),
    )
}

impl Server {
    /// Responds with 200, no body and `Connection: close`, and closes at once.
    pub(super) fn http(tls: Option<Arc<ServerConfig>>) -> Self {
        Self::start(move |stream, transcript| match &tls {
            Some(tls) => http(encrypted(tls, stream), transcript, "200 OK"),
            None => http(stream, transcript, "200 OK"),
        })
    }

    /// Takes `burst` requests, and then none until it has had no request for a second. Only those
    /// that it takes have a transcript.
    pub(super) fn rate_limited(burst: u32) -> Self {
        let state = Mutex::new((Instant::now(), burst));
        Self::start(move |stream, transcript| {
            let (last, left) = &mut *state.lock().expect("one thread");
            if std::mem::replace(last, Instant::now()).elapsed() >= Duration::from_secs(1) {
                *left = burst;
            }
            if *left == 0 {
                return http(stream, &mut String::new(), "429 Too Many Requests\r\nRetry-After: 1");
            }
            *left -= 1;
            http(stream, transcript, "200 OK")
        })
    }

    /// Offers AUTH always, and STARTTLS if it has a certificate.
    pub(super) fn smtp(tls: Option<Arc<ServerConfig>>) -> Self {
        Self::start(move |mut stream, transcript| {
            stream.write_all(b"220 mock\r\n")?;
            let is_upgraded = smtp(&mut stream, tls.is_some(), transcript)?;
            if let Some(tls) = tls.as_ref().filter(|_| is_upgraded) {
                smtp(encrypted(tls, stream), false, transcript)?;
            }
            Ok(())
        })
    }

    pub(super) fn next(&self) -> String {
        self.transcripts.recv_timeout(PATIENCE).expect("the monitor connects")
    }

    /// The transcripts that are waiting.
    pub(super) fn rest(&self) -> Vec<String> {
        self.transcripts.try_iter().collect()
    }

    fn start(serve: impl Fn(TcpStream, &mut String) -> io::Result<()> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (port, (sender, transcripts)) =
            (listener.local_addr().expect("it is bound").port(), channel());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mut transcript = String::new();
                // A client that rejects the certificate hangs up.
                drop(serve(stream, &mut transcript));
                if !transcript.is_empty() && sender.send(transcript).is_err() {
                    return;
                }
            }
        });
        Self { port, transcripts }
    }
}

fn encrypted(tls: &Arc<ServerConfig>, stream: TcpStream) -> impl Read + Write {
    StreamOwned::new(ServerConnection::new(tls.clone()).expect("a valid configuration"), stream)
}

fn http(stream: impl Read + Write, transcript: &mut String, status: &str) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    while !transcript.ends_with("\r\n\r\n") && stream.read_line(transcript)? > 0 {}
    let length = transcript
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())
        .unwrap_or(0);
    stream.by_ref().take(length).read_to_string(transcript)?;
    stream.get_mut().write_all(
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").as_bytes(),
    )?;
    stream.get_mut().flush()
}

/// Returns whether the client asked for TLS.
fn smtp(stream: impl Read + Write, offers_tls: bool, transcript: &mut String) -> io::Result<bool> {
    let (mut stream, mut is_in_data, mut is_challenged) = (BufReader::new(stream), false, false);
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Ok(false);
        }
        *transcript += &line;
        let reply = match line.trim_end() {
            "." => "250 queued",
            _ if is_in_data => continue,
            "STARTTLS" => "220 ready",
            "DATA" => "354 continue",
            "QUIT" => "221 bye",
            // The challenge in the example of RFC 2195.
            "AUTH CRAM-MD5" => "334 PDE4OTYuNjk3MTcwOTUyQHBvc3RvZmZpY2UucmVzdG9uLm1jaS5uZXQ+",
            line if is_challenged || line.starts_with("AUTH") => "235 accepted",
            line if line.starts_with("EHLO") && offers_tls => {
                "250-mock\r\n250-STARTTLS\r\n250 AUTH PLAIN CRAM-MD5"
            }
            line if line.starts_with("EHLO") => "250-mock\r\n250 AUTH PLAIN CRAM-MD5",
            _ => "250 ok",
        };
        stream.get_mut().write_all(format!("{reply}\r\n").as_bytes())?;
        stream.get_mut().flush()?;
        (is_in_data, is_challenged) = (reply.starts_with("354"), reply.starts_with("334"));
        if reply.starts_with("22") {
            return Ok(reply.starts_with("220"));
        }
    }
}
