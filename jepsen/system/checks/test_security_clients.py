"""Tests TLS, SASL and ACLs on one node with Java, librdkafka, franz-go and KafkaJS, `kafka-acls` and `kafka-configs`.

The tools create the users and ACLs. Each client then produces and consumes with mutual TLS and with every SASL mechanism, is refused with
bad credentials or without an ACL, keeps a connection across re-authentications, and loses it when its user is deleted. Raw requests
check the exact error messages and the end of a session. Finally, the tools remove what they created.
"""

import contextlib
import dataclasses
import json
import re
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import harness
import security
import wire
from application import Launcher
from cluster import Cluster
from harness import CACHE, SYSTEM, CheckError, require, retry
from security import Access, AuthenticationError, Authority, Connection, Identity, Listener, Login, expect, jaas, run
from security_cases import Case, run_librdkafka
from security_tokens import AUDIENCE, ISSUER, Issuer

KAFKAJS = SYSTEM / "clients/node/security.js"
CLIENTS = ("java", "librdkafka", "franz", "kafkajs")

UNENCRYPTED = Listener("UNENCRYPTED", "SASL_PLAINTEXT", 0)
ENCRYPTED = Listener("ENCRYPTED", "SASL_SSL", 10)
MUTUAL = Listener("MUTUAL", "SSL", 20)
EXPIRING = Listener("EXPIRING", "SASL_SSL", 30)
CONTROLLER = Listener("CONTROLLER", "SSL", 100)
JWKS_OFFSET = 50
SESSION_MS = 5000
PAST_SESSION_SECONDS = SESSION_MS / 1000 + 0.2
STORE_PASSWORD, KEY_PASSWORD = "store-secret", "key-secret"
VALIDATOR = "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"

NODE = Login("PLAIN", "node", "node-secret")
ADMIN = Login("SCRAM-SHA-512", "admin", "admin-secret")
PLAIN = Login("PLAIN", "plain", "plain-secret")
SCRAM_256 = Login("SCRAM-SHA-256", "scram", "secret-256")
SCRAM_512 = Login("SCRAM-SHA-512", "scram", "secret-512")
TOKEN_USER, CERTIFICATE_USER = "bearer", "alice@clients"
# Users that are deleted while they are connected.
TEMPORARY = {client: Login("SCRAM-SHA-256", f"temporary-{client}", "temporary-secret") for client in (*CLIENTS, "raw")}
# The users may read and write topics and groups with this prefix, and only describe the topic DESCRIBE_ONLY.
PREFIX = "allowed-"
REFUSED, PRIVATE, DESCRIBE_ONLY = f"{PREFIX}refused", "private", "describe-only"

PLAIN_FAILED = "Authentication failed: Invalid username or password"
SCRAM_FAILED = "Authentication failed during {} due to invalid credentials with SASL mechanism {}"
TOKEN_FAILED = '{"status":"invalid_token"}'

# TLS libraries choose different alerts for the same fault, so any alert about a certificate is accepted.
ALERT = "(certificate.(unknown|expired|required)|bad.certificate|(unknown|expired).certificate|unknown.ca|decrypt)"
# What each client reports, as regular expressions. {} stands for the broker's message.
ERRORS = {
    "java": {
        "password": "SaslAuthenticationException: {}",
        "token": "SaslAuthenticationException: {}",
        "certificate": f"SslAuthenticationException.*fatal alert: {ALERT}",
        "topic": "TopicAuthorizationException",
        "group": "GroupAuthorizationException",
    },
    "librdkafka": {
        "password": "code=_AUTHENTICATION.*{}",
        "token": "code=_AUTHENTICATION.*{}",
        "certificate": f"alert {ALERT}",
        "topic": "code=TOPIC_AUTHORIZATION_FAILED",
        "group": "code=GROUP_AUTHORIZATION_FAILED",
    },
    "franz": {
        "password": "SASL_AUTHENTICATION_FAILED.*{}",
        "token": "SASL_AUTHENTICATION_FAILED.*{}",
        "certificate": f"remote error: tls: (error )?{ALERT}",
        "topic": "TOPIC_AUTHORIZATION_FAILED",
        "group": "GROUP_AUTHORIZATION_FAILED",
    },
    "kafkajs": {
        "password": "KafkaJSSASLAuthenticationError.*{}",
        # KafkaJS takes the error challenge for success, and sends its next request.
        "token": "ILLEGAL_SASL_STATE",
        "certificate": f"alert {ALERT}",
        "topic": "TOPIC_AUTHORIZATION_FAILED",
        "group": "KafkaJSGroupCoordinatorNotFound",
    },
}


class Credentials:
    """The certificates, stores and tokens of the check."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder, self.issuer = folder, Issuer(folder)
        authority = Authority(folder, "authority")
        self.authority = authority.certificate
        subject = "/O=Example/OU=Clients/CN=Alice"
        self.client = authority.issue("client", subject)
        self.unmapped = authority.issue("unmapped", "/O=Example/OU=Guests/CN=Alice")
        self.bad_certificates = {
            "expired": authority.issue("expired", subject, days=0),
            # The issuer has the name of the trusted one, so clients that select a certificate by its issuer send this one.
            "untrusted": self.impostor().issue("untrusted", subject),
            "missing": None,
        }
        self.servers = {
            listener: authority.issue(listener.name.lower(), "/O=Example/OU=Nodes/CN=node", rsa=listener == ENCRYPTED)
            for listener in (ENCRYPTED, MUTUAL, EXPIRING, CONTROLLER)
        }
        token = partial(self.issuer.token, TOKEN_USER)
        self.bearer = Login("OAUTHBEARER", TOKEN_USER, token())
        self.bad_tokens = {
            "expired": token(exp=int(time.time()) - 3600),
            "wrong-issuer": token(iss="https://other.example"),
            "wrong-audience": token(aud="other"),
            "wrong-signature": token(key=self.servers[ENCRYPTED].key),
        }

    def impostor(self) -> Authority:
        folder = self.folder / "untrusted"
        folder.mkdir()
        return Authority(folder, "authority")

    def logins(self) -> list[Login]:
        return [PLAIN, SCRAM_256, SCRAM_512, self.bearer]

    def bad_logins(self) -> Iterator[tuple[str, Login, str]]:
        """The name of each case, its login, and the broker's error message."""
        for login in (PLAIN, SCRAM_256, SCRAM_512):
            message = PLAIN_FAILED if login == PLAIN else SCRAM_FAILED.format("authentication", login.mechanism)
            yield f"{login.mechanism}-wrong-password", dataclasses.replace(login, secret="wrong"), message
            yield f"{login.mechanism}-unknown-user", dataclasses.replace(login, user="unknown"), message
        for name, token in self.bad_tokens.items():
            yield f"token-{name}", dataclasses.replace(self.bearer, secret=token), TOKEN_FAILED

    def pkcs12(self, listener: Listener) -> Path:
        identity = self.servers[listener]
        store = identity.store.with_suffix(".p12")
        options = ("-certfile", self.authority, "-name", "node", "-passout", f"pass:{STORE_PASSWORD}")
        run("openssl", "pkcs12", "-export", "-in", identity.store, *options, "-out", store)
        return store

    def jks(self, listener: Listener) -> Path:
        source = self.pkcs12(listener)
        store = source.with_suffix(".jks")
        target = ("-destkeystore", store, "-deststoretype", "JKS", "-deststorepass", STORE_PASSWORD, "-destkeypass", KEY_PASSWORD)
        keytool("-importkeystore", "-srckeystore", source, "-srcstorepass", STORE_PASSWORD, "-srcalias", "node", *target)
        return store

    def truststore(self, kind: str) -> dict[str, object]:
        store = self.folder / f"truststore.{kind.lower()}"
        keytool("-importcert", "-file", self.authority, "-keystore", store, "-storetype", kind, "-storepass", STORE_PASSWORD)
        return {"ssl.truststore.type": kind, "ssl.truststore.location": store, "ssl.truststore.password": STORE_PASSWORD}


def keytool(*arguments: str | Path) -> None:
    run("keytool", "-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-noprompt", *arguments)


class Node:
    def __init__(self, new_cluster: Callable[..., Cluster], credentials: Credentials, jwks_url: str) -> None:
        self.credentials = credentials
        settings: dict[str, object] = {
            "sasl.mechanism.inter.broker.protocol": NODE.mechanism,
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
            "sasl.oauthbearer.expected.issuer": ISSUER,
            "sasl.oauthbearer.expected.audience": f"unused,{AUDIENCE}",
            "ssl.principal.mapping.rules": "RULE:^CN=(.*),OU=Nodes,.*$/$1/,RULE:^CN=(.*),OU=(Clients),O=Example$/$1@$2/L,DEFAULT",
            "authorizer.class.name": security.AUTHORIZER,
            "super.users": f"User:{NODE.user};User:{ADMIN.user}",
            "auto.create.topics.enable": "false",
            "offsets.topic.num.partitions": 1,
            "group.consumer.min.heartbeat.interval.ms": 500,
            "group.consumer.heartbeat.interval.ms": 500,
        }
        sasl = {
            "plain.sasl.jaas.config": security.plain_jaas(NODE, PLAIN),
            "scram-sha-256.sasl.jaas.config": jaas("SCRAM-SHA-256"),
            "scram-sha-512.sasl.jaas.config": jaas("SCRAM-SHA-512"),
            "oauthbearer.sasl.jaas.config": jaas("OAUTHBEARER"),
            "oauthbearer.sasl.server.callback.handler.class": VALIDATOR,
            "sasl.oauthbearer.jwks.endpoint.url": credentials.issuer.jwks.as_uri(),
        }
        pem = {
            listener: {"ssl.keystore.type": "PEM", "ssl.keystore.location": each.store} for listener, each in credentials.servers.items()
        }
        # JKS is the default type.
        jks = {
            "ssl.keystore.location": credentials.jks(ENCRYPTED),
            "ssl.keystore.password": STORE_PASSWORD,
            "ssl.key.password": KEY_PASSWORD,
        }
        pkcs12 = {
            "ssl.keystore.type": "PKCS12",
            "ssl.keystore.location": credentials.pkcs12(MUTUAL),
            "ssl.keystore.password": STORE_PASSWORD,
        }
        by_listener: dict[Listener, harness.Settings] = {
            UNENCRYPTED: sasl | {"sasl.oauthbearer.jwks.endpoint.url": jwks_url},
            ENCRYPTED: sasl | jks,
            EXPIRING: sasl | pem[EXPIRING] | {"connections.max.reauth.ms": SESSION_MS},
            MUTUAL: pkcs12 | credentials.truststore("PKCS12") | {"ssl.client.auth": "required"},
            CONTROLLER: pem[CONTROLLER] | credentials.truststore("JKS") | {"ssl.client.auth": "required"},
        }
        for listener, overrides in by_listener.items():
            settings |= security.listener_settings(listener.name, overrides)
        listeners = (UNENCRYPTED, ENCRYPTED, MUTUAL, EXPIRING, CONTROLLER)
        access = Access(UNENCRYPTED, login=ADMIN)
        self.cluster = new_cluster(settings, count=1, quorum_kind="standalone", listeners=listeners, access=access, users=[ADMIN])
        # Kafka serves a deleted user until its session expires.
        self.ends_sessions = self.cluster.program != harness.KAFKA

    def open(self, listener: Listener, login: Login | None = None, identity: Identity | None = None) -> contextlib.closing[Connection]:
        authorities = None if listener == UNENCRYPTED else self.credentials.authority
        return contextlib.closing(self.cluster.connect(1, Access(listener, authorities, login, identity)))

    def login_error(self, listener: Listener, login: Login) -> str | None:
        try:
            with self.open(listener, login):
                return None
        except AuthenticationError as error:
            return str(error)


class Jvm(Launcher):
    """One JVM for Kafka's tools and the Java client."""

    def __init__(self, node: Node, folder: Path) -> None:
        self.node, self.folder = node, folder
        super().__init__(folder)

    def tool(self, name: str, arguments: str, login: Login = ADMIN, status: int = 0) -> str:
        config = harness.write_properties(self.folder / "tool.properties", Access(ENCRYPTED, self.node.credentials.authority, login).java())
        connection = ("--bootstrap-server", self.node.cluster.address(ENCRYPTED), "--command-config", str(config))
        return self.run(name, *connection, *arguments.split(), status=status)

    def acls(self, arguments: str, login: Login = ADMIN, status: int = 0) -> str:
        return self.tool("org.apache.kafka.tools.AclCommand", arguments, login, status)

    def configs(self, arguments: str, login: Login = ADMIN, status: int = 0) -> str:
        return self.tool("org.apache.kafka.tools.ConfigCommand", arguments, login, status)


def expect_lines(what: str, listing: Callable[[], str], *expected: str) -> None:
    """Waits until a tool prints these lines and no others. A broker applies a change shortly after it is acknowledged."""

    def unordered(lines: Iterable[str]) -> list[list[str]]:
        """The order of the lines, and of the items in a line, is unspecified."""
        return sorted(sorted(line.replace(",", "").split()) for line in lines if line.strip())

    def attempt() -> None:
        lines = listing().splitlines()
        require(unordered(lines) == unordered(expected), f"expected {list(expected)}, got {lines}")

    retry(what, attempt, 5)


def expect_text(what: str, output: str, text: str) -> None:
    if text not in output:
        raise CheckError(f"{what}: expected `{text}` in:\n{output[:3000]}")


def principals(*users: str) -> str:
    return " ".join(f"--allow-principal User:{user}" for user in users)


USERS = principals(PLAIN.user, SCRAM_256.user, TOKEN_USER, CERTIFICATE_USER, *(login.user for login in TEMPORARY.values()))
GRANT = f"{USERS} --producer --consumer --topic {PREFIX} --group {PREFIX} --resource-pattern-type prefixed"
DESCRIBE_GRANT = f"--allow-principal User:* --allow-host {harness.HOST} --operation Describe --topic {DESCRIBE_ONLY}"
SCRAM_USER = f"--entity-type users --entity-name {SCRAM_256.user}"


def add_with_tools(jvm: Jvm) -> None:
    for login, iterations in ((SCRAM_256, "iterations=8192,"), (SCRAM_512, "")):
        jvm.configs(f"--alter {SCRAM_USER} --add-config {login.mechanism}=[{iterations}password={login.secret}]")
    described = f"SCRAM credential configs for user-principal '{SCRAM_256.user}' are"
    credentials = f"{described} SCRAM-SHA-256=iterations=8192, SCRAM-SHA-512=iterations=4096"
    expect_lines("describing a user", partial(jvm.configs, f"--describe {SCRAM_USER}"), credentials)
    jvm.acls(f"--add {GRANT}")
    jvm.acls(f"--add {DESCRIBE_GRANT}")
    expect_lines(
        "listing the ACLs of a topic",
        partial(jvm.acls, f"--list --topic {DESCRIBE_ONLY}"),
        f"Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name={DESCRIBE_ONLY}, patternType=LITERAL)`:",
        f"(principal=User:*, host={harness.HOST}, operation=DESCRIBE, permissionType=ALLOW)",
    )
    expect_lines(
        "listing the ACLs that match a topic",
        partial(jvm.acls, f"--list --topic {REFUSED} --resource-pattern-type match --principal User:{PLAIN.user}"),
        f"ACLs for principal `User:{PLAIN.user}`",
        f"Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name={PREFIX}, patternType=PREFIXED)`:",
        *(
            f"(principal=User:{PLAIN.user}, host=*, operation={name}, permissionType=ALLOW)"
            for name in ("READ", "WRITE", "CREATE", "DESCRIBE")
        ),
    )


def check_quota_tool(jvm: Jvm) -> None:
    entities = {
        "--entity-type users --entity-name limited": "user-principal 'limited'",
        "--entity-type clients --entity-default": "the default client-id",
        "--entity-type users --entity-name limited --entity-type clients --entity-name app": "user-principal 'limited', client-id 'app'",
    }
    for (entity, name), key in zip(entities.items(), ("producer_byte_rate", "consumer_byte_rate", "request_percentage"), strict=True):
        describe = partial(jvm.configs, f"--describe {entity}")
        jvm.configs(f"--alter {entity} --add-config {key}=1000000")
        expect_lines("describing a quota", describe, f"Quota configs for {name} are {key}=1000000.0")
        jvm.configs(f"--alter {entity} --delete-config {key}")
        expect_lines("describing a deleted quota", describe)


def check_tool_errors(jvm: Jvm) -> None:
    denied = "ClusterAuthorizationException"
    expect_text("adding an ACL without permission", jvm.acls(f"--add {principals(PLAIN.user)} --topic {PRIVATE}", PLAIN, 1), denied)
    change = f"--alter {SCRAM_USER} --add-config SCRAM-SHA-256="
    expect_text("changing a password without permission", jvm.configs(f"{change}[password=other]", PLAIN, 1), denied)
    weak = jvm.configs(f"{change}[iterations=100000,password=other]", status=1)
    expect_text("too many iterations", weak, "UnacceptableCredentialException: Too many iterations")


def remove_with_tools(node: Node, jvm: Jvm) -> None:
    jvm.acls(f"--remove --force {GRANT}")
    jvm.acls(f"--remove --force {DESCRIBE_GRANT}")
    expect_lines("listing after removing all ACLs", partial(jvm.acls, "--list"))
    with node.open(ENCRYPTED, SCRAM_512) as connection:
        expect("a topic after its ACL was removed", topic_error(connection), security.TOPIC_AUTHORIZATION_FAILED)
    jvm.configs(f"--alter {SCRAM_USER} --delete-config {SCRAM_256.mechanism}")
    expect_lines(
        "describing all users",
        partial(jvm.configs, "--describe --entity-type users"),
        *(
            f"SCRAM credential configs for user-principal '{user}' are SCRAM-SHA-512=iterations=4096"
            for user in (ADMIN.user, SCRAM_512.user)
        ),
    )
    retry("deleting a credential", lambda: require(node.login_error(ENCRYPTED, SCRAM_256), "it is still accepted"), 5)
    expect("the remaining credential", node.login_error(ENCRYPTED, SCRAM_512), None)


def topic_error(connection: Connection) -> int:
    code: int = connection.ask("Metadata", 9, topics=[{"name": REFUSED}], allowAutoTopicCreation=False)["topics"][0]["errorCode"]
    return code


def expect_closed(what: str, connection: Connection) -> None:
    with contextlib.suppress(wire.Closed, ConnectionError, ssl.SSLError):
        topic_error(connection)
        raise CheckError(f"{what}: the request was answered, but the connection must be closed")


def check_logins(node: Node) -> None:
    credentials = node.credentials
    token = partial(credentials.issuer.token, TOKEN_USER)
    for listener in (UNENCRYPTED, ENCRYPTED):
        bad = list(credentials.bad_logins())
        bad.append(("token-unsigned", Login("OAUTHBEARER", TOKEN_USER, token("none", key_id="RS256")), TOKEN_FAILED))
        bad.append(("token-unknown-key", Login("OAUTHBEARER", TOKEN_USER, token(key_id="unknown")), TOKEN_FAILED))
        for name, login, message in bad:
            expected = f"error code {security.SASL_AUTHENTICATION_FAILED}: {message}"
            expect(f"{name} on {listener.name}", node.login_error(listener, login), expected)
        expect(f"an ES256 token on {listener.name}", node.login_error(listener, Login("OAUTHBEARER", TOKEN_USER, token("ES256"))), None)
        disabled = node.login_error(listener, Login("GSSAPI", "", ""))
        expect(f"a disabled mechanism on {listener.name}", disabled, "error code 33: OAUTHBEARER,PLAIN,SCRAM-SHA-256,SCRAM-SHA-512")
        with node.open(listener) as connection:
            expect_closed(f"Metadata before SASL on {listener.name}", connection)
    for listener in (ENCRYPTED, MUTUAL, EXPIRING):
        with node.open(listener, identity=credentials.client) as connection:
            expect(f"the certificate of {listener.name}", connection.certificate, credentials.servers[listener].der())


def check_session_expiry(node: Node) -> None:
    with node.open(ENCRYPTED, PLAIN) as unlimited, node.open(EXPIRING, PLAIN) as expiring, node.open(EXPIRING, PLAIN) as renewed:
        expect("the session lifetime without a limit", unlimited.session_ms, 0)
        expect("the session lifetime", expiring.session_ms, SESSION_MS)
        for _ in range(2):
            time.sleep(PAST_SESSION_SECONDS / 2)
            renewed.authenticate(PLAIN)
        expect("a renewed session", topic_error(renewed), 0)
        expect("a session without a limit", topic_error(unlimited), 0)
        expect_closed("a request after the session expired", expiring)


def check_refused_renewals(node: Node) -> None:
    temporary = TEMPORARY["raw"]
    with node.open(ENCRYPTED, temporary) as established:
        node.cluster.delete_user(temporary)
        retry("deleting a user", lambda: require(node.login_error(UNENCRYPTED, temporary), "it is still accepted"), 5)
        if node.ends_sessions:
            expect_closed("an established session of a deleted user", established)
    with node.open(EXPIRING, SCRAM_512) as connection:
        message = SCRAM_FAILED.format("re-authentication", SCRAM_512.mechanism)
        expect_refused("re-authenticating with a wrong password", connection, Login(SCRAM_512.mechanism, SCRAM_512.user, "wrong"), message)
    with node.open(EXPIRING, PLAIN) as connection:
        message = f"Cannot change principals during re-authentication from User.{PLAIN.user}: User.{NODE.user}"
        expect_refused("re-authenticating as another user", connection, NODE, message)


def expect_refused(what: str, connection: Connection, login: Login, message: str) -> None:
    try:
        connection.authenticate(login)
    except AuthenticationError as error:
        expect(what, str(error), f"error code {security.SASL_AUTHENTICATION_FAILED}: {message}")
    else:
        raise CheckError(f"{what}: it succeeded")
    expect_closed(f"a request after {what}", connection)


def client_cases(node: Node, client: str) -> dict[Case, str]:
    """The cases of a client, each with a regular expression for its outcome."""
    credentials = node.credentials
    cases: dict[Case, str] = {}

    def add(name: str, action: str, listener: Listener, proof: Login | Identity | None, outcome: str = "^ok$", **changes: Any) -> None:
        own = f"{PREFIX}{client}-{name}"
        login = proof if isinstance(proof, Login) else Login("", "", "")
        authority = "" if listener == UNENCRYPTED else str(credentials.authority)
        keystore = str(proof.store) if isinstance(proof, Identity) else ""
        case = Case(
            name, action, own, own, node.cluster.address(listener), authority, keystore, login.mechanism, login.user, login.secret, 0
        )
        cases[dataclasses.replace(case, **changes)] = outcome

    def error(kind: str, message: str = "") -> str:
        return ERRORS[client][kind].replace("{}", re.escape(message))

    add("mutual-tls", "round-trip", MUTUAL, credentials.client)
    for login in credentials.logins():
        for listener in (UNENCRYPTED, ENCRYPTED):
            add(f"{login.mechanism}-{listener.name.lower()}", "round-trip", listener, login)
        add(f"{login.mechanism}-re-authentication", "hold", EXPIRING, login, seconds=PAST_SESSION_SECONDS)
    # A client reports the disconnection, the failed login or a timeout. On klamm the session has no limit, so only the deletion ends it.
    listener = ENCRYPTED if node.ends_sessions else EXPIRING
    add("deleted-user", "hold", listener, TEMPORARY[client], "^(?!ok$)", seconds=PAST_SESSION_SECONDS)
    for name, login, message in credentials.bad_logins():
        add(name, "produce", ENCRYPTED, login, error("token" if login.mechanism == "OAUTHBEARER" else "password", message), topic=REFUSED)
    for name, identity in credentials.bad_certificates.items():
        add(f"certificate-{name}", "produce", MUTUAL, identity, error("certificate"), topic=REFUSED)
    add("unmapped-certificate", "consume", MUTUAL, credentials.unmapped, error("group"), topic=DESCRIBE_ONLY)
    add("no-describe-acl", "produce", ENCRYPTED, PLAIN, error("topic"), topic=PRIVATE)
    add("no-write-acl", "produce", ENCRYPTED, PLAIN, error("topic"), topic=DESCRIBE_ONLY)
    add("no-read-acl", "consume", ENCRYPTED, PLAIN, error("topic"), topic=DESCRIBE_ONLY)
    add("no-group-acl", "consume", ENCRYPTED, PLAIN, error("group"), topic=REFUSED, group=PRIVATE)
    return cases


def check_client(client: str, cases: dict[Case, str], jvm: Jvm, folder: Path) -> list[str]:
    """Describes the cases whose outcome is wrong."""
    path = folder / f"{client}-cases.json"
    path.write_text(json.dumps([dataclasses.asdict(case) for case in cases]))
    if client == "librdkafka":
        outcomes = run_librdkafka(list(cases))
    elif client == "java":
        outcomes = json.loads(jvm.run("Security", str(path)).splitlines()[-1])
    elif client == "franz":
        outcomes = json.loads(run(CACHE / "bin/security", path))
    else:
        outcomes = json.loads(run("env", f"NODE_PATH={CACHE}/node/node_modules", "node", KAFKAJS, path))
    (folder / f"{client}-outcomes.json").write_text(json.dumps(outcomes, indent=2))
    wrong = [case for case, pattern in cases.items() if not re.search(pattern, outcomes[case.name], re.DOTALL)]
    return [f"{client} {case.name}: expected `{cases[case]}`, got `{outcomes[case.name]}`" for case in wrong]


def delete_connected_user(node: Node, client: str) -> None:
    topic = f"{PREFIX}{client}-deleted-user"
    with contextlib.suppress(CheckError):
        # If no record arrives, the client's own outcome says why.
        retry(topic, lambda: require(node.cluster.end_offset(topic) > 0, "no record"), 30)
    node.cluster.delete_user(TEMPORARY[client])


def check_clients(node: Node, jvm: Jvm, folder: Path) -> int:
    """Returns the number of cases."""
    cases = {client: client_cases(node, client) for client in CLIENTS}
    node.cluster.create_topics(sorted({case.topic for each in cases.values() for case in each}))
    for login in TEMPORARY.values():
        node.cluster.create_user(login)
    retry("creating a user", lambda: require(not node.login_error(UNENCRYPTED, TEMPORARY["raw"]), "it is refused"), 5)
    retry(
        "loading the group coordinator",
        lambda: harness.accepted(node.cluster.ask(node.cluster.coordinator(PRIVATE), "OffsetFetch", 7, groupId=PRIVATE)),
    )
    logins: list[Callable[[Node], None]] = [check_logins]
    sessions: list[Callable[[Node], None]] = [check_session_expiry, check_refused_renewals]
    sessions += [partial(delete_connected_user, client=client) for client in CLIENTS]
    failures = []
    # Sessions are tested afterwards: a client that waits for the CPU among a hundred others lets its session expire.
    for is_held, checks in ((False, logins), (True, sessions)):
        with ThreadPoolExecutor(len(CLIENTS) + len(checks)) as pool:
            chosen = {client: {case: it for case, it in cases[client].items() if (case.action == "hold") == is_held} for client in CLIENTS}
            clients = [pool.submit(check_client, client, chosen[client], jvm, folder) for client in CLIENTS]
            others = [pool.submit(check, node) for check in checks]
        failures += [failure for future in clients for failure in future.result()]
        failures += [f"raw requests: {error!r}" for future in others if (error := future.exception())]
    if failures:
        raise CheckError("\n".join((f"{len(failures)} cases", *failures)))
    for topic in (REFUSED, PRIVATE, DESCRIBE_ONLY):
        expect(f"records in {topic}", node.cluster.end_offset(topic), 0)
    for client in CLIENTS:
        expect(f"records of the deleted user of {client}", node.cluster.end_offset(f"{PREFIX}{client}-deleted-user"), 1)
    return sum(map(len, cases.values()))


@pytest.mark.busy
@pytest.mark.limit(600)
def test_security_clients(new_cluster, klamm, folder, port, stack):
    credentials = Credentials(folder / "credentials")
    url = stack.enter_context(credentials.issuer.serve(port + JWKS_OFFSET))
    if klamm == harness.KAFKA:
        harness.use_quick_jvms(f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url},{credentials.issuer.jwks.as_uri()}")
    node = Node(new_cluster, credentials, url)
    jvm = stack.enter_context(contextlib.closing(Jvm(node, folder)))
    node.cluster.start_brokers()
    add_with_tools(jvm)
    count = check_clients(node, jvm, folder)
    check_quota_tool(jvm)
    check_tool_errors(jvm)
    remove_with_tools(node, jvm)
    print(f"{count} cases of {len(CLIENTS)} clients passed; kafka-acls and kafka-configs add, list and remove ACLs, users and quotas")
