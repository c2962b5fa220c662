//! The `[notifier.X]` sections of the monitor's configuration, with Burrow's names and defaults.

use super::config::Groups;
use super::section::Section;
use crate::monitoring::http::Method;
use crate::monitoring::http::client::{has_login, header_map, is_exposed, origin};
use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use klamm_client::lag::Status;
use klamm_client::lag::notify::Rules;
use lettre::message::{Mailbox, Mailboxes};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// What is shown in place of a value that may be a secret.
const HIDDEN: &str = "[hidden]";
/// Where a relay listens unless told.
const SMTP_PORT: u16 = 25;

/// A receiver of notifications, in Burrow's words.
#[derive(Clone)]
pub struct Hook {
    /// What it is called.
    pub name: String,
    /// `interval`: how often the groups are judged for it.
    pub interval: Duration,
    /// When it is notified.
    pub rules: Rules,
    /// Of which groups.
    pub groups: Groups,
    /// How it is reached.
    pub way: Way,
    /// `template-open`: the template file for an alert; without one, a default is used.
    pub template_open: Option<PathBuf>,
    /// `template-close`: the same when it is well again.
    pub template_close: Option<PathBuf>,
    /// `extras`: values of the operator's for the templates.
    pub extras: BTreeMap<String, String>,
    /// `timeout`
    pub timeout: Duration,
}

/// How a receiver is reached.
#[derive(Clone)]
pub enum Way {
    /// `class-name = "http"`
    Http {
        /// For an alert.
        open: Call,
        /// When it is again; as before where it is none.
        close: Option<Call>,
        /// `headers`
        headers: BTreeMap<String, String>,
    },
    /// `class-name = "email"`
    Email(Mail),
}

/// A request.
#[derive(Clone)]
pub struct Call {
    /// `method-…`
    pub method: Method,
    /// `url-…`, a template.
    pub url: String,
}

/// The sender and recipients of email.
#[derive(Clone)]
pub struct Mail {
    /// `server`: a relay that speaks SMTP.
    pub server: String,
    /// `port`
    pub port: u16,
    /// `username` and `password`, where it wants some.
    pub login: Option<(String, String)>,
    /// `from`
    pub from: Mailbox,
    /// `to`: one or more, with commas between.
    pub to: Mailboxes,
}

/// How a notifier verifies its server and logs in.
#[derive(Clone, Debug, Default)]
pub(super) struct Security {
    pub(super) extra_ca: Option<PathBuf>,
    pub(super) noverify: bool,
    /// `None`: PLAIN or LOGIN, whichever the server offers.
    pub(super) auth_type: Option<AuthType>,
}

/// An SMTP authentication mechanism.
#[derive(Clone, Copy, Debug)]
pub(super) enum AuthType {
    Plain,
    Login,
    CramMd5,
}

impl AuthType {
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Login => "login",
            Self::CramMd5 => "crammd5",
        }
    }

    fn read(section: &mut Section<'_>) -> Result<Option<Self>> {
        let Some(name) = section.text("auth-type")? else { return Ok(None) };
        let known = [Self::Plain, Self::Login, Self::CramMd5]
            .into_iter()
            .find(|known| known.name().eq_ignore_ascii_case(&name));
        known
            .map(Some)
            .ok_or_else(|| section.error("`auth-type` must be \"plain\", \"login\" or \"crammd5\""))
    }
}

/// Reads one section; `None` for the class that sends nothing.
pub(super) fn read(name: &str, mut section: Section<'_>) -> Result<Option<(Hook, Security)>> {
    let interval =
        section.seconds("interval")?.unwrap_or(Duration::from_secs(60)).max(Duration::from_secs(1));
    let rules = read_rules(&mut section, interval)?;
    let way = match section.text("class-name")?.as_deref() {
        None | Some("http") => read_http(&mut section, rules.send_close)?,
        Some("email") => Way::Email(read_mail(&mut section)?),
        Some("null") => return Ok(None),
        Some(other) => {
            return Err(
                section.error(format!("`class-name = {other:?}`: expected \"http\" or \"email\""))
            );
        }
    };
    let hook = Hook {
        name: name.to_owned(),
        interval,
        rules,
        groups: Groups::read(&mut section)?,
        way,
        template_open: section.text("template-open")?.map(PathBuf::from),
        template_close: section.text("template-close")?.map(PathBuf::from),
        extras: section.map("extras")?,
        timeout: section
            .seconds("timeout")?
            .filter(|timeout| !timeout.is_zero())
            .unwrap_or(Duration::from_secs(5)),
    };
    let extra_ca = section.text("extra-ca")?.map(PathBuf::from);
    let security = Security {
        extra_ca,
        noverify: section.flag("noverify")?,
        auth_type: AuthType::read(&mut section)?,
    };
    section.ignore(&["keepalive", "disable-http-keepalive"]);
    section.finish()?;
    Ok(Some((hook, security)))
}

fn read_rules(section: &mut Section<'_>, interval: Duration) -> Result<Rules> {
    let threshold =
        match section.number::<u8>("threshold", "1 (OK), 2 (WARN) or 3 (ERR)")?.unwrap_or(2) {
            0 | 1 => Status::Ok,
            2 => Status::Warn,
            3 => Status::Err,
            higher => {
                section.warn(format!(
                    "no group's status reaches `threshold = {higher}`; using 3 (ERR)"
                ));
                Status::Err
            }
        };
    let send_interval = section.seconds("send-interval")?.unwrap_or(interval);
    Ok(Rules {
        threshold,
        send_interval,
        send_close: section.flag("send-close")?,
        send_once: section.flag("send-once")?,
    })
}

fn read_http(section: &mut Section<'_>, send_close: bool) -> Result<Way> {
    let url_open =
        section.text("url-open")?.ok_or_else(|| section.error("`url-open` is missing"))?;
    let url_close = section.text("url-close")?.unwrap_or_else(|| url_open.clone());
    let (method_open, method_close) = (section.text("method-open")?, section.text("method-close")?);
    let login = read_login(section)?;
    let mut headers = section.map("headers")?;
    let has_authorization =
        header_map(&headers).map_err(|why| section.error(why))?.contains_key("authorization");
    let call = |which: &str, url: String, method: Option<String>| {
        if !url
            .split_once("://")
            .is_some_and(|(scheme, _)| matches!(scheme.to_lowercase().as_str(), "http" | "https"))
        {
            return Err(section.error(format!("`url-{which}` must begin with http:// or https://")));
        }
        if is_exposed(&url) && (login.is_some() || has_login(&url)) {
            return Err(section.error(format!(
                "`url-{which}`: refusing to send a login without TLS; use https://"
            )));
        }
        if is_exposed(&url) && has_authorization {
            section.warn(format!(
                "`url-{which}`: the Authorization header is sent without TLS; use https://"
            ));
        }
        let method = method.as_deref().unwrap_or("POST").parse();
        Ok(Call {
            method: method
                .map_err(|_| section.error(format!("`method-{which}` is not an HTTP method")))?,
            url,
        })
    };
    let open = call("open", url_open, method_open)?;
    let close = send_close.then(|| call("close", url_close, method_close)).transpose()?;
    if let Some((username, password)) = login.filter(|_| !has_authorization) {
        headers.insert(
            "Authorization".to_owned(),
            format!("Basic {}", BASE64.encode(format!("{username}:{password}"))),
        );
    }
    Ok(Way::Http { open, close, headers })
}

fn read_mail(section: &mut Section<'_>) -> Result<Mail> {
    let server = section.text("server")?.ok_or_else(|| {
        section.error("`server` is missing; set it to the host name of an SMTP relay")
    })?;
    let (from, to) =
        (section.text("from")?.unwrap_or_default(), section.text("to")?.unwrap_or_default());
    let from = from.parse().map_err(|e| {
        section.error(format!(
            "`from = {from:?}`: {e}; expected an address such as someone@example.org"
        ))
    })?;
    let receivers = to.parse().ok().filter(|to: &Mailboxes| to.iter().next().is_some());
    let to = receivers.ok_or_else(|| {
        section.error(format!(
            "`to = {to:?}`: expected comma-separated addresses such as someone@example.org"
        ))
    })?;
    Ok(Mail {
        server,
        port: section.number("port", "a port number")?.unwrap_or(SMTP_PORT),
        login: read_login(section)?,
        from,
        to,
    })
}

fn read_login(section: &mut Section<'_>) -> Result<Option<(String, String)>> {
    let password = section.text("password")?.unwrap_or_default();
    Ok(section.text("username")?.map(|username| (username, password)))
}

impl Hook {
    /// The notifier as `/v3/config/notifier/NAME` shows it: in Burrow's names, but without URL
    /// paths or the values of `extras`, which often are keys.
    pub(super) fn shown(&self, security: &Security) -> Value {
        let path = |path: &Option<PathBuf>| {
            path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
        };
        let mut shown = match &self.way {
            Way::Http { open, close, .. } => json!({
                "class-name": "http",
                "timeout": self.timeout.as_secs(),
                "keepalive": 0,
                "url-open": open.shown_url(),
                "url-close": close.as_ref().map(Call::shown_url).unwrap_or_default(),
                "method-open": open.method.as_str(),
                "method-close": close.as_ref().map_or("", |close| close.method.as_str()),
            }),
            Way::Email(mail) => json!({
                "class-name": "email",
                "server": mail.server,
                "port": mail.port,
                "auth-type": security.auth_type.map_or("", AuthType::name),
                "username": mail.login.as_ref().map_or("", |(username, _)| username.as_str()),
                "from": mail.from.to_string(),
                "to": mail.to.to_string(),
            }),
        };
        shown["group-allowlist"] = json!(self.groups.allowlist());
        shown["interval"] = json!(self.interval.as_secs());
        shown["threshold"] = json!(self.rules.threshold.number());
        shown["template-open"] = json!(path(&self.template_open));
        shown["template-close"] = json!(path(&self.template_close));
        shown["extra"] = self.extras.keys().map(|name| (name.clone(), HIDDEN)).collect();
        shown["send-close"] = json!(self.rules.send_close);
        shown["extra-ca"] = json!(path(&security.extra_ca));
        shown["noverify"] = json!(security.noverify.to_string());
        shown
    }
}

impl Call {
    fn shown_url(&self) -> String {
        let origin = origin(&self.url);
        if self.url.trim_end_matches('/') == origin {
            self.url.clone()
        } else {
            format!("{origin}/{HIDDEN}")
        }
    }
}

impl fmt::Debug for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hook")
            .field("name", &self.name)
            .field("rules", &self.rules)
            .field("way", &self.way)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http { open, close, .. } => f
                .debug_struct("Http")
                .field("open", open)
                .field("close", close)
                .finish_non_exhaustive(),
            Self::Email(mail) => f.debug_tuple("Email").field(mail).finish(),
        }
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call")
            .field("method", &self.method)
            .field("url", &self.shown_url())
            .finish()
    }
}

impl fmt::Debug for Mail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mail")
            .field("server", &self.server)
            .field("port", &self.port)
            .field("to", &self.to)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    #[test]
    fn notifiers_are_burrows() {
        let hook = |more: &str| {
            let text = format!(
                "[cluster.local]\nservers = ['127.0.0.1:9092']\n[notifier.x]\nurl-open = 'http://a/'\n{more}"
            );
            Config::parse(&text).map(|mut config| config.hooks.remove(0))
        };
        let least = hook("").expect("enough");
        let methods = |way: &Way| match way {
            Way::Http { open, close, .. } => {
                (Some(open.method.clone()), close.as_ref().map(|close| close.method.clone()))
            }
            Way::Email(_) => (None, None),
        };
        assert_eq!(
            (least.rules, least.interval, methods(&least.way)),
            (Rules::default(), Duration::from_secs(60), (Some(Method::POST), None))
        );
        let more = "class-name = 'http'\ninterval = 30\nthreshold = 3\nsend-close = true\nurl-close = 'http://b'\nmethod-close = 'DELETE'\ngroup-denylist = 'test'";
        let full = hook(more).expect("good");
        let rules = Rules {
            threshold: Status::Err,
            send_interval: Duration::from_secs(30),
            send_close: true,
            send_once: false,
        };
        assert_eq!(
            (full.rules, methods(&full.way).1, full.groups.has("test")),
            (rules, Some(Method::DELETE), false)
        );
        let closing = hook("send-close = true\nmethod-close = 'DELETE'\nthreshold = 1")
            .expect("like Burrow's sample");
        assert!(
            matches!(&closing.way, Way::Http { close: Some(close), .. } if close.url == "http://a/" && close.method == Method::DELETE)
        );
        assert_eq!(closing.rules.threshold, Status::Ok);
        let letter = "class-name = 'email'\nserver = 'relay'\nfrom = 'klamm@example.org'\n";
        let Way::Email(mail) =
            hook(&format!("{letter}to = 'a@example.org, b@example.org'")).expect("good").way
        else {
            panic!("not by mail")
        };
        assert_eq!((mail.port, mail.to.iter().count(), mail.login), (25, 2, None));
        assert!(
            format!("{:#}", hook(&format!("{letter}to = 'nobody'")).expect_err("no address"))
                .contains("such as someone@example.org")
        );
    }
}
