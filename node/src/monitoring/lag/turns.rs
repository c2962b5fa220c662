//! The order in which a notifier sends what is due, so that a receiver that takes only some
//! messages hears of every group.

use klamm_client::lag::notify::Notification;
use klamm_protocol::collections::SortedMap;

/// A cluster and one of its groups.
pub(super) type Group = (String, String);

#[derive(Debug, Default)]
pub(super) struct Turns {
    groups: SortedMap<Group, Turn>,
    /// The number of turns so far.
    count: u64,
}

#[derive(Debug, Default)]
struct Turn {
    /// The incident of the last notice that was delivered, and whether that was its close.
    delivered: Option<(u64, bool)>,
    /// The number of its last turn.
    last: u64,
}

impl Turns {
    /// Sorts news before reminders, and then the group that has waited longest first.
    pub(super) fn rank(&self, group: &Group, notice: &Notification) -> (bool, u64) {
        self.groups.get(group).map_or((false, 0), |turn| (turn.is_reminder(notice), turn.last))
    }

    /// News that failed goes behind other news, because the receiver may always reject it. A
    /// reminder that failed keeps its place.
    pub(super) fn on_sent(&mut self, group: &Group, notice: &Notification, is_delivered: bool) {
        let turn = self.groups.entry(group.clone()).or_default();
        if is_delivered || !turn.is_reminder(notice) {
            self.count += 1;
            turn.last = self.count;
        }
        if is_delivered {
            turn.delivered = Some((notice.id, notice.is_close));
        }
    }

    /// Forgets the groups that are gone.
    pub(super) fn retain(&mut self, exists: impl Fn(&Group) -> bool) {
        self.groups.retain(|group, _| exists(group));
    }
}

impl Turn {
    fn is_reminder(&self, notice: &Notification) -> bool {
        self.delivered == Some((notice.id, notice.is_close))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::time::Timestamp;

    #[test]
    fn a_receiver_limited_to_two_messages_a_round_gets_every_group_in_turn() {
        let (mut turns, notice) =
            (Turns::default(), Notification { id: 1, start: Timestamp(0), is_close: false });
        let mut heard = String::new();
        for _ in 0..5 {
            let mut due = ["a", "b", "c", "d", "e"].map(|name| (String::new(), name.to_owned()));
            due.sort_by_key(|group| turns.rank(group, &notice));
            due.iter()
                .enumerate()
                .for_each(|(sent, group)| turns.on_sent(group, &notice, sent < 2));
            heard.extend(due[..2].iter().map(|(_, name)| name.as_str()));
        }
        assert_eq!(heard, "abcdeabcde");
    }
}
