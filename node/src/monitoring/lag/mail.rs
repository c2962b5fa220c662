//! Sends notifications by SMTP. A login is sent only over TLS, and only to a server whose
//! certificate has been accepted.

use super::notifier::{AuthType, Mail, Security};
use super::template::Rendered;
use anyhow::{Context as _, Result, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use klamm_net::tls::Trust;
use lettre::Message;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{SmtpConnection, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use std::time::Duration;

/// The port on which TLS starts before SMTP does (RFC 8314).
const IMPLICIT_TLS_PORT: u16 = 465;

/// A mail relay.
#[derive(Debug)]
pub(super) struct Relay {
    mail: Mail,
    auth_type: Option<AuthType>,
    trust: Trust,
    timeout: Duration,
}

impl Relay {
    pub(super) fn new(mail: Mail, security: &Security, timeout: Duration) -> Result<Self> {
        // Without a login, mail also goes to a relay that has no STARTTLS, so refusing an
        // unverified one would protect nothing (RFC 7435).
        let is_opportunistic =
            mail.login.is_none() && security.extra_ca.is_none() && mail.port != IMPLICIT_TLS_PORT;
        let trust =
            Trust::new(security.extra_ca.as_deref(), security.noverify || is_opportunistic)?;
        Ok(Self { mail, auth_type: security.auth_type, trust, timeout })
    }

    /// Sends a rendered template. Blocks.
    pub(super) fn send(&self, text: &Rendered) -> Result<()> {
        let message = compose(&self.mail, text)?;
        // A reply of several lines must not split the log line.
        // Without `{:#}`: lettre's messages already include their causes.
        self.deliver(&message).map_err(|e| {
            anyhow!(
                "{}:{}: {}",
                self.mail.server,
                self.mail.port,
                e.to_string().replace(['\r', '\n'], " ")
            )
        })
    }

    fn deliver(&self, message: &Message) -> Result<()> {
        let (server, hello) = (self.mail.server.trim_matches(['[', ']']), ClientId::default());
        // lettre takes no verifier of ours. It checks the handshake's signature; the chain is
        // checked below, before anything but EHLO is sent.
        let tls = TlsParameters::builder(server.to_owned())
            .dangerous_accept_invalid_certs(true)
            .build_rustls()?;
        let implicit = (self.mail.port == IMPLICIT_TLS_PORT).then_some(&tls);
        let mut connection = SmtpConnection::connect(
            (server, self.mail.port),
            Some(self.timeout),
            &hello,
            implicit,
            None,
        )?;
        if connection.can_starttls() {
            connection.starttls(&tls, &hello)?;
        }
        if connection.is_encrypted() {
            self.trust.verify_chain(server, connection.certificate_chain()?)?;
        }
        if let Some((username, password)) = &self.mail.login {
            if !connection.is_encrypted() {
                bail!("the server does not offer STARTTLS; refusing to send the login without TLS");
            }
            self.log_in(&mut connection, username, password)?;
        }
        connection.send(message.envelope(), &message.formatted())?;
        // The message has been accepted, whatever the reply to QUIT.
        drop(connection.quit());
        Ok(())
    }

    fn log_in(
        &self,
        connection: &mut SmtpConnection,
        username: &str,
        password: &str,
    ) -> Result<()> {
        let mechanisms: &[Mechanism] = match self.auth_type {
            None => &[Mechanism::Plain, Mechanism::Login],
            Some(AuthType::Plain) => &[Mechanism::Plain],
            Some(AuthType::Login) => &[Mechanism::Login],
            Some(AuthType::CramMd5) => {
                let challenge = connection.command("AUTH CRAM-MD5\r\n")?;
                let challenge = BASE64.decode(challenge.first_word().unwrap_or_default())?;
                connection.command(format!(
                    "{}\r\n",
                    BASE64.encode(cram_md5(username, password, &challenge)?)
                ))?;
                return Ok(());
            }
        };
        connection.auth(mechanisms, &Credentials::new(username.to_owned(), password.to_owned()))?;
        Ok(())
    }
}

/// The response to a CRAM-MD5 challenge (RFC 2195), which lettre does not implement.
fn cram_md5(username: &str, password: &str, challenge: &[u8]) -> Result<String, ErrorStack> {
    let key = PKey::hmac(password.as_bytes())?;
    let hmac = Signer::new(MessageDigest::md5(), &key)?.sign_oneshot_to_vec(challenge)?;
    Ok(format!("{username} {}", hmac.iter().map(|byte| format!("{byte:02x}")).collect::<String>()))
}

/// Builds the message. As in Burrow, the first line is `Subject: …`, and a `Content-Type: …` line
/// sets the type of the body. Only the template's own text can start such a line, never a value.
fn compose(mail: &Mail, text: &Rendered) -> Result<Message> {
    let mut lines = text.lines().into_iter();
    let subject = lines
        .next()
        .and_then(|line| line.header("Subject"))
        .context("the template must begin with `Subject: `")?;
    let (mut media_type, mut body) = ("text/plain".to_owned(), Vec::new());
    for line in lines {
        if let Some(value) = line.header("Content-Type") {
            media_type = value.split(';').next().unwrap_or_default().trim().to_lowercase();
        } else if line.header("MIME-Version").is_none() {
            body.push(line);
        }
    }
    let body: Vec<_> = body
        .iter()
        .map(|line| if media_type == "text/html" { line.html() } else { line.plain() })
        .collect();
    let content_type = ContentType::parse(&format!("{media_type}; charset=utf-8"))
        .map_err(|e| anyhow!("invalid Content-Type: {e}"))?;
    let message = mail
        .to
        .iter()
        .fold(Message::builder().from(mail.from.clone()), |message, to| message.to(to.clone()));
    let message = message
        .subject(subject)
        .header(lettre::message::header::MIME_VERSION_1_0)
        .header(content_type);
    message
        .body(body.join("\n").trim_start_matches(['\r', '\n']).to_owned())
        .map_err(|e| anyhow!("{e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cram_md5_matches_the_example_of_rfc_2195() {
        let response =
            cram_md5("tim", "tanstaaftanstaaf", b"<1896.697170952@postoffice.reston.mci.net>")
                .unwrap();
        assert_eq!(response, "tim b913a602c7eda7a495b4e6e7334d3890");
    }
}
