//! Every broker property of Kafka 4.3, classified by how klamm handles it.
//!
//! The names and defaults come from Kafka's definitions; the classification is klamm's.

/// How klamm handles a Kafka property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// klamm uses it.
    Used,
    /// Accepted but not needed, which is logged once.
    Ignored,
    /// Belongs to a safety or security feature that klamm lacks. A value that asks for the feature
    /// is refused, and none is ignored silently.
    Refused,
}

/// How klamm handles the property `name`. `None` if it is unknown.
///
/// `listener.name.<listener>.<property>` is classified by its property. Only TLS and SASL settings
/// take effect in that form.
#[must_use]
pub fn class(name: &str) -> Option<Class> {
    let property = without_listener(name);
    let (_, class, _) = find(property)?;
    Some(if *class == Class::Used && property != name && !is_tls_or_sasl(name) {
        Class::Ignored
    } else {
        *class
    })
}

/// Whether `name` is a setting of TLS or SASL, with or without the prefix of a listener.
#[must_use]
pub fn is_tls_or_sasl(name: &str) -> bool {
    ["ssl.", "sasl.", "connections.max.reauth.ms"]
        .iter()
        .any(|start| without_listener(name).starts_with(start))
}

/// The property that `listener.name.<listener>.<property>` overrides; any other name unchanged.
#[must_use]
pub fn without_listener(name: &str) -> &str {
    let Some((_, property)) =
        name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'))
    else {
        return name;
    };
    // These may have a SASL mechanism between the listener and the property.
    ["sasl.", "connections.max.reauth.ms"]
        .iter()
        .find_map(|start| property.find(start))
        .map_or(property, |at| &property[at..])
}

/// Kafka's default for the property `name`.
pub(super) fn default_of(name: &str) -> Option<&'static str> {
    find(without_listener(name)).and_then(|(_, _, default)| *default)
}

/// Whether `value` asks for nothing that klamm lacks: `name` is not of a refused class, or the
/// value is empty or Kafka's default.
#[must_use]
pub fn is_allowed(name: &str, value: &str) -> bool {
    let value = value.trim();
    class(name) != Some(Class::Refused)
        || value.is_empty()
        || default_of(name).is_some_and(|default| default.eq_ignore_ascii_case(value))
}

/// All names, in order, for suggesting the closest match to a misspelled one.
pub fn names() -> impl Iterator<Item = &'static str> {
    KNOWN.iter().map(|(name, _, _)| *name)
}

fn find(name: &str) -> Option<&'static (&'static str, Class, Option<&'static str>)> {
    KNOWN.binary_search_by(|(known, _, _)| (*known).cmp(name)).ok().map(|at| &KNOWN[at])
}

#[rustfmt::skip]
const KNOWN: &[(&str, Class, Option<&str>)] = &[
    ("add.partitions.to.txn.retry.backoff.max.ms", Class::Ignored, Some("100")),
    ("add.partitions.to.txn.retry.backoff.ms", Class::Ignored, Some("20")),
    ("advertised.listeners", Class::Used, None),
    ("allow.everyone.if.no.acl.found", Class::Used, Some("false")),
    ("alter.config.policy.class.name", Class::Refused, None),
    ("alter.log.dirs.replication.quota.window.num", Class::Ignored, Some("11")),
    ("alter.log.dirs.replication.quota.window.size.seconds", Class::Ignored, Some("1")),
    ("authorizer.class.name", Class::Used, Some("")),
    ("auto.create.topics.enable", Class::Used, Some("true")),
    ("auto.leader.rebalance.enable", Class::Used, Some("true")),
    ("background.threads", Class::Ignored, Some("10")),
    ("broker.heartbeat.interval.ms", Class::Used, Some("2000")),
    ("broker.id", Class::Used, Some("-1")),
    ("broker.rack", Class::Used, None),
    ("broker.session.timeout.ms", Class::Used, Some("9000")),
    ("client.quota.callback.class", Class::Refused, None),
    ("compression.gzip.level", Class::Used, Some("-1")),
    ("compression.lz4.level", Class::Used, Some("9")),
    ("compression.type", Class::Used, Some("producer")),
    ("compression.zstd.level", Class::Used, Some("3")),
    ("config.providers", Class::Used, Some("")),
    ("connection.failed.authentication.delay.ms", Class::Used, Some("100")),
    ("connections.max.idle.ms", Class::Used, Some("600000")),
    ("connections.max.reauth.ms", Class::Used, Some("0")),
    ("controlled.shutdown.enable", Class::Used, Some("true")),
    ("controller.listener.names", Class::Used, None),
    ("controller.performance.always.log.threshold.ms", Class::Ignored, Some("2000")),
    ("controller.performance.sample.period.ms", Class::Ignored, Some("60000")),
    ("controller.quorum.append.linger.ms", Class::Ignored, Some("25")),
    ("controller.quorum.auto.join.enable", Class::Ignored, Some("false")),
    ("controller.quorum.bootstrap.servers", Class::Used, Some("")),
    ("controller.quorum.election.backoff.max.ms", Class::Used, Some("1000")),
    ("controller.quorum.election.timeout.ms", Class::Used, Some("1000")),
    ("controller.quorum.fetch.max.bytes", Class::Used, Some("1048576")),
    ("controller.quorum.fetch.snapshot.max.bytes", Class::Used, Some("1048576")),
    ("controller.quorum.fetch.timeout.ms", Class::Used, Some("2000")),
    ("controller.quorum.request.timeout.ms", Class::Used, Some("2000")),
    ("controller.quorum.retry.backoff.ms", Class::Ignored, Some("20")),
    ("controller.quorum.voters", Class::Used, Some("")),
    ("controller.quota.window.num", Class::Ignored, Some("11")),
    ("controller.quota.window.size.seconds", Class::Ignored, Some("1")),
    ("controller.socket.timeout.ms", Class::Ignored, Some("30000")),
    ("cordoned.log.dirs", Class::Ignored, Some("")),
    ("create.topic.policy.class.name", Class::Refused, None),
    ("default.replication.factor", Class::Used, Some("1")),
    ("delegation.token.expiry.check.interval.ms", Class::Refused, Some("3600000")),
    ("delegation.token.expiry.time.ms", Class::Refused, Some("86400000")),
    ("delegation.token.max.lifetime.ms", Class::Refused, Some("604800000")),
    ("delegation.token.secret.key", Class::Refused, None),
    ("delete.records.purgatory.purge.interval.requests", Class::Ignored, Some("1")),
    ("delete.topic.enable", Class::Used, Some("true")),
    ("early.start.listeners", Class::Ignored, None),
    ("fetch.max.bytes", Class::Used, Some("57671680")),
    ("fetch.purgatory.purge.interval.requests", Class::Ignored, Some("1000")),
    ("follower.fetch.last.tiered.offset.enable", Class::Ignored, Some("false")),
    ("follower.replication.throttled.rate", Class::Used, Some("9223372036854775807")),
    ("group.consumer.assignment.interval.ms", Class::Ignored, Some("1000")),
    ("group.consumer.assignors", Class::Used, Some("uniform,range")),
    ("group.consumer.heartbeat.interval.ms", Class::Used, Some("5000")),
    ("group.consumer.max.assignment.interval.ms", Class::Ignored, Some("15000")),
    ("group.consumer.max.heartbeat.interval.ms", Class::Used, Some("15000")),
    ("group.consumer.max.session.timeout.ms", Class::Used, Some("60000")),
    ("group.consumer.max.size", Class::Used, Some("2147483647")),
    ("group.consumer.migration.policy", Class::Used, Some("bidirectional")),
    ("group.consumer.min.assignment.interval.ms", Class::Ignored, Some("0")),
    ("group.consumer.min.heartbeat.interval.ms", Class::Used, Some("5000")),
    ("group.consumer.min.session.timeout.ms", Class::Used, Some("45000")),
    ("group.consumer.regex.refresh.interval.ms", Class::Ignored, Some("600000")),
    ("group.consumer.session.timeout.ms", Class::Used, Some("45000")),
    ("group.coordinator.append.linger.ms", Class::Ignored, Some("-1")),
    ("group.coordinator.background.threads", Class::Ignored, Some("2")),
    ("group.coordinator.cached.buffer.max.bytes", Class::Ignored, Some("1048588")),
    ("group.coordinator.max.bytes", Class::Used, Some("134217728")),
    ("group.coordinator.max.groups", Class::Used, Some("25000")),
    ("group.coordinator.rebalance.protocols", Class::Ignored, Some("classic,consumer,streams")),
    ("group.coordinator.threads", Class::Ignored, Some("4")),
    ("group.initial.rebalance.delay.ms", Class::Used, Some("3000")),
    ("group.max.bytes", Class::Used, Some("16777216")),
    ("group.max.session.timeout.ms", Class::Used, Some("1800000")),
    ("group.max.size", Class::Used, Some("2147483647")),
    ("group.min.session.timeout.ms", Class::Used, Some("6000")),
    ("group.share.assignment.interval.ms", Class::Ignored, Some("1000")),
    ("group.share.assignors", Class::Ignored, Some("simple")),
    ("group.share.delivery.count.limit", Class::Used, Some("5")),
    ("group.share.heartbeat.interval.ms", Class::Used, Some("5000")),
    ("group.share.initialize.retry.interval.ms", Class::Ignored, Some("30000")),
    ("group.share.max.assignment.interval.ms", Class::Ignored, Some("15000")),
    ("group.share.max.delivery.count.limit", Class::Used, Some("10")),
    ("group.share.max.heartbeat.interval.ms", Class::Used, Some("15000")),
    ("group.share.max.partition.max.record.locks", Class::Used, Some("4000")),
    ("group.share.max.record.lock.duration.ms", Class::Used, Some("60000")),
    ("group.share.max.session.timeout.ms", Class::Used, Some("60000")),
    ("group.share.max.share.sessions", Class::Used, Some("2000")),
    ("group.share.max.size", Class::Used, Some("200")),
    ("group.share.min.assignment.interval.ms", Class::Ignored, Some("0")),
    ("group.share.min.delivery.count.limit", Class::Used, Some("2")),
    ("group.share.min.heartbeat.interval.ms", Class::Used, Some("5000")),
    ("group.share.min.partition.max.record.locks", Class::Used, Some("100")),
    ("group.share.min.record.lock.duration.ms", Class::Used, Some("15000")),
    ("group.share.min.session.timeout.ms", Class::Used, Some("45000")),
    ("group.share.partition.max.record.locks", Class::Used, Some("2000")),
    ("group.share.persister.class.name", Class::Ignored, Some("org.apache.kafka.server.share.persister.DefaultStatePersister")),
    ("group.share.record.lock.duration.ms", Class::Used, Some("30000")),
    ("group.share.session.timeout.ms", Class::Used, Some("45000")),
    ("group.streams.assignment.interval.ms", Class::Ignored, Some("1000")),
    ("group.streams.heartbeat.interval.ms", Class::Used, Some("5000")),
    ("group.streams.initial.rebalance.delay.ms", Class::Used, Some("3000")),
    ("group.streams.max.assignment.interval.ms", Class::Ignored, Some("15000")),
    ("group.streams.max.heartbeat.interval.ms", Class::Used, Some("15000")),
    ("group.streams.max.session.timeout.ms", Class::Used, Some("60000")),
    ("group.streams.max.size", Class::Used, Some("2147483647")),
    ("group.streams.max.standby.replicas", Class::Used, Some("2")),
    ("group.streams.min.assignment.interval.ms", Class::Ignored, Some("0")),
    ("group.streams.min.heartbeat.interval.ms", Class::Used, Some("5000")),
    ("group.streams.min.session.timeout.ms", Class::Used, Some("45000")),
    ("group.streams.num.standby.replicas", Class::Used, Some("0")),
    ("group.streams.session.timeout.ms", Class::Used, Some("45000")),
    ("http.basic.auth.users", Class::Used, None),
    ("http.listen", Class::Used, None),
    ("http.ssl.enable", Class::Used, Some("false")),
    ("initial.broker.registration.timeout.ms", Class::Used, Some("60000")),
    ("inter.broker.listener.name", Class::Used, None),
    ("internal.metadata.delete.delay.millis", Class::Ignored, Some("60000")),
    ("internal.metadata.log.segment.bytes", Class::Ignored, None),
    ("internal.metadata.max.batch.size.in.bytes", Class::Ignored, Some("8388608")),
    ("internal.topic.protection.enable", Class::Used, Some("true")),
    ("kafka.metrics.polling.interval.secs", Class::Ignored, Some("10")),
    ("kafka.metrics.reporters", Class::Ignored, Some("")),
    ("leader.imbalance.check.interval.seconds", Class::Used, Some("300")),
    ("leader.replication.throttled.rate", Class::Used, Some("9223372036854775807")),
    ("listener.security.protocol.map", Class::Used, Some("SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT")),
    ("listeners", Class::Used, Some("PLAINTEXT://:9092")),
    ("log.cleaner.backoff.ms", Class::Used, Some("15000")),
    ("log.cleaner.dedupe.buffer.size", Class::Used, Some("134217728")),
    ("log.cleaner.delete.retention.ms", Class::Used, Some("86400000")),
    ("log.cleaner.enable", Class::Used, Some("true")),
    ("log.cleaner.io.buffer.load.factor", Class::Ignored, Some("0.9")),
    ("log.cleaner.io.buffer.size", Class::Ignored, Some("524288")),
    ("log.cleaner.io.max.bytes.per.second", Class::Used, Some("1.7976931348623157E308")),
    ("log.cleaner.max.compaction.lag.ms", Class::Used, Some("9223372036854775807")),
    ("log.cleaner.min.cleanable.ratio", Class::Used, Some("0.5")),
    ("log.cleaner.min.compaction.lag.ms", Class::Used, Some("0")),
    ("log.cleaner.threads", Class::Ignored, Some("1")),
    ("log.cleanup.policy", Class::Used, Some("delete")),
    ("log.clock.jump.probation.ms", Class::Used, Some("86400000")),
    ("log.dir", Class::Used, Some("/tmp/kafka-logs")),
    ("log.dir.demotion.enable", Class::Used, Some("true")),
    ("log.dir.failure.timeout.ms", Class::Ignored, Some("30000")),
    ("log.dir.probation.ms", Class::Used, Some("30000")),
    ("log.dir.slow.threshold.ms", Class::Used, Some("200")),
    ("log.dir.stall.timeout.ms", Class::Used, Some("2000")),
    ("log.dirs", Class::Used, None),
    ("log.durability", Class::Used, Some("fsync")),
    ("log.flush.interval.messages", Class::Used, Some("9223372036854775807")),
    ("log.flush.interval.ms", Class::Used, None),
    ("log.flush.offset.checkpoint.interval.ms", Class::Ignored, Some("60000")),
    ("log.flush.scheduler.interval.ms", Class::Used, Some("9223372036854775807")),
    ("log.flush.start.offset.checkpoint.interval.ms", Class::Ignored, Some("60000")),
    ("log.index.interval.bytes", Class::Used, Some("4096")),
    ("log.index.size.max.bytes", Class::Used, Some("10485760")),
    ("log.initial.task.delay.ms", Class::Ignored, Some("30000")),
    ("log.journal.bytes", Class::Used, Some("134217728")),
    ("log.local.retention.bytes", Class::Used, Some("-2")),
    ("log.local.retention.ms", Class::Used, Some("-2")),
    ("log.message.timestamp.after.max.ms", Class::Used, Some("3600000")),
    ("log.message.timestamp.before.max.ms", Class::Used, Some("9223372036854775807")),
    ("log.message.timestamp.type", Class::Used, Some("CreateTime")),
    ("log.preallocate", Class::Used, Some("false")),
    ("log.recovery.interval.bytes", Class::Used, Some("16777216")),
    ("log.retention.bytes", Class::Used, Some("-1")),
    ("log.retention.check.interval.ms", Class::Used, Some("300000")),
    ("log.retention.hours", Class::Used, Some("168")),
    ("log.retention.minutes", Class::Used, None),
    ("log.retention.ms", Class::Used, None),
    ("log.roll.hours", Class::Used, Some("168")),
    ("log.roll.jitter.hours", Class::Used, Some("0")),
    ("log.roll.jitter.ms", Class::Used, None),
    ("log.roll.ms", Class::Used, None),
    ("log.scrub.max.bytes.per.second", Class::Used, Some("1048576")),
    ("log.segment.bytes", Class::Used, Some("1073741824")),
    ("log.segment.delete.delay.ms", Class::Used, Some("60000")),
    ("max.connection.creation.rate", Class::Used, Some("2147483647")),
    ("max.connections", Class::Used, Some("2147483647")),
    ("max.connections.per.ip", Class::Used, Some("2147483647")),
    ("max.connections.per.ip.overrides", Class::Used, Some("")),
    ("max.incremental.fetch.session.cache.slots", Class::Used, Some("1000")),
    ("max.partitions", Class::Used, Some("100000")),
    ("max.request.partition.size.limit", Class::Used, Some("2000")),
    ("message.max.bytes", Class::Used, Some("1048588")),
    ("metadata.log.dir", Class::Used, None),
    ("metadata.log.max.record.bytes.between.snapshots", Class::Used, Some("20971520")),
    ("metadata.log.max.snapshot.interval.ms", Class::Used, Some("3600000")),
    ("metadata.log.segment.bytes", Class::Used, Some("1073741824")),
    ("metadata.log.segment.ms", Class::Used, Some("604800000")),
    ("metadata.max.idle.interval.ms", Class::Ignored, Some("500")),
    ("metadata.max.retention.bytes", Class::Used, Some("104857600")),
    ("metadata.max.retention.ms", Class::Used, Some("604800000")),
    ("metric.reporters", Class::Ignored, Some("org.apache.kafka.common.metrics.JmxReporter")),
    ("metrics.num.samples", Class::Ignored, Some("2")),
    ("metrics.recording.level", Class::Ignored, Some("INFO")),
    ("metrics.sample.window.ms", Class::Ignored, Some("30000")),
    ("min.insync.replicas", Class::Used, Some("1")),
    ("node.id", Class::Used, None),
    ("node.memory.bytes", Class::Used, None),
    ("num.io.threads", Class::Ignored, Some("8")),
    ("num.network.threads", Class::Ignored, Some("3")),
    ("num.partitions", Class::Used, Some("1")),
    ("num.recovery.threads.per.data.dir", Class::Ignored, Some("2")),
    ("num.replica.alter.log.dirs.threads", Class::Ignored, None),
    ("num.replica.fetchers", Class::Ignored, Some("1")),
    ("offset.metadata.max.bytes", Class::Used, Some("4096")),
    ("offsets.commit.timeout.ms", Class::Ignored, Some("5000")),
    ("offsets.load.buffer.size", Class::Ignored, Some("5242880")),
    ("offsets.retention.check.interval.ms", Class::Used, Some("600000")),
    ("offsets.retention.minutes", Class::Used, Some("10080")),
    ("offsets.topic.compression.codec", Class::Ignored, Some("0")),
    ("offsets.topic.num.partitions", Class::Used, Some("50")),
    ("offsets.topic.replication.factor", Class::Used, Some("3")),
    ("offsets.topic.segment.bytes", Class::Used, Some("104857600")),
    ("principal.builder.class", Class::Refused, Some("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder")),
    ("process.roles", Class::Used, None),
    ("producer.id.expiration.check.interval.ms", Class::Used, Some("600000")),
    ("producer.id.expiration.ms", Class::Used, Some("86400000")),
    ("producer.id.max.per.broker", Class::Used, Some("500000")),
    ("producer.id.max.per.partition", Class::Used, Some("100000")),
    ("producer.purgatory.purge.interval.requests", Class::Ignored, Some("1000")),
    ("queued.max.request.bytes", Class::Used, Some("-1")),
    ("queued.max.requests", Class::Ignored, Some("500")),
    ("quota.window.num", Class::Ignored, Some("11")),
    ("quota.window.size.seconds", Class::Ignored, Some("1")),
    ("remote.fetch.max.wait.ms", Class::Ignored, Some("500")),
    ("remote.list.offsets.request.timeout.ms", Class::Used, Some("30000")),
    ("remote.log.cache.bytes", Class::Used, Some("58720256")),
    ("remote.log.index.file.cache.total.size.bytes", Class::Ignored, Some("1073741824")),
    ("remote.log.index.file.cache.ttl.ms", Class::Ignored, Some("900000")),
    ("remote.log.manager.copier.thread.pool.size", Class::Ignored, Some("10")),
    ("remote.log.manager.copy.max.bytes.per.second", Class::Used, Some("9223372036854775807")),
    ("remote.log.manager.copy.quota.window.num", Class::Ignored, Some("11")),
    ("remote.log.manager.copy.quota.window.size.seconds", Class::Ignored, Some("1")),
    ("remote.log.manager.expiration.thread.pool.size", Class::Ignored, Some("10")),
    ("remote.log.manager.fetch.max.bytes.per.second", Class::Used, Some("9223372036854775807")),
    ("remote.log.manager.fetch.quota.window.num", Class::Ignored, Some("11")),
    ("remote.log.manager.fetch.quota.window.size.seconds", Class::Ignored, Some("1")),
    ("remote.log.manager.follower.thread.pool.size", Class::Ignored, Some("2")),
    ("remote.log.manager.task.interval.ms", Class::Used, Some("30000")),
    ("remote.log.manager.task.retry.backoff.max.ms", Class::Used, Some("30000")),
    ("remote.log.manager.task.retry.backoff.ms", Class::Used, Some("500")),
    ("remote.log.manager.task.retry.jitter", Class::Ignored, Some("0.2")),
    ("remote.log.manager.thread.pool.size", Class::Ignored, Some("2")),
    ("remote.log.metadata.custom.metadata.max.bytes", Class::Ignored, Some("128")),
    ("remote.log.metadata.manager.class.name", Class::Ignored, Some("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager")),
    ("remote.log.metadata.manager.class.path", Class::Ignored, None),
    ("remote.log.metadata.manager.impl.prefix", Class::Ignored, Some("rlmm.config.")),
    ("remote.log.metadata.manager.listener.name", Class::Ignored, None),
    ("remote.log.orphan.check.interval.ms", Class::Used, Some("3600000")),
    ("remote.log.reader.max.pending.tasks", Class::Ignored, Some("100")),
    ("remote.log.reader.threads", Class::Ignored, Some("10")),
    ("remote.log.segment.bytes", Class::Used, Some("16777216")),
    ("remote.log.storage.manager.class.name", Class::Ignored, None),
    ("remote.log.storage.manager.class.path", Class::Ignored, None),
    ("remote.log.storage.manager.impl.prefix", Class::Ignored, Some("rsm.config.")),
    ("remote.log.storage.system.enable", Class::Used, Some("false")),
    ("remote.log.storage.url", Class::Used, None),
    ("remote.log.upload.buffer.bytes", Class::Used, Some("50331648")),
    ("remote.log.upload.interval.ms", Class::Used, Some("300000")),
    ("replica.alter.log.dirs.io.max.bytes.per.second", Class::Used, Some("9223372036854775807")),
    ("replica.fetch.backoff.ms", Class::Ignored, Some("1000")),
    ("replica.fetch.max.bytes", Class::Used, Some("1048576")),
    ("replica.fetch.min.bytes", Class::Used, Some("1")),
    ("replica.fetch.response.max.bytes", Class::Used, Some("10485760")),
    ("replica.fetch.unreachable.timeout.ms", Class::Used, Some("5000")),
    ("replica.fetch.wait.max.ms", Class::Used, Some("500")),
    ("replica.high.watermark.checkpoint.interval.ms", Class::Used, Some("5000")),
    ("replica.lag.time.max.ms", Class::Used, Some("30000")),
    ("replica.selector.class", Class::Used, None),
    ("replica.socket.receive.buffer.bytes", Class::Ignored, Some("65536")),
    ("replica.socket.timeout.ms", Class::Ignored, Some("30000")),
    ("replication.quota.window.num", Class::Ignored, Some("11")),
    ("replication.quota.window.size.seconds", Class::Ignored, Some("1")),
    ("request.timeout.ms", Class::Ignored, Some("30000")),
    ("sasl.client.callback.handler.class", Class::Refused, None),
    ("sasl.enabled.mechanisms", Class::Used, Some("GSSAPI")),
    ("sasl.jaas.config", Class::Used, None),
    ("sasl.kerberos.kinit.cmd", Class::Refused, Some("/usr/bin/kinit")),
    ("sasl.kerberos.min.time.before.relogin", Class::Refused, Some("60000")),
    ("sasl.kerberos.principal.to.local.rules", Class::Refused, Some("DEFAULT")),
    ("sasl.kerberos.service.name", Class::Refused, None),
    ("sasl.kerberos.ticket.renew.jitter", Class::Refused, Some("0.05")),
    ("sasl.kerberos.ticket.renew.window.factor", Class::Refused, Some("0.8")),
    ("sasl.login.callback.handler.class", Class::Used, None),
    ("sasl.login.class", Class::Refused, None),
    ("sasl.login.connect.timeout.ms", Class::Refused, None),
    ("sasl.login.read.timeout.ms", Class::Refused, None),
    ("sasl.login.refresh.buffer.seconds", Class::Refused, Some("300")),
    ("sasl.login.refresh.min.period.seconds", Class::Refused, Some("60")),
    ("sasl.login.refresh.window.factor", Class::Refused, Some("0.8")),
    ("sasl.login.refresh.window.jitter", Class::Refused, Some("0.05")),
    ("sasl.login.retry.backoff.max.ms", Class::Refused, Some("10000")),
    ("sasl.login.retry.backoff.ms", Class::Refused, Some("100")),
    ("sasl.mechanism.controller.protocol", Class::Used, Some("GSSAPI")),
    ("sasl.mechanism.inter.broker.protocol", Class::Used, Some("GSSAPI")),
    ("sasl.oauthbearer.allow.unverified.audience", Class::Used, Some("false")),
    ("sasl.oauthbearer.allow.unverified.issuer", Class::Used, Some("false")),
    ("sasl.oauthbearer.assertion.algorithm", Class::Refused, Some("RS256")),
    ("sasl.oauthbearer.assertion.claim.aud", Class::Refused, None),
    ("sasl.oauthbearer.assertion.claim.exp.seconds", Class::Refused, Some("300")),
    ("sasl.oauthbearer.assertion.claim.iss", Class::Refused, None),
    ("sasl.oauthbearer.assertion.claim.jti.include", Class::Refused, Some("false")),
    ("sasl.oauthbearer.assertion.claim.nbf.seconds", Class::Refused, Some("60")),
    ("sasl.oauthbearer.assertion.claim.sub", Class::Refused, None),
    ("sasl.oauthbearer.assertion.file", Class::Refused, None),
    ("sasl.oauthbearer.assertion.private.key.file", Class::Refused, None),
    ("sasl.oauthbearer.assertion.private.key.passphrase", Class::Refused, None),
    ("sasl.oauthbearer.assertion.template.file", Class::Refused, None),
    ("sasl.oauthbearer.client.credentials.client.id", Class::Used, None),
    ("sasl.oauthbearer.client.credentials.client.secret", Class::Used, None),
    ("sasl.oauthbearer.clock.skew.seconds", Class::Used, Some("30")),
    ("sasl.oauthbearer.expected.audience", Class::Used, Some("")),
    ("sasl.oauthbearer.expected.issuer", Class::Used, None),
    ("sasl.oauthbearer.jwks.endpoint.refresh.ms", Class::Used, Some("3600000")),
    ("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", Class::Refused, Some("10000")),
    ("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", Class::Refused, Some("100")),
    ("sasl.oauthbearer.jwks.endpoint.url", Class::Used, None),
    ("sasl.oauthbearer.jwt.retriever.class", Class::Refused, Some("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever")),
    ("sasl.oauthbearer.jwt.validator.class", Class::Refused, Some("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator")),
    ("sasl.oauthbearer.scope", Class::Used, None),
    ("sasl.oauthbearer.scope.claim.name", Class::Used, Some("scope")),
    ("sasl.oauthbearer.sub.claim.name", Class::Used, Some("sub")),
    ("sasl.oauthbearer.token.endpoint.url", Class::Used, None),
    ("sasl.server.callback.handler.class", Class::Used, None),
    ("sasl.server.max.receive.size", Class::Used, Some("524288")),
    ("security.inter.broker.protocol", Class::Used, Some("PLAINTEXT")),
    ("security.providers", Class::Refused, None),
    ("server.max.startup.time.ms", Class::Ignored, Some("9223372036854775807")),
    ("share.coordinator.append.linger.ms", Class::Ignored, Some("-1")),
    ("share.coordinator.cached.buffer.max.bytes", Class::Ignored, Some("1048588")),
    ("share.coordinator.cold.partition.snapshot.interval.ms", Class::Ignored, Some("300000")),
    ("share.coordinator.load.buffer.size", Class::Ignored, Some("5242880")),
    ("share.coordinator.snapshot.update.records.per.snapshot", Class::Ignored, Some("500")),
    ("share.coordinator.state.topic.compression.codec", Class::Ignored, Some("0")),
    ("share.coordinator.state.topic.min.isr", Class::Used, Some("2")),
    ("share.coordinator.state.topic.num.partitions", Class::Used, Some("50")),
    ("share.coordinator.state.topic.prune.interval.ms", Class::Used, Some("300000")),
    ("share.coordinator.state.topic.replication.factor", Class::Used, Some("3")),
    ("share.coordinator.state.topic.segment.bytes", Class::Used, Some("104857600")),
    ("share.coordinator.threads", Class::Ignored, Some("1")),
    ("share.coordinator.write.timeout.ms", Class::Ignored, Some("5000")),
    ("share.fetch.purgatory.purge.interval.requests", Class::Ignored, Some("1000")),
    ("socket.connection.setup.timeout.max.ms", Class::Used, Some("30000")),
    ("socket.connection.setup.timeout.ms", Class::Used, Some("10000")),
    ("socket.listen.backlog.size", Class::Used, Some("50")),
    ("socket.receive.buffer.bytes", Class::Used, Some("102400")),
    ("socket.request.max.bytes", Class::Used, Some("104857600")),
    ("socket.send.buffer.bytes", Class::Used, Some("102400")),
    ("ssl.allow.dn.changes", Class::Used, Some("false")),
    ("ssl.allow.san.changes", Class::Used, Some("false")),
    ("ssl.cipher.suites", Class::Used, Some("")),
    ("ssl.client.auth", Class::Used, Some("none")),
    ("ssl.crl.location", Class::Used, None),
    ("ssl.enabled.protocols", Class::Used, Some("TLSv1.2,TLSv1.3")),
    ("ssl.endpoint.identification.algorithm", Class::Used, Some("https")),
    ("ssl.engine.factory.class", Class::Refused, None),
    ("ssl.key.password", Class::Used, None),
    ("ssl.keymanager.algorithm", Class::Refused, Some("SunX509")),
    ("ssl.keystore.certificate.chain", Class::Used, None),
    ("ssl.keystore.key", Class::Used, None),
    ("ssl.keystore.location", Class::Used, None),
    ("ssl.keystore.password", Class::Used, None),
    ("ssl.keystore.type", Class::Used, Some("JKS")),
    ("ssl.principal.mapping.rules", Class::Used, Some("DEFAULT")),
    ("ssl.protocol", Class::Refused, Some("TLSv1.3")),
    ("ssl.provider", Class::Refused, None),
    ("ssl.secure.random.implementation", Class::Refused, None),
    ("ssl.trustmanager.algorithm", Class::Refused, Some("PKIX")),
    ("ssl.truststore.certificates", Class::Used, None),
    ("ssl.truststore.location", Class::Used, None),
    ("ssl.truststore.password", Class::Used, None),
    ("ssl.truststore.type", Class::Used, Some("JKS")),
    ("super.users", Class::Used, Some("")),
    ("telemetry.max.bytes", Class::Used, Some("1048576")),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", Class::Ignored, Some("10000")),
    ("transaction.aborted.max.per.broker", Class::Used, Some("2000000")),
    ("transaction.coordinator.max.bytes", Class::Used, Some("134217728")),
    ("transaction.max.timeout.ms", Class::Used, Some("900000")),
    ("transaction.partition.verification.enable", Class::Ignored, Some("true")),
    ("transaction.remove.expired.transaction.cleanup.interval.ms", Class::Used, Some("3600000")),
    ("transaction.state.log.load.buffer.size", Class::Ignored, Some("5242880")),
    ("transaction.state.log.min.isr", Class::Used, Some("2")),
    ("transaction.state.log.num.partitions", Class::Used, Some("50")),
    ("transaction.state.log.replication.factor", Class::Used, Some("3")),
    ("transaction.state.log.segment.bytes", Class::Used, Some("104857600")),
    ("transaction.two.phase.commit.enable", Class::Refused, Some("false")),
    ("transactional.id.expiration.ms", Class::Used, Some("604800000")),
    ("unclean.leader.election.enable", Class::Used, Some("false")),
    ("unclean.leader.election.interval.ms", Class::Used, Some("300000")),
    ("unstable.api.versions.enable", Class::Ignored, Some("false")),
    ("unstable.feature.versions.enable", Class::Ignored, Some("false")),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_order() {
        assert!(KNOWN.is_sorted_by(|a, b| a.0 < b.0));
    }

    #[test]
    fn unsupported_safety_settings_are_refused_unless_disabled() {
        assert!(!is_allowed("principal.builder.class", "com.example.Builder"));
        assert!(is_allowed("principal.builder.class", ""));
        assert!(is_allowed("num.io.threads", "8"));
        assert!(is_allowed("security.inter.broker.protocol", "PLAINTEXT"));
    }

    #[test]
    fn an_unknown_name_has_no_class() {
        assert_eq!(class("log.retention.ours"), None);
        assert_eq!(class("log.retention.hours"), Some(Class::Used));
        assert_eq!(class("num.io.threads"), Some(Class::Ignored));
        assert_eq!(class("listener.name.public.max.connections"), Some(Class::Ignored));
    }
}
