//! The page of the metrics that clients have pushed to this broker (KIP-714).

mod otlp;
mod pages;
mod series;

pub(super) use pages::Pages;

use super::http::Access;
use super::http::metrics::{Family, Labels, Page};
use klamm_core::broker::PushedMetrics;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::wire::compress::BadCompression;
use series::{Series, Unusable};

/// What one page may decompress and format together. The clients after that are left out.
const PAGE_BYTES_MAX: usize = 64 << 20;

const CLIENT: Family =
    Family::gauge("klamm_client_instance_info", "A client whose metrics are on this page");
const LEFT_OUT: Family = Family::gauge(
    "klamm_client_instances_left_out",
    "Clients whose latest push is not on this page, because it is invalid or too large",
);

/// It can take seconds, so it must not run on an executor's thread.
pub(super) fn render(clients: &[PushedMetrics]) -> String {
    let (mut page, mut families) = (Page::default(), SortedMap::new());
    let (mut work, mut invalid, mut too_large) = (0, 0, 0);
    for client in clients {
        let instance = client.instance.to_string();
        let identity =
            [("client_id", client.client_id.as_str()), ("client_instance_id", &instance)];
        match read(client, &identity, &mut work) {
            Ok(series) => {
                for Series { name, is_counter, line } in series {
                    let kind = if is_counter { "counter" } else { "gauge" };
                    let header = format!("# TYPE {name} {kind}\n");
                    families.entry(name).or_insert(header).push_str(&line);
                }
                let address = client.address.to_string();
                let details = [
                    ("client_software_name", client.software_name.as_str()),
                    ("client_software_version", &client.software_version),
                    ("client_source_address", &address),
                ];
                page.add(&CLIENT, &[&identity[..], &details].concat(), 1);
            }
            Err(Unusable::Invalid) => invalid += 1,
            Err(Unusable::TooLarge) => too_large += 1,
        }
    }
    page.add(&LEFT_OUT, &[("reason", "invalid")], invalid);
    page.add(&LEFT_OUT, &[("reason", "too_large")], too_large);
    std::iter::once(page.answer(&Access::Unrestricted).body).chain(families.into_values()).collect()
}

fn read(
    client: &PushedMetrics,
    identity: Labels<'_>,
    work: &mut usize,
) -> Result<Vec<Series>, Unusable> {
    if *work >= PAGE_BYTES_MAX {
        return Err(Unusable::TooLarge);
    }
    match client.decompress() {
        Ok(payload) => series::translate(payload, identity, work),
        Err(error) => {
            *work += client.max_bytes();
            Err(if error == BadCompression::Corrupt {
                Unusable::Invalid
            } else {
                Unusable::TooLarge
            })
        }
    }
}
