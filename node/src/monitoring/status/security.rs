//! The metrics of certificates, logins, ACLs and quotas.

use crate::monitoring::http::metrics::{Family, Hidden, Page};
use klamm_core::broker::SecurityCounts;
use klamm_net::tls::Tls;
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_server::security::Security;

const EXPIRY: Family = Family::gauge(
    "klamm_tls_certificate_expiry_timestamp_seconds",
    "When a certificate in the key store or trust store of a listener expires, in seconds since \
     1970",
)
.if_hidden(Hidden::Min);
const RELOAD_FAILED: Family = Family::gauge(
    "klamm_tls_reload_failed",
    "1 if the stores of a listener have changed on disk but cannot be used; the log has the cause",
);
const HANDSHAKES_FAILED: Family = Family::counter(
    "klamm_tls_handshakes_failed_total",
    "Number of failed TLS handshakes of clients",
);
const LOGINS: Family = Family::counter(
    "klamm_sasl_logins_total",
    "Number of successful SASL logins, including re-authentications",
);
const LOGINS_FAILED: Family =
    Family::counter("klamm_sasl_logins_failed_total", "Number of failed SASL logins");
const DENIALS: Family = Family::counter(
    "klamm_authorization_denials_total",
    "Number of operations that the ACLs have denied",
);
const THROTTLED: Family = Family::counter(
    "klamm_throttled_responses_total",
    "Number of responses with which a quota throttled a client",
);

pub(super) fn add_listeners(page: &mut Page, security: &Security) {
    for listener in security.listeners() {
        let Some(tls) = &listener.tls else { continue };
        add_stores(page, &listener.name, tls);
        page.add(&HANDSHAKES_FAILED, &[("listener", &listener.name)], listener.refusals.total());
    }
}

pub(super) fn add_stores(page: &mut Page, listener: &str, tls: &Tls) {
    let (mut expiries, has_failed) = tls.status();
    page.add(&RELOAD_FAILED, &[("listener", listener)], u8::from(has_failed));
    // A store may have an old and a renewed certificate of one subject. The later one counts.
    expiries.shared_sort_by_key(|expiry| expiry.at);
    for ((store, subject), at) in expiries
        .iter()
        .map(|it| ((it.store, it.subject.as_str()), it.at))
        .collect::<SortedMap<_, _>>()
    {
        page.add(&EXPIRY, &[("listener", listener), ("store", store), ("subject", subject)], at);
    }
}

pub(super) fn add_counts(page: &mut Page, counts: SecurityCounts) {
    page.add(&LOGINS, &[], counts.logins);
    page.add(&LOGINS_FAILED, &[], counts.failed_logins);
    page.add(&DENIALS, &[], counts.denials);
    page.add(&THROTTLED, &[], counts.throttled);
}
