"""What the security checks share: certificates, logins, listeners, and a Kafka connection with TLS and SASL."""

import base64
import functools
import hashlib
import hmac
import secrets
import ssl
import subprocess
from dataclasses import dataclass
from pathlib import Path

import harness
import wire
from harness import HOST, Body, CheckError, Settings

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
    """Node n listens at the cluster's port + offset + n. Offsets from 100 on are for controllers."""

    name: str
    protocol: str
    offset: int

    @property
    def is_controller(self) -> bool:
        return self.offset >= 100


@dataclass(frozen=True)
class Access:
    """How a client connects: to which listener, which authorities it trusts, and how it authenticates."""

    listener: Listener
    authorities: Path | None = None
    login: Login | None = None
    # Only raw requests present it.
    identity: Identity | None = None

    @functools.cached_property
    def tls(self) -> ssl.SSLContext | None:
        return tls_context(self.authorities, self.identity) if self.authorities else None

    def librdkafka(self) -> dict[str, object]:
        config: dict[str, object] = {"security.protocol": self.listener.protocol}
        if self.authorities:
            config["ssl.ca.location"] = str(self.authorities)
        if self.login:
            config |= {"sasl.mechanism": self.login.mechanism, "sasl.username": self.login.user, "sasl.password": self.login.secret}
        return config

    def java(self) -> dict[str, object]:
        config: dict[str, object] = {"security.protocol": self.listener.protocol}
        if self.authorities:
            config |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.authorities}
        if self.login:
            config |= {"sasl.mechanism": self.login.mechanism, "sasl.jaas.config": self.login.jaas()}
        return config


def pem_stores(keystore: Path, truststore: Path) -> dict[str, object]:
    types = dict.fromkeys(("ssl.keystore.type", "ssl.truststore.type"), "PEM")
    return {**types, "ssl.keystore.location": keystore, "ssl.truststore.location": truststore}
