"""Certificates of clients and servers. Kafka's verdicts come from its SslFactory and DefaultKafkaPrincipalBuilder, in one JVM."""

import ssl
from dataclasses import replace
from pathlib import Path

from pki import CA, EXPIRED, FUTURE, LEAF, VERSION_1, Certificate, Pki
from tls_peers import Cases, Inbound, Outbound, Settings, on_kafka, on_klamm, store

STRICTER = {
    f"anchor: {CA} and nameConstraints=critical,permitted;dirName:team": "Java ignores the constraints of a trusted authority",
    "anchor: not self-signed, version 1": "this is how a user's certificate looks, and it must not issue others",
    "itself trusted: expired": "Java ignores the dates of a trusted certificate",
    "chain: 6 intermediates": "Java's limit for chains that are out of order applies to all chains",
    "host a.b.example: /CN=x|DNS:*.*.example": "only the first label may have a wildcard, as in Java 25",
    "excluded;dirName:team: /O=other/CN=Zoë": "OpenSSL compares names without Unicode normalization",
    "client key: RSA 1024, TLS 1.2": "the key is weak",
    **{f"{owner} key: RSA 1024": "the key is weak" for owner in ("client", "server", "issuer", "anchor")},
    **{f"signature: {algorithm} -sha1": "SHA-1 has practical collisions" for algorithm in ("RSA", "ECDSA")},
}

HOST = "subjectAltName=DNS:localhost"
UNKNOWN_CRITICAL = "1.2.3.4=critical,DER:0500"
NO_IDENTIFIERS = "subjectKeyIdentifier=none\nauthorityKeyIdentifier=none"


def kafka(work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_kafka(pki, Table(pki).cases(), port)


def klamm(binary: Path, work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_klamm(pki, Table(pki).cases(), binary, port)


def label(extensions: str) -> str:
    return extensions.strip().replace("\n", " and ") or "version 1"


class Table:
    def __init__(self, pki: Pki) -> None:
        self.pki = pki
        self.root, self.node_root = pki.authority(), pki.authority()
        self.node = store("keystore", "PEM", pki.identity(pki.issue(self.node_root, HOST, "/CN=node")))
        self.rsa = pki.key("RSA")
        self._cases: dict[str, Inbound | Outbound] = {}

    def cases(self) -> Cases:
        for add in (self.anchors, self.listed, self.intermediates, self.chains, self.usages, self.constraints, self.policies):
            add()
        for add in (self.algorithms, self.subjects, self.handshakes, self.servers, self.hosts):
            add()
        return self._cases

    def add(self, name: str, case: Inbound | Outbound) -> None:
        assert name not in self._cases, name
        self._cases[name] = case

    def trusting(self, *trusted: Certificate) -> Settings:
        return store("truststore", "PEM", self.pki.bundle(*trusted) if trusted else self.root.path)

    def client(self, name: str, sent: Certificate | list[Certificate], *trusted: Certificate) -> Inbound:
        """A single certificate is sent with its intermediates. By default only the root is trusted."""
        settings = {**self.node, **self.trusting(*trusted), "ssl.client.auth": "required"}
        case = Inbound(settings, self.pki.identity(*(sent if isinstance(sent, list) else sent.chain())), self.node_root)
        self.add(name, case)
        return case

    def server(self, name: str, own: Certificate, *trusted: Certificate, host: str = "localhost") -> None:
        self.add(name, Outbound(self.trusting(*trusted), self.pki.identity(*own.chain()), host))

    def anchors(self) -> None:
        pki = self.pki
        for extensions in [
            CA,
            LEAF,
            VERSION_1,
            "subjectKeyIdentifier=hash",
            "keyUsage=keyCertSign",
            "nsCertType=sslCA",
            f"{CA}\nkeyUsage=digitalSignature",
            f"{CA}\nextendedKeyUsage=serverAuth",
            f"{CA}\n{UNKNOWN_CRITICAL}",
            f"{CA}\nnameConstraints=critical,permitted;DNS:team.example",
            f"{CA}\nnameConstraints=critical,permitted;dirName:team",
            f"{CA}\npolicyConstraints=requireExplicitPolicy:0",
        ]:
            anchor = pki.issue(None, extensions, pki.name())
            self.client(f"anchor: {label(extensions)}", pki.issue(anchor), anchor)
        for extensions in (CA, LEAF, VERSION_1):
            anchor = pki.issue(self.root, extensions, pki.name())
            self.client(f"anchor: not self-signed, {label(extensions)}", pki.issue(anchor), anchor)
        alice = pki.issue(None, "subjectKeyIdentifier=hash", "/CN=alice")
        self.client("anchor: a user, who issues version 1", pki.issue(alice, VERSION_1), alice)
        self.client("anchor: a user, who issues an authority", pki.issue(pki.authority(alice)), alice)
        promoted = pki.issue(None, CA, "/CN=alice", key=alice.key)
        self.client("anchor: a user, who sends her key as an authority", [pki.issue(promoted), promoted], alice)
        for name, dates in {"expired": EXPIRED, "not yet valid": FUTURE}.items():
            anchor = pki.issue(None, CA, pki.name(), dates=dates)
            self.client(f"anchor: {name}", pki.issue(anchor), anchor)
            self.client(f"anchor: {name}, like its intermediate", pki.issue(pki.issue(anchor, CA, pki.name(), dates=dates)), anchor)
        anchor = pki.issue(None, f"{CA},pathlen:0", pki.name())
        self.client("anchor: path length exceeded", pki.issue(pki.authority(anchor)), anchor)
        first, second, forged = (pki.issue(None, CA, "/CN=same") for _ in range(3))
        for name, issuer in {"the first": first, "the second": second, "neither": forged}.items():
            self.client(f"anchor: {name} of two with one name", pki.issue(issuer, VERSION_1), first, second)
        self.client("anchor: forged, and sent along", [pki.issue(forged), forged], first)
        renewed = pki.issue(None, CA, "/CN=same", key=first.key)
        self.client("anchor: renewed with the same key", [pki.issue(first), first], renewed)
        self.client("anchor: renewed, but named by serial number", pki.issue(first, "authorityKeyIdentifier=keyid,issuer:always"), renewed)
        for extensions in (LEAF, VERSION_1):
            self.client(f"anchor: has the client's subject, {label(extensions)}", pki.issue(first, extensions, "/CN=same"), first)
        self.client("anchor: has the client's subject, forged", pki.issue(forged, VERSION_1, "/CN=same"), first)
        for extensions in (LEAF, "subjectKeyIdentifier=hash", f"{CA}\nkeyUsage=digitalSignature"):
            anchor = pki.issue(None, extensions)
            self.client(f"anchor: {label(extensions)}, with the client's subject", pki.issue(anchor, VERSION_1), anchor)

    def listed(self) -> None:
        pki = self.pki
        for name, own in {
            "self-signed": pki.issue(None),
            "an authority": pki.issue(None, CA),
            "without its issuer": pki.issue(self.root),
            "only for servers": pki.issue(None, "extendedKeyUsage=serverAuth"),
            "an unknown critical extension": pki.issue(None, UNKNOWN_CRITICAL),
            "SHA-1": pki.issue(None, options="-sha1"),
            "MD5": pki.issue(None, key=self.rsa, options="-md5"),
            "expired": pki.issue(None, dates=EXPIRED),
        }.items():
            self.client(f"itself trusted: {name}", own, own)
        alice = pki.issue(None, subject="/CN=alice")
        self.client("itself trusted: only its key", pki.issue(None, key=alice.key), alice)
        self.client("itself trusted: only its subject", pki.issue(None, subject="/CN=alice"), alice)
        self.client("itself trusted: only its key and subject", pki.issue(None, subject="/CN=alice", key=alice.key), alice)
        self.client("itself trusted: only the second certificate", [pki.issue(None), alice], alice)

    def intermediates(self) -> None:
        pki = self.pki
        limits = ["keyUsage=keyCertSign", "keyUsage=cRLSign", "extendedKeyUsage=serverAuth", "extendedKeyUsage=critical,clientAuth"]
        limits += ["nsCertType=emailCA", "nsCertType=critical,sslCA", UNKNOWN_CRITICAL, NO_IDENTIFIERS]
        for extensions in ["basicConstraints=CA:TRUE", LEAF, VERSION_1, "keyUsage=keyCertSign", *(f"{CA}\n{limit}" for limit in limits)]:
            self.client(f"intermediate: {label(extensions)}", pki.issue(pki.issue(self.root, extensions, pki.name())))
        self.client("intermediate: issues version 1", pki.issue(pki.authority(self.root), VERSION_1))
        for name, dates in {"expired": EXPIRED, "not yet valid": FUTURE}.items():
            self.client(f"intermediate: {name}", pki.issue(pki.issue(self.root, CA, pki.name(), dates=dates)))
            self.client(f"client: {name}", pki.issue(self.root, dates=dates))
        for length in (0, 1):
            issuer = pki.issue(self.root, f"{CA},pathlen:{length}", pki.name())
            for below in range(3):
                self.client(f"intermediate: path length {length}, with {below} below", pki.issue(issuer))
                issuer = pki.authority(issuer)

    def chains(self) -> None:
        pki, root = self.pki, self.root
        upper, stranger = pki.issue(root, CA, "/CN=upper"), pki.authority()
        lower = pki.authority(upper)
        own = pki.issue(lower)
        expired, crossed = (
            pki.issue(root, CA, "/CN=upper", key=upper.key, dates=EXPIRED),
            pki.issue(stranger, CA, "/CN=upper", key=upper.key),
        )
        for name, rest in {
            "with the root": [lower, upper, root],
            "reversed": [root, upper, lower],
            "incomplete": [lower],
            "with a gap": [upper, root],
            "with duplicates": [own, lower, lower, upper],
            "with an unrelated certificate": [stranger, lower, upper],
            "an expired intermediate before its renewal": [lower, expired, upper],
            "an expired intermediate, renewed after the root": [lower, expired, root, upper],
            "cross-signed, the trusted path first": [lower, upper, crossed],
            "cross-signed, the trusted path second": [lower, crossed, upper],
            "8 certificates": [lower, upper, *[stranger] * 5],
            "11 certificates": [lower, upper, *[stranger] * 8],
        }.items():
            self.client(f"chain: {name}", [own, *rest])
        self.client("chain: completed by the trust store", [own], root, upper, lower)
        self.client("chain: an expired intermediate, renewed in the trust store", [own, lower, expired], root, upper)
        self.client("chain: from a sibling of the trusted intermediate", pki.issue(pki.authority(upper)), lower)
        self.client("chain: an untrusted root", [pki.issue(stranger), stranger])
        self.client("chain: 40 kB", pki.issue(root, "1.2.3.4=ASN1:UTF8String:" + "x" * 40_000))
        for count in range(3, 7):
            lower = pki.authority(lower)
            own = pki.issue(lower)
            self.client(f"chain: {count} intermediates", own)
            self.client(f"chain: {count} intermediates, reversed", [own, *reversed(lower.chain())])
        der = ssl.PEM_cert_to_DER_cert((own := pki.issue(root, subject="/CN=alice")).pem())
        self.client("chain: an altered subject", replace(own, path=pki.file(ssl.DER_cert_to_PEM_cert(der.replace(b"alice", b"admin")))))

    def usages(self) -> None:
        usages = ["digitalSignature", "critical,keyEncipherment", "keyAgreement", "nonRepudiation", "digitalSignature,keyCertSign"]
        purposes = ["clientAuth", "critical,clientAuth,serverAuth", "serverAuth", "anyExtendedKeyUsage", "codeSigning", "1.2.3.4"]
        for extension in [
            *(f"keyUsage={usage}" for usage in usages),
            *(f"extendedKeyUsage={purpose}" for purpose in purposes),
            *(f"nsCertType={kind}" for kind in ("client", "server", "critical,client,server")),
            CA,
            VERSION_1,
            UNKNOWN_CRITICAL,
        ]:
            own = self.pki.issue(self.root, extension, "/CN=localhost", key=self.rsa)
            self.client(f"client: {label(extension)}", own)
            self.server(f"server: {label(extension)}", own)
        for extension in [
            "1.2.3.4=DER:0500",
            f"{LEAF},pathlen:0",
            "subjectKeyIdentifier=critical,hash",
            "subjectAltName=critical,URI:spiffe://example.org/admin",
            "subjectAltName=URI:relative",
            "subjectAltName=critical,URI:relative",
            "subjectAltName=otherName:1.3.6.1.4.1.311.20.2.3;UTF8:admin@example.org",
            "crlDistributionPoints=dirName:team",
            "crlDistributionPoints=critical,dirName:team",
            "noCheck=critical,ignored",
            "proxyCertInfo=critical,language:id-ppl-inheritAll",
            "extendedKeyUsage=DER:3000",
            "authorityKeyIdentifier=DER:3003800101",
        ]:
            self.client(f"client: {extension}", self.pki.issue(self.root, extension))

    def constraints(self) -> None:
        # Each name is a subject, and optionally alternative names after a bar.
        for constraint, names in {
            "permitted;DNS:team.example": [
                *(f"/CN={name}" for name in ("admin", "a.TEAM.example", "team.example", "ateam.example", "Ann Lee", "a_b", "10.0.0.1")),
                *(f"/CN=admin|{name}" for name in ("DNS:a.team.example", "DNS:other.example", "DNS:*.team.example", "email:a@example.org")),
                "/CN=a.team.example/CN=admin",
                "/CN=admin/CN=a.team.example",
                "/CN=admin+CN=a.team.example",
                "/CN=administrator-of-all+CN=a.team.example",
                "/CN=admin|DNS:a.team.example,URI:relative",
            ],
            "permitted;DNS:.team.example": ["/CN=a.team.example", "/CN=team.example", "/O=x|DNS:a.team.example"],
            "excluded;DNS:admin": ["/CN=admin", "/CN=ADMIN", "/CN=bob", "/CN=bob|DNS:a.admin"],
            "permitted;dirName:team": ["/O=team/CN=a", "/O=TEAM/CN=a", "/O=other/CN=a", "/CN=a/O=team", "/CN=admin"],
            "excluded;dirName:team": [
                "/O=team/CN=a",
                "/O= Team /CN=a",
                "/O=\uff54eam/CN=a",
                "/O=other/CN=a",
                "/O=other/CN=Zoë",
                "/CN=a|dirName:team",
            ],
            "permitted;IP:10.0.0.0/255.0.0.0": ["/CN=10.0.0.1", "/CN=192.0.2.1", "/CN=1234", "/CN=a|IP:10.0.0.1", "/CN=a|IP:192.0.2.1"],
            "permitted;email:team.example": ["/CN=a|email:a@team.example", "/CN=a|email:a@example.org", "/emailAddress=a@example.org"],
            "permitted;URI:team.example": ["/CN=a|URI:spiffe://team.example/a", "/CN=a|URI:spiffe://example.org/a"],
        }.items():
            issuer = self.pki.authority(self.root, f"nameConstraints=critical,{constraint}")
            for name in names:
                subject, _, others = name.partition("|")
                self.client(f"{constraint}: {name}", self.pki.issue(issuer, f"subjectAltName={others}" if others else LEAF, subject))
        issuer = self.pki.authority(self.root, "nameConstraints=permitted;DNS:team.example")
        self.client("constraints: version 1", self.pki.issue(issuer, VERSION_1))
        self.client("constraints: two levels up", self.pki.issue(self.pki.authority(issuer)))
        self.client("constraints: violated by an intermediate", self.pki.issue(self.pki.issue(issuer, CA, "/CN=sub"), subject="/O=x"))
        self.server("constraints: a server's common name", self.pki.issue(issuer, subject="/CN=localhost"))
        self.server("constraints: a server's alternative name", self.pki.issue(issuer, HOST))

    def policies(self) -> None:
        for policy in ("critical,1.2.3.4", "@qualified", "critical,@qualified"):
            self.client(f"policy: {policy}", self.pki.issue(self.root, f"certificatePolicies={policy}"))
        self.client("policy: required by the client itself", self.pki.issue(self.root, "policyConstraints=requireExplicitPolicy:0"))
        required = "policyConstraints=critical,requireExplicitPolicy:0"
        for name, extensions in {
            "1.2.3.4 optional": "certificatePolicies=1.2.3.4",
            "1.2.3.4 required": f"certificatePolicies=1.2.3.4\n{required}",
            "any required": f"certificatePolicies=anyPolicy\n{required}",
            "any inhibited": f"certificatePolicies=1.2.3.4\n{required}\ninhibitAnyPolicy=critical,0",
            "mapped to 1.2.3.5": f"certificatePolicies=1.2.3.4\n{required}\npolicyMappings=critical,1.2.3.4:1.2.3.5",
            "mapped to any": "certificatePolicies=1.2.3.4\npolicyMappings=1.2.3.4:anyPolicy",
        }.items():
            issuer = self.pki.authority(self.root, extensions)
            for policy in ("", "1.2.3.4", "1.2.3.5", "anyPolicy"):
                own = self.pki.issue(issuer, f"certificatePolicies={policy}" if policy else LEAF)
                self.client(f"policy: {name}, the client has {policy or 'none'}", own)

    def algorithms(self) -> None:
        pki = self.pki
        keys = {curve: pki.key("EC", f"ec_paramgen_curve:{curve}") for curve in ("P-224", "P-384", "P-521", "secp256k1", "brainpoolP256r1")}
        keys |= {name: pki.key(name) for name in ("Ed25519", "RSA-PSS")}
        keys |= {f"RSA {bits}": pki.key("RSA", f"rsa_keygen_bits:{bits}") for bits in (768, 1024)}
        keys |= {"RSA 2048": self.rsa, "explicit curve": pki.key("EC", "ec_paramgen_curve:P-256", "ec_param_enc:explicit")}
        keys["compressed point"] = pki.openssl("ec -conv_form compressed -in", keys["P-384"])
        for name, key in keys.items():
            case = self.client(f"client key: {name}", pki.issue(self.root, key=key))
            self.add(f"client key: {name}, TLS 1.2", replace(case, version=ssl.TLSVersion.TLSv1_2))
            self.client(f"issuer key: {name}", pki.issue(pki.issue(self.root, CA, pki.name(), key=key)))
        for name in ("P-521", "RSA-PSS", "RSA 1024"):
            self.server(f"server key: {name}", pki.issue(self.root, HOST, key=keys[name]))
            anchor = pki.issue(None, CA, pki.name(), key=keys[name])
            self.client(f"anchor key: {name}", pki.issue(anchor), anchor)
        # Not every build of the peer's library can do a handshake with Ed448.
        self.client("issuer key: Ed448", pki.issue(pki.issue(self.root, CA, pki.name(), key=pki.key("Ed448"))))
        rsa = pki.issue(self.root, CA, pki.name(), key=self.rsa)
        for option in ("-md5", "-sha1", "-sha224", "-sha512", "-sha3-256", "-sigopt rsa_padding_mode:pss"):
            self.client(f"signature: RSA {option}", pki.issue(rsa, options=option))
        for option in ("-sha1", "-sha224", "-sha512"):
            self.client(f"signature: RSA-PSS {option}", pki.issue(rsa, options=f"{option} -sigopt rsa_padding_mode:pss"))
            self.client(f"signature: ECDSA {option}", pki.issue(self.root, options=option))
        anchor = pki.issue(None, CA, pki.name(), options="-sha1")
        self.client("signature: SHA-1 on the anchor itself", [pki.issue(anchor), anchor], anchor)

    def subjects(self) -> None:
        for subject in [
            "/C=DE/ST=s/L=l/street=t/O=o/OU=a/OU=b/DC=d/UID=u/CN=c",
            "/serialNumber=1/title=t/emailAddress=a@example.org/CN=c",
            "/O=x/CN=b+OU=a+UID=c",
            "/CN=a,CN=admin",
            '/CN=#a"b<c>d;e\\+f\\\\',
            "/CN=  admin ",
            "/CN=admin\t",
            "/CN=admin\u00a0",
        ]:
            self.client(f"subject: {subject!a}", self.pki.issue(self.root, subject=subject))
        for name, mask in {"PrintableString": "MASK:2", "TeletexString": "MASK:4"}.items():
            self.client(f"subject: as {name}", self.pki.issue(self.root, mask=mask))
        for extension in (LEAF, "subjectAltName=DNS:a", "subjectAltName=critical,DNS:a"):
            self.client(f"subject: empty, {extension}", self.pki.issue(self.root, extension, "/"))

    def handshakes(self) -> None:
        good = self.client("handshake: ordinary", self.pki.issue(self.root))
        for name in ("kafka.1", "123456789012"):
            self.add(f"handshake: server name {name}", replace(good, server_name=name))
        identities = {"no": None, "a trusted": good.identity, "an untrusted": self.pki.identity(self.pki.issue(None))}
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            for mode in ("required", "requested", "none"):
                for name, identity in identities.items():
                    case = replace(good, settings={**good.settings, "ssl.client.auth": mode}, identity=identity, version=version)
                    self.add(f"handshake: {version.name}, ssl.client.auth={mode}, {name} certificate", case)
            for key, value in [
                ("ssl.enabled.protocols", "TLSv1.3"),
                ("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384"),
                ("ssl.cipher.suites", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"),
            ]:
                self.add(
                    f"handshake: {version.name}, {key}={value}", replace(good, settings={**good.settings, key: value}, version=version)
                )

    def servers(self) -> None:
        pki = self.pki
        alice = pki.issue(None, HOST, "/CN=alice")
        self.server("server: itself trusted", alice, alice)
        self.server("server: itself trusted, for another host", alice, alice, host="127.0.0.1")
        self.server("server: issued by a trusted user", pki.issue(alice, HOST), alice)
        self.server("server: untrusted", alice)
        self.server("server: expired", pki.issue(self.root, HOST, dates=EXPIRED))
        self.server("server: from an intermediate for clients", pki.issue(pki.authority(self.root, "extendedKeyUsage=clientAuth"), HOST))
        settings = {**self.trusting(), "ssl.endpoint.identification.algorithm": ""}
        for name, own in {"another host": pki.issue(self.root), "untrusted": alice}.items():
            self.add(f"server: no host name verification, {name}", Outbound(settings, pki.identity(own)))

    def hosts(self) -> None:
        for host, names in {
            "localhost": [
                *(f"/CN=x|DNS:{name}" for name in ("LOCALHOST", "a,DNS:localhost", "*", "local*", "localhost.", "*.localhost")),
                *(f"/CN=localhost|{name}" for name in ("DNS:other", "IP:127.0.0.1")),
                *("/CN=localhost/CN=x", "/CN=x/CN=localhost", "/CN=x+CN=localhost", "/O=localhost", "/CN=x|DNS:localhost,URI:relative"),
            ],
            "127.0.0.1": ["/CN=127.0.0.1", *(f"/CN=x|{name}" for name in ("IP:127.0.0.1", "IP:127.0.0.2", "DNS:127.0.0.1", "DNS:*.0.0.1"))],
            "kafka-0.kafka": [
                "/CN=*.kafka",
                *(f"/CN=x|DNS:{name}" for name in ("*.kafka", "kafka-*.kafka", "*-1.kafka", "kafka-0.*", "*.*")),
            ],
            "a.b.example": [f"/CN=x|DNS:{name}" for name in ("*.b.example", "*.example", "*.*.example", "a*.b.example", ".b.example")],
            "a.example.": ["/CN=x|DNS:a.example"],
            "kafka.1": ["/CN=x|DNS:kafka.1"],
        }.items():
            for name in names:
                subject, _, others = name.partition("|")
                self.server(
                    f"host {host}: {name}", self.pki.issue(self.root, f"subjectAltName={others}" if others else LEAF, subject), host=host
                )
