"""What the security checks share: certificates, a Kafka connection with TLS and SASL, and a cluster with secured listeners."""

import argparse
import base64
import contextlib
import hashlib
import hmac
import os
import secrets
import ssl
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import harness
import wire
from harness import Body, CheckError, Cluster, Settings, accepted, retry

KAFKA = Path(__file__).resolve().parents[1] / "kafka/node"
HOST = "127.0.0.1"
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
SCRAM_HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
SCRAM_ITERATIONS = 4096
# Codes of Kafka's PatternType, AclOperation and AclPermissionType.
LITERAL, PREFIXED = 3, 4
READ, WRITE = 3, 4
DENY, ALLOW = 2, 3
TOPIC_AUTHORIZATION_FAILED, SASL_AUTHENTICATION_FAILED = 29, 58


def run(*command: str | Path, stdin: bytes = b"") -> bytes:
    """The standard output of a command, which must succeed."""
    result = subprocess.run(command, input=stdin, capture_output=True, check=False)
    if result.returncode:
        raise CheckError(f"`{' '.join(map(str, command))}` exited with code {result.returncode}: {result.stderr.decode()[-2000:]}")
    return result.stdout


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise CheckError(f"{what}: expected {expected!r}, got {actual!r}")


def new_key(path: Path, rsa: bool = False) -> Path:
    algorithm, option = ("RSA", "rsa_keygen_bits:2048") if rsa else ("EC", "ec_paramgen_curve:P-256")
    run("openssl", "genpkey", "-algorithm", algorithm, "-pkeyopt", option, "-out", path)
    return path


@dataclass(frozen=True)
class Identity:
    """PEM files: a PKCS#8 key, its certificate, and both together as a key store."""

    key: Path
    certificate: Path
    store: Path

    def der(self) -> bytes:
        return ssl.PEM_cert_to_DER_cert(self.certificate.read_text())


class Authority:
    """A certificate authority whose files are in `folder`."""

    def __init__(self, folder: Path, name: str) -> None:
        self.folder, self.key, self.certificate = folder, new_key(folder / f"{name}.key"), folder / f"{name}.crt"
        run("openssl", "req", "-x509", "-key", self.key, "-subj", f"/CN={name}", "-days", "2", "-out", self.certificate)

    def issue(self, name: str, subject: str, rsa: bool = False, days: int = 2) -> Identity:
        """A certificate for a client or a server on loopback. With 0 days, it expires within a second."""
        identity = Identity(*(self.folder / f"{name}.{suffix}" for suffix in ("key", "crt", "pem")))
        extensions = ("-addext", f"subjectAltName=IP:{HOST},DNS:localhost", "-addext", "extendedKeyUsage=serverAuth,clientAuth")
        request = run("openssl", "req", "-new", "-key", new_key(identity.key, rsa), "-subj", subject, *extensions)
        issuer = ("-CA", self.certificate, "-CAkey", self.key, "-set_serial", str(secrets.randbits(63)))
        run("openssl", "x509", "-req", *issuer, "-copy_extensions", "copy", "-days", str(days), "-out", identity.certificate, stdin=request)
        concatenate(identity.store, identity.key, identity.certificate)
        return identity


def concatenate(target: Path, *sources: Path) -> Path:
    """Replaces `target` atomically, so that a node never reads half of it."""
    temporary = target.with_suffix(".tmp")
    temporary.write_bytes(b"".join(source.read_bytes() for source in sources))
    return temporary.replace(target)


def tls_context(authorities: Path, identity: Identity | None = None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authorities)
    if identity:
        context.load_cert_chain(identity.store)
    return context


@dataclass(frozen=True)
class Login:
    """SASL credentials. The secret is a password or a bearer token."""

    mechanism: str
    user: str
    secret: str

    def jaas(self) -> str:
        return jaas(self.mechanism, username=self.user, password=self.secret)


def jaas(mechanism: str, **options: str) -> str:
    modules = {"PLAIN": "plain.PlainLoginModule", "OAUTHBEARER": "oauthbearer.OAuthBearerLoginModule"}
    module = "scram.ScramLoginModule" if mechanism in SCRAM_HASHES else modules[mechanism]
    pairs = "".join(f' {name}="{value}"' for name, value in options.items())
    return f"org.apache.kafka.common.security.{module} required{pairs};"


def plain_jaas(node: Login, *others: Login) -> str:
    """The JAAS entry of a PLAIN listener: the node's own login, and the users that it accepts."""
    return jaas("PLAIN", username=node.user, password=node.secret, **{f"user_{login.user}": login.secret for login in (node, *others)})


class AuthenticationError(harness.NotYetError):
    """A SASL request was answered with an error. New credentials take a moment to reach every node, so `retry` tries again."""

    def __init__(self, code: int, message: str | None) -> None:
        super().__init__(f"error code {code}: {message}")


class Connection(wire.Conn):
    """A connection for raw requests, with optional TLS and SASL."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None, login: Login | None = None) -> None:
        super().__init__(harness.schemas(), HOST, port, "check")
        self.session_ms = 0
        try:
            if tls:
                self.sock = secured = tls.wrap_socket(self.sock, server_hostname=HOST)
                self.certificate = secured.getpeercert(binary_form=True)
            if login:
                self.authenticate(login)
        except BaseException:
            self.close()
            raise

    def authenticate(self, login: Login) -> None:
        """Authenticates, or re-authenticates."""
        response = self.ask("SaslHandshake", 1, mechanism=login.mechanism)
        if response["errorCode"]:
            raise AuthenticationError(response["errorCode"], ",".join(sorted(response["mechanisms"])))
        if login.mechanism in SCRAM_HASHES:
            self.scram(login)
        elif login.mechanism == "PLAIN":
            self.exchange(f"\0{login.user}\0{login.secret}")
        elif self.exchange(f"n,,\x01auth=Bearer {login.secret}\x01\x01"):
            # RFC 7628: the server reports a bad token in a challenge, and fails once the client has acknowledged it.
            self.exchange("\x01")
            raise CheckError("OAUTHBEARER succeeded after an error challenge")

    def exchange(self, message: str) -> str:
        response = self.ask("SaslAuthenticate", 2, authBytes=message.encode())
        if response["errorCode"]:
            raise AuthenticationError(response["errorCode"], response["errorMessage"])
        self.session_ms = response["sessionLifetimeMs"]
        return str(response["authBytes"].decode())

    def scram(self, login: Login) -> None:
        """RFC 5802."""
        digest = SCRAM_HASHES[login.mechanism]
        first = f"n={login.user},r={secrets.token_hex(16)}"
        challenge = self.exchange(f"n,,{first}")
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(digest, login.secret.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
        final = f"c=biws,r={fields['r']}"
        transcript = f"{first},{challenge},{final}".encode()
        client_key, server_key = (hmac.digest(salted, name, digest) for name in (b"Client Key", b"Server Key"))
        signature = hmac.digest(hashlib.new(digest, client_key).digest(), transcript, digest)
        proof = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
        verifier = self.exchange(f"{final},p={base64.b64encode(proof).decode()}")
        expect("the SCRAM server signature", verifier, f"v={base64.b64encode(hmac.digest(server_key, transcript, digest)).decode()}")


def acl(user: str, operation: int, topic: str, pattern: int = LITERAL, permission: int = ALLOW) -> Body:
    resource = {"resourceType": harness.TOPIC_RESOURCE, "resourceName": topic, "resourcePatternType": pattern}
    return resource | {"principal": f"User:{user}", "host": "*", "operation": operation, "permissionType": permission}


def listener_settings(name: str, settings: Settings) -> dict[str, object]:
    return {f"listener.name.{name.lower()}.{key}": value for key, value in settings.items()}


@dataclass(frozen=True)
class Listener:
    """Node n listens at the cluster's port + offset + n."""

    name: str
    protocol: str
    offset: int


class SecureCluster(Cluster):
    """A cluster whose subclass chooses the listeners. Raw requests go to the listener `entrance`, with `tls` and `login`."""

    entrance: Listener
    tls: ssl.SSLContext | None = None
    login: Login | None = None

    def listener_port(self, listener: Listener, node: int = 1) -> int:
        port: int = self.port + listener.offset + node
        return port

    def address(self, listener: Listener, node: int = 1) -> str:
        return f"{HOST}:{self.listener_port(listener, node)}"

    def listeners(self, node: int, listeners: Sequence[Listener]) -> dict[str, object]:
        addresses = ",".join(f"{listener.name}://{self.address(listener, node)}" for listener in listeners)
        protocols = ",".join(f"{listener.name}:{listener.protocol}" for listener in listeners)
        return {"listeners": addresses, "advertised.listeners": addresses, "listener.security.protocol.map": protocols}

    def connect(self, node: int) -> Connection:
        return Connection(self.listener_port(self.entrance, node), self.tls, self.login)

    def create_topics(self, names: Iterable[str], partitions: int = 1) -> None:
        topics = [{"name": name, "numPartitions": partitions, "replicationFactor": -1} for name in names]
        for result in self.ask(None, "CreateTopics", 7, topics=topics, timeoutMs=5000)["topics"]:
            expect(f"creating {result['name']}", result["errorCode"], 0)
        self.wait_in_sync(str(topics[-1]["name"]))

    def end_offset(self, topic: str) -> int:
        """The high watermark of partition 0."""
        request = [{"name": topic, "partitions": [{"partitionIndex": 0, "timestamp": -1}]}]
        response = self.ask(self.leader(topic, 0), "ListOffsets", 6, replicaId=-1, topics=request)
        offset: int = accepted(response["topics"][0]["partitions"][0])["offset"]
        return offset

    def create_acls(self, acls: Sequence[Body]) -> None:
        """Returns when every running node lists the last of them."""
        with contextlib.closing(self.connect(min(self.processes))) as connection:
            for start in range(0, len(acls), 1000):
                for result in connection.ask("CreateAcls", 3, creations=acls[start : start + 1000])["results"]:
                    expect(f"CreateAcls ({result['errorMessage']})", result["errorCode"], 0)
        last = acls[-1]
        query = {"resourceTypeFilter": last["resourceType"], "resourceNameFilter": last["resourceName"]}
        query |= {"patternTypeFilter": last["resourcePatternType"], "principalFilter": last["principal"], "hostFilter": last["host"]}
        query |= {"operation": last["operation"], "permissionType": last["permissionType"]}

        def listed() -> None:
            for node in self.processes:
                harness.require(accepted(self.ask(node, "DescribeAcls", 3, **query))["resources"], f"node {node} does not list the ACL")

        retry("waiting for the ACLs", listed)

    def create_user(self, login: Login) -> None:
        salt = secrets.token_bytes(16)
        salted = hashlib.pbkdf2_hmac(SCRAM_HASHES[login.mechanism], login.secret.encode(), salt, SCRAM_ITERATIONS)
        self.alter_user(login, "upsertions", iterations=SCRAM_ITERATIONS, salt=salt, saltedPassword=salted)

    def delete_user(self, login: Login) -> None:
        self.alter_user(login, "deletions")

    def alter_user(self, login: Login, change: str, **fields: object) -> None:
        credential = {"name": login.user, "mechanism": 1 + list(SCRAM_HASHES).index(login.mechanism), **fields}
        (result,) = self.ask(None, "AlterUserScramCredentials", 0, **{change: [credential]})["results"]
        expect(f"altering user {login.user} ({result['errorMessage']})", result["errorCode"], 0)


def add_broker_arguments(parser: argparse.ArgumentParser) -> None:
    broker = parser.add_mutually_exclusive_group(required=True)
    broker.add_argument("klamm", type=harness.binary, nargs="?")
    broker.add_argument("--kafka", action="store_true", help="run Apache Kafka instead of klamm, to validate this check")


def broker_binary(args: argparse.Namespace, *java_options: str) -> Path:
    """The binary chosen by `add_broker_arguments`. Kafka gets `java_options`."""
    if not args.kafka:
        return Path(args.klamm)
    # The optimizing compiler costs a short-lived JVM more than it gains.
    os.environ["JDK_JAVA_OPTIONS"] = " ".join(("-XX:TieredStopAtLevel=1", *java_options))
    return KAFKA
