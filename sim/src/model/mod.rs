//! The reference model, which predicts the responses during a run. The rules for an idle cluster
//! are in the crate `klamm-spec`.

pub(crate) mod by_offset;
pub(crate) mod reference;

/// The partitions in the topics of a request or a response, each with its topic.
pub(crate) fn with_topics<'a, T, P: 'a>(
    topics: &'a [T],
    partitions: impl Fn(&'a T) -> &'a Vec<P>,
) -> impl Iterator<Item = (&'a T, &'a P)> {
    topics.iter().flat_map(move |topic| partitions(topic).iter().map(move |it| (topic, it)))
}
