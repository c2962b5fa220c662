//! Sends notifications about unhealthy groups by HTTP or email. [`klamm_client::lag::notify`]
//! decides when.

use super::answers::GroupStatus;
use super::mail::Relay;
use super::notifier::{Call, Hook, Way};
use super::template::{Rendered, Template};
use super::turns::{Group, Turns};
use super::watch::Monitor;
use crate::monitoring::http::Method;
use crate::monitoring::http::client::{Client, Question, origin, requested_pause};
use anyhow::{Context as _, Result, anyhow};
use klamm_client::lag::Status;
use klamm_client::lag::notify::{Notification, Notifier};
use klamm_net::tls::Trust;
use klamm_protocol::collections::{SharedSort as _, SortedMap, SortedSet};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{debug, warn};

/// The default template for mail.
const MAIL_TEMPLATE: &str = "Subject: {{ group }} in {{ cluster }}: {{ result.status }}

The consumer group {{ group }} in {{ cluster }} is {{ result.status }}, {{ result.totallag }} \
                             messages behind.
{% for part in result.partitions %}
{{ part.topic }} {{ part.partition }}: {{ part.status }}, {{ part.current_lag }} behind{% if \
                             part.deleted_unread %}, {{ part.deleted_unread }} deleted before \
                             they were consumed{% endif %}{% endfor %}
";

/// Sends notifications to one receiver, and tracks what was sent.
#[derive(Debug)]
pub struct Alerter {
    hook: Hook,
    /// The template of an alert. Without one, the notification is sent as JSON.
    open: Option<Template>,
    close: Option<Template>,
    sender: AssertUnwindSafe<Sender>,
    monitor: Arc<Monitor>,
    /// By cluster.
    notifiers: SortedMap<String, Notifier>,
    turns: Turns,
}

#[derive(Debug)]
enum Sender {
    Http(Box<Webhook>),
    Mail(Arc<Relay>),
}

struct Webhook {
    client: Client,
    /// The method and URL of an alert.
    open: (Method, Template),
    close: (Method, Template),
    headers: BTreeMap<String, String>,
}

/// A notification that is due.
struct Due {
    group: Group,
    notice: Notification,
    /// What templates see.
    values: Value,
}

/// Why a notification was not delivered.
enum Failure {
    /// The receiver asks for a pause.
    RateLimited(Duration),
    Other(anyhow::Error),
}

impl From<anyhow::Error> for Failure {
    fn from(why: anyhow::Error) -> Self {
        Self::Other(why)
    }
}

impl Alerter {
    /// # Errors
    /// One line: a template or a certificate file cannot be used.
    pub fn new(hook: Hook, monitor: Arc<Monitor>) -> Result<Self> {
        let cannot = || format!("notifier.{}", hook.name);
        let open = load(hook.template_open.as_ref(), &hook.way).with_context(cannot)?;
        let close = load(hook.template_close.as_ref().filter(|_| hook.rules.send_close), &hook.way)
            .with_context(cannot)?;
        let sender = AssertUnwindSafe(Sender::new(&hook, &monitor).with_context(cannot)?);
        let mut first = [0; 8];
        getrandom::fill(&mut first).expect("the system gives random bytes");
        let notifier =
            |name: &str| (name.to_owned(), Notifier::new(hook.rules, u64::from_le_bytes(first)));
        let notifiers = monitor.names().map(notifier).collect();
        Ok(Self { hook, open, close, sender, monitor, notifiers, turns: Turns::default() })
    }

    /// Looks for ever, at the interval that is configured.
    pub async fn run(mut self) {
        loop {
            tokio::time::sleep(self.hook.interval).await;
            self.ring().await;
        }
    }

    /// Sends what is due. What is not delivered is due again in the next round.
    pub async fn ring(&mut self) {
        let began = Instant::now();
        let mut queue = VecDeque::from(self.due());
        while let Some(due) = queue.pop_front() {
            let outcome = self.deliver_notice(&due).await;
            self.turns.on_sent(&due.group, &due.notice, outcome.is_ok());
            let (name, (cluster, group)) = (&self.hook.name, &due.group);
            match outcome {
                Ok(()) => debug!(
                    "notifier.{name}: sent a notification for group {group:?} in cluster \
                     {cluster:?}"
                ),
                Err(Failure::Other(why)) => {
                    warn!(
                        "notifier.{name}: cannot send a notification for group {group:?} in \
                         cluster {cluster:?}: {why:#}"
                    );
                    self.postpone(&due);
                }
                Err(Failure::RateLimited(pause)) => {
                    queue.push_back(due);
                    tokio::time::sleep(pause).await;
                    // The groups are evaluated again, so that the rest is current and new incidents
                    // do not wait for it.
                    if began.elapsed() >= self.hook.interval {
                        warn!(
                            "notifier.{name}: the receiver limits its rate; postponing {} \
                             notification(s)",
                            queue.len()
                        );
                        return queue.iter().for_each(|due| self.postpone(due));
                    }
                }
            }
        }
    }

    fn postpone(&mut self, Due { group: (cluster, group), notice, .. }: &Due) {
        self.notifiers.get_mut(cluster).expect("it was due").on_undelivered(group, notice);
    }

    fn due(&mut self) -> Vec<Due> {
        let (now, mut all, mut existing) = (self.monitor.now(), Vec::new(), SortedSet::new());
        for (cluster, notifier) in &mut self.notifiers {
            let seen = self.monitor.seen(cluster).expect("it is one of its names");
            notifier.retain(|group| seen.cluster.established_report(group, now).is_some());
            for group in seen.cluster.all_groups().filter(|group| self.hook.groups.has(group)) {
                let Some(report) = seen.cluster.established_report(group, now) else { continue };
                existing.insert((cluster.clone(), group.to_owned()));
                let Some(notice) = notifier.on_status(now, group, report.status) else { continue };
                let result = GroupStatus::new(cluster, group, &report, &seen.cluster, false);
                let has_incident = notice.is_close || report.status > Status::Ok;
                let values = json!({
                    "id": if has_incident { format!("{:016x}", notice.id) } else { String::new() },
                    "start": notice.start.0,
                    "is_close": notice.is_close,
                    "cluster": cluster,
                    "group": group,
                    "extras": self.hook.extras,
                    "result": result,
                });
                all.push(Due { group: (cluster.clone(), group.to_owned()), notice, values });
            }
        }
        self.turns.retain(|group| existing.contains(group));
        all.shared_sort_by_key(|due| self.turns.rank(&due.group, &due.notice));
        all
    }

    async fn deliver_notice(&self, Due { notice, values, .. }: &Due) -> Result<(), Failure> {
        let template = if notice.is_close { &self.close } else { &self.open };
        let text = template.as_ref().map(|template| template.render(values)).transpose()?;
        match &self.sender.0 {
            Sender::Mail(relay) => {
                let (relay, text) = (relay.clone(), text.expect("mail has a default template"));
                let sent = tokio::task::spawn_blocking(move || relay.send(&text)).await;
                Ok(sent.map_err(anyhow::Error::from)??)
            }
            Sender::Http(webhook) => {
                let (method, url) = if notice.is_close { &webhook.close } else { &webhook.open };
                let url = url.render(values)?.url()?;
                let body = text.map_or_else(|| values.to_string(), |text| webhook.body(&text));
                let question = Question { method, url: &url, headers: &webhook.headers, body };
                let response = webhook.client.request(question, self.hook.timeout).await?;
                match requested_pause(response.status(), response.headers(), self.monitor.now()) {
                    Some(pause) => Err(Failure::RateLimited(pause)),
                    None if response.status().is_success() => Ok(()),
                    None => {
                        Err(anyhow!("{} responded with {}", origin(&url), response.status()).into())
                    }
                }
            }
        }
    }
}

impl Sender {
    fn new(hook: &Hook, monitor: &Monitor) -> Result<Self> {
        let security = monitor.details.notifiers.get(&hook.name).cloned().unwrap_or_default();
        match &hook.way {
            Way::Email(mail) => {
                Ok(Self::Mail(Arc::new(Relay::new(mail.clone(), &security, hook.timeout)?)))
            }
            Way::Http { open, close, headers } => {
                let client =
                    Client::new(Trust::new(security.extra_ca.as_deref(), security.noverify)?)?;
                let target = |call: &Call| {
                    Template::new(&call.url).map(|url| (call.method.clone(), url)).context("URL")
                };
                let (open, close) = (target(open)?, target(close.as_ref().unwrap_or(open))?);
                Ok(Self::Http(Box::new(Webhook { client, open, close, headers: headers.clone() })))
            }
        }
    }
}

impl Webhook {
    /// The body, with values escaped for its content type.
    fn body(&self, text: &Rendered) -> String {
        let content_type =
            self.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("content-type"));
        match content_type.map_or_else(|| "json".to_owned(), |(_, value)| value.to_lowercase()) {
            name if name.contains("json") => text.json(),
            name if name.contains("x-www-form-urlencoded") => text.form(),
            name if name.contains("xml") || name.contains("html") => text.html(),
            _ => text.plain(),
        }
    }
}

/// Headers may be secrets.
impl std::fmt::Debug for Webhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Webhook").finish_non_exhaustive()
    }
}

/// The template in a file, or the default one if the notifier's class has any.
fn load(path: Option<&PathBuf>, way: &Way) -> Result<Option<Template>> {
    let Some(path) = path else {
        return matches!(way, Way::Email(_)).then(|| Template::new(MAIL_TEMPLATE)).transpose();
    };
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Template::new(&text).map(Some).with_context(|| path.display().to_string())
}
