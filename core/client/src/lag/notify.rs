//! Decides which notifications are due, by Burrow's rules
//! (`core/internal/notifier/coordinator.go`). The node sends them.
//!
//! One rule differs: with `send-once`, each incident is notified once. Unless it also sends close
//! notifications, Burrow notifies only the first incident of each group.

use super::Status;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::time::Timestamp;
use std::time::Duration;

/// When one receiver is notified, with Burrow's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// `threshold`: notify about groups with this status or a worse one.
    pub threshold: Status,
    /// `send-interval`: the interval of reminders during an incident.
    pub send_interval: Duration,
    /// `send-close`: also notify when an incident ends.
    pub send_close: bool,
    /// `send-once`: notify once per incident, without reminders.
    pub send_once: bool,
}

impl Default for Rules {
    /// Burrow's defaults.
    fn default() -> Self {
        Self {
            threshold: Status::Warn,
            send_interval: Duration::from_secs(60),
            send_close: false,
            send_once: false,
        }
    }
}

/// A notification that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// The incident's unique id. 0 for a group that is OK and has no incident, which only a
    /// threshold of OK reports.
    pub id: u64,
    /// When the incident began.
    pub start: Timestamp,
    /// Whether the incident has ended.
    pub is_close: bool,
}

/// A period in which a group's status is worse than OK.
#[derive(Clone, Copy, Debug)]
struct Incident {
    id: u64,
    start: Timestamp,
    /// The number of notifications so far, excluding undelivered ones.
    notifications: u64,
}

/// One receiver's notification state for one group.
#[derive(Clone, Copy, Debug, Default)]
struct GroupState {
    incident: Option<Incident>,
    notified_at: Option<Timestamp>,
    /// When the group was last reported as OK since its last incident. Separate from `notified_at`,
    /// so that such a report never delays an alert.
    reported_ok: Option<Timestamp>,
}

impl Rules {
    /// Whether less than `send_interval` has passed since `sent`.
    fn is_too_soon(&self, sent: Option<Timestamp>, now: Timestamp) -> bool {
        let interval = i64::try_from(self.send_interval.as_millis()).unwrap_or(i64::MAX);
        sent.is_some_and(|sent| now.0.saturating_sub(sent.0) < interval)
    }
}

/// The notification state of one receiver.
#[derive(Clone, Debug)]
pub struct Notifier {
    rules: Rules,
    groups: SortedMap<String, GroupState>,
    next: u64,
}

impl Notifier {
    /// Creates a notifier. Incidents are numbered from `first`, to distinguish them from those of
    /// other runs.
    #[must_use]
    pub fn new(rules: Rules, first: u64) -> Self {
        Self { rules, groups: SortedMap::new(), next: first }
    }

    /// Records a group's status. Returns the notification that is due, if any.
    pub fn on_status(
        &mut self,
        now: Timestamp,
        group: &str,
        status: Status,
    ) -> Option<Notification> {
        let state = self.groups.entry(group.to_owned()).or_default();
        if status > Status::Ok && state.incident.is_none() {
            state.incident = Some(Incident { id: self.next, start: now, notifications: 0 });
            state.reported_ok = None;
            self.next = self.next.wrapping_add(1);
        }
        if status <= Status::Ok {
            let Some(ended) = state.incident.take() else {
                let is_repeated = self.rules.send_once && state.reported_ok.is_some();
                if status < self.rules.threshold
                    || is_repeated
                    || self.rules.is_too_soon(state.reported_ok, now)
                {
                    return None;
                }
                state.reported_ok = Some(now);
                return Some(Notification { id: 0, start: now, is_close: false });
            };
            // Send a close notification only if the incident was notified.
            let is_due = self.rules.send_close && ended.notifications > 0;
            if is_due {
                state.notified_at = None;
            }
            return is_due.then_some(Notification {
                id: ended.id,
                start: ended.start,
                is_close: true,
            });
        }
        let incident = state.incident.as_mut()?;
        let is_repeated = self.rules.send_once && incident.notifications > 0;
        if status < self.rules.threshold
            || is_repeated
            || self.rules.is_too_soon(state.notified_at, now)
        {
            return None;
        }
        incident.notifications += 1;
        state.notified_at = Some(now);
        Some(Notification { id: incident.id, start: incident.start, is_close: false })
    }

    /// Records that a notification was not delivered, so it is due again at the group's next
    /// evaluation. An incident stays open until its close is delivered.
    pub fn on_undelivered(&mut self, group: &str, notification: &Notification) {
        let Some(state) = self.groups.get_mut(group) else { return };
        state.notified_at = None;
        state.reported_ok = None;
        if notification.is_close {
            state.incident.get_or_insert(Incident {
                id: notification.id,
                start: notification.start,
                notifications: 1,
            });
        } else if let Some(incident) = &mut state.incident {
            incident.notifications = incident.notifications.saturating_sub(1);
        }
    }

    /// Removes the groups that no longer exist.
    pub fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.groups.retain(|group, _| exists(group));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The notifications for a group that is evaluated every 30 s: `!` an alert or a reminder, `.`
    /// none, `x` a close.
    fn notifications(rules: Rules, statuses: &[Status]) -> String {
        let mut notifier = Notifier::new(rules, 1);
        let word = |notification: Option<Notification>| {
            notification.map_or('.', |notification| if notification.is_close { 'x' } else { '!' })
        };
        (0_i64..)
            .zip(statuses)
            .map(|(n, status)| word(notifier.on_status(Timestamp(n * 30_000), "g", *status)))
            .collect()
    }

    const TROUBLE: [Status; 8] = [
        Status::Ok,
        Status::Warn,
        Status::Err,
        Status::Err,
        Status::Err,
        Status::Ok,
        Status::Err,
        Status::Ok,
    ];

    #[test]
    fn an_incident_is_notified_at_the_send_interval() {
        assert_eq!(notifications(Rules::default(), &TROUBLE), ".!.!..!.");
    }

    #[test]
    fn statuses_below_the_threshold_are_not_notified() {
        assert_eq!(
            notifications(Rules { threshold: Status::Err, ..Rules::default() }, &TROUBLE),
            "..!.!.!."
        );
    }

    #[test]
    fn a_close_is_sent_only_for_a_notified_incident() {
        let rules = Rules { send_close: true, ..Rules::default() };
        assert_eq!(notifications(rules, &TROUBLE), ".!.!.x!x");
        assert_eq!(
            notifications(Rules { threshold: Status::Err, ..rules }, &[Status::Warn, Status::Ok]),
            ".."
        );
    }

    #[test]
    fn a_threshold_of_ok_reports_healthy_groups_without_delaying_alerts() {
        let rules = Rules { threshold: Status::Ok, ..Rules::default() };
        assert_eq!(notifications(rules, &[Status::Ok; 5]), "!.!.!");
        let statuses =
            [Status::Ok, Status::Err, Status::Err, Status::Ok, Status::Ok, Status::Ok, Status::Ok];
        assert_eq!(notifications(Rules { send_close: true, ..rules }, &statuses), "!!.x!.!");
        assert_eq!(
            notifications(Rules { send_close: true, send_once: true, ..rules }, &statuses),
            "!!.x!.."
        );
    }

    #[test]
    fn an_undelivered_close_is_retried() {
        let mut notifier = Notifier::new(Rules { send_close: true, ..Rules::default() }, 7);
        notifier.on_status(Timestamp(1), "g", Status::Err);
        let close =
            notifier.on_status(Timestamp(2), "g", Status::Ok).expect("the incident is over");
        notifier.on_undelivered("g", &close);
        assert_eq!(notifier.on_status(Timestamp(3), "g", Status::Ok), Some(close));
        assert_eq!(notifier.on_status(Timestamp(4), "g", Status::Ok), None);
    }

    #[test]
    fn an_undelivered_reminder_does_not_cancel_the_close() {
        let mut notifier = Notifier::new(Rules { send_close: true, ..Rules::default() }, 7);
        notifier.on_status(Timestamp(0), "g", Status::Err);
        let reminder = notifier
            .on_status(Timestamp(60_000), "g", Status::Err)
            .expect("the interval has passed");
        notifier.on_undelivered("g", &reminder);
        assert!(
            notifier
                .on_status(Timestamp(61_000), "g", Status::Ok)
                .is_some_and(|notification| notification.is_close)
        );
    }

    #[test]
    fn send_once_notifies_once_per_incident() {
        let rules = Rules { send_once: true, ..Rules::default() };
        assert_eq!(notifications(rules, &TROUBLE), ".!....!.");
        assert_eq!(notifications(Rules { send_close: true, ..rules }, &TROUBLE), ".!...x!x");
    }

    #[test]
    fn incidents_have_distinct_ids_and_a_start_time() {
        let mut notifier = Notifier::new(Rules { send_close: true, ..Rules::default() }, 7);
        let at = |second: i64| Timestamp(second * 1000);
        let notification =
            |id, start, is_close| Some(Notification { id, start: at(start), is_close });
        assert_eq!(notifier.on_status(at(1), "a", Status::Err), notification(7, 1, false));
        assert_eq!(notifier.on_status(at(2), "b", Status::Err), notification(8, 2, false));
        assert_eq!(notifier.on_status(at(70), "a", Status::Err), notification(7, 1, false));
        assert_eq!(notifier.on_status(at(71), "a", Status::Ok), notification(7, 1, true));
        assert_eq!(notifier.on_status(at(80), "b", Status::Err), notification(8, 2, false));
        notifier.on_undelivered("b", &Notification { id: 8, start: at(2), is_close: false });
        assert_eq!(
            notifier.on_status(at(81), "b", Status::Err),
            notification(8, 2, false),
            "it did not arrive"
        );
        notifier.retain(|group| group == "a");
        assert_eq!(notifier.on_status(at(82), "b", Status::Ok), None, "it was gone meanwhile");
    }
}
