"""Key stores and trust stores of a listener. Kafka's verdicts come from its SslFactory, in one JVM. A failed start counts as a refusal."""

import textwrap
from pathlib import Path

from pki import EXPIRED, PASSWORD, Certificate, Pki
from tls_peers import Cases, Inbound, Settings, on_kafka, on_klamm, store

STRICTER = {
    "trust store: PEM with the authority's first line commented out": "the operator meant to remove it",
    "trust store: PEM with another authority cut off": "the file may be incomplete, so it is an error",
    "key store: a key of RSA 1024": "the key is weak",
}

JAVA_KINDS = ("JKS", "JCEKS", "PKCS12")
HOST = "subjectAltName=DNS:localhost"


def kafka(work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_kafka(pki, Table(pki).cases(), port)


def klamm(binary: Path, work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_klamm(pki, Table(pki).cases(), binary, port)


class Table:
    def __init__(self, pki: Pki) -> None:
        self.pki = pki
        self.root, self.other, self.node_root = pki.authority(), pki.authority(), pki.authority()
        self.alice, self.admin = pki.issue(self.root, subject="/CN=alice"), pki.issue(self.root)
        # Clients trust only the root, so they notice a listener that does not send the intermediate.
        self.intermediate = pki.authority(self.node_root)
        self.node = pki.issue(self.intermediate, HOST, "/CN=node")
        self.key_store = store("keystore", "PEM", pki.identity(*self.node.chain()))
        self._cases: dict[str, Inbound] = {}

    def cases(self) -> Cases:
        for add in (self.java_trust_stores, self.pem_trust_stores, self.java_key_stores, self.pem_key_stores, self.openssl_archives):
            add()
        self.pki.write_java_stores()
        return self._cases

    def trust(self, name: str, settings: Settings, client: Certificate | None = None) -> None:
        settings = {**self.key_store, "ssl.client.auth": "required", **settings}
        self._cases[f"trust store: {name}"] = Inbound(settings, self.pki.identity(client or self.admin), self.node_root)

    def keys(self, name: str, settings: Settings) -> None:
        settings = {**store("truststore", "PEM", self.root.path), "ssl.client.auth": "required", **settings}
        self._cases[f"key store: {name}"] = Inbound(settings, self.pki.identity(self.admin), self.node_root)

    def key_entry(self, name: str, settings: Settings) -> None:
        self.trust(f"{name}, and its owner connects", settings, self.alice)
        self.trust(f"{name}, and another client of its issuer connects", settings)

    def java_trust_stores(self) -> None:
        pki = self.pki
        for kind in JAVA_KINDS:
            path = pki.java_store(kind, self.other, self.root)
            for name, password in {
                "its password": PASSWORD,
                "no password": None,
                "a wrong password": "wrong",
                "an empty password": "",
            }.items():
                self.trust(f"{kind} with {name}", store("truststore", kind, path, password))
            self.trust(f"{kind} with no password, not needed", {**store("truststore", kind, path), "ssl.client.auth": "none"})
            self.trust(f"{kind} without entries", store("truststore", kind, pki.java_store(kind), PASSWORD))
            self.key_entry(f"{kind} with a key entry", store("truststore", kind, pki.java_store(kind, [self.alice, self.root]), PASSWORD))
            both = pki.java_store(kind, [self.alice, self.root], self.root, key_password="another")
            self.trust(f"{kind} with a key entry and its trusted issuer", store("truststore", kind, both, PASSWORD))
        self.trust("PKCS12 declared as JKS", store("truststore", "JKS", pki.java_store("PKCS12", self.root), PASSWORD))
        self.trust("JKS with an authority's key entry", store("truststore", "JKS", pki.java_store("JKS", [self.root]), PASSWORD))
        unprotected = pki.java_store("PKCS12", self.root, password="")
        self.trust("PKCS12 whose password is empty, and set", store("truststore", "PKCS12", unprotected, ""))
        self.trust("PKCS12 whose password is empty, and not set", store("truststore", "PKCS12", unprotected))

    def pem_trust_stores(self) -> None:
        pki, root, other = self.pki, self.root.pem(), self.other.pem()
        for name, text in {
            "CRLF": (other + root).replace("\n", "\r\n"),
            "a byte order mark": "\ufeff" + root,
            "indentation": textwrap.indent(root, "  "),
            "titles": f"# other\n{other}\n# root\n{root}",
            "the output of -text": pki.openssl("x509 -text -in", self.root.path).read_text(),
            "the output of -trustout": pki.openssl("x509 -trustout -addtrust clientAuth -in", self.root.path).read_text(),
            "a duplicate": root + root,
            "another authority commented out": textwrap.indent(other, "#") + root,
            "the authority commented out": other + textwrap.indent(root, "# "),
            "the authority's first and last line commented out": other + textwrap.indent(root, "#", lambda line: "-----" in line),
            "the authority's first line commented out": f"{other}#{root}",
            "the authority under another label": other + root.replace("CERTIFICATE", "DISABLED"),
            "the authority's last line changed": other + root.replace("END CERTIFICATE", "END DISABLED"),
            "another authority cut off": root + other[:200],
            "a block that is no certificate": root + "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
            "the authority first of two on one line": (root + other).replace("\n", " "),
            "the authority last of two on one line": (other + root).replace("\n", " "),
            "no line break before the authority": other.strip() + root,
            "no line break after the authority": root.strip() + other,
            "no white space in the authority": other + root.replace("\n", ""),
            "nothing": "",
        }.items():
            self.trust(f"PEM with {name}", store("truststore", "PEM", pki.file(text)))
        self.key_entry("PEM with a key and its chain", store("truststore", "PEM", pki.identity(self.alice, self.root)))
        for name, text in {"in lines": root + other, "in one line": root.replace("\n", " ")}.items():
            self.trust(f"inline, {name}", {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": text})
        self.trust("both a file and inline", {**store("truststore", "PEM", self.root.path), "ssl.truststore.certificates": other})

    def java_key_stores(self) -> None:
        pki, chain = self.pki, self.node.chain()
        expired = pki.issue(self.intermediate, HOST, "/CN=node", key=self.node.key, dates=EXPIRED)
        for kind in JAVA_KINDS:
            path = pki.java_store(kind, expired, chain)
            self.keys(f"{kind} that also has an expired certificate of the key", store("keystore", kind, path, PASSWORD))
            self.keys(f"{kind} with a wrong password", store("keystore", kind, path, "wrong"))
            separate = store("keystore", kind, pki.java_store(kind, chain, key_password="another"), PASSWORD)
            self.keys(f"{kind} with a key password", {**separate, "ssl.key.password": "another"})
            self.keys(f"{kind} without its key password", separate)
        for password in ("pässword", "pa€€word", "pass🔑word"):
            self.keys(
                f"JKS with the password {password}", store("keystore", "JKS", pki.java_store("JKS", chain, password=password), password)
            )
        self.keys("JKS without a key", store("keystore", "JKS", pki.java_store("JKS", self.node), PASSWORD))
        keys = {name: pki.key(name) for name in ("Ed25519", "RSA-PSS")} | {"P-521": pki.key("EC", "ec_paramgen_curve:P-521")}
        for name, key in (keys | {f"RSA {bits}": pki.key("RSA", f"rsa_keygen_bits:{bits}") for bits in (1024, 2560)}).items():
            path = pki.java_store("JKS", pki.issue(self.intermediate, HOST, key=key).chain())
            self.keys(f"a key of {name}", store("keystore", "JKS", path, PASSWORD))

    def pem_key_stores(self) -> None:
        pki, key, chain = self.pki, self.node.key.read_text(), self.node.pem() + self.intermediate.pem()
        for scheme in ("PBE-SHA1-3DES", "PBE-SHA1-RC4-128", "PBE-SHA1-RC2-40", "PBE-MD5-DES"):
            encrypted = pki.openssl(f"pkcs8 -topk8 -provider default -provider legacy -v1 {scheme} -passout pass:right -in", self.node.key)
            settings = store("keystore", "PEM", pki.file(encrypted.read_text() + chain))
            for password in ("right", "wrong"):
                self.keys(f"PEM with {scheme} and the {password} password", {**settings, "ssl.key.password": password})
        for name, text in {
            "the key last": chain + key,
            "an old key commented out": textwrap.indent(self.alice.key.read_text(), "#") + key + chain,
            "another key": self.alice.key.read_text() + chain,
            "no intermediate": key + self.node.pem(),
        }.items():
            self.keys(f"PEM with {name}", store("keystore", "PEM", pki.file(text)))
        inline: Settings = {"ssl.keystore.type": "PEM", "ssl.keystore.key": key.replace("\n", " "), "ssl.keystore.certificate.chain": chain}
        self.keys("inline", inline)
        self.keys("both a file and inline", self.key_store | inline)

    def openssl_archives(self) -> None:
        def archive(which: str, options: str, source: Path) -> Settings:
            return store(which, "PKCS12", self.pki.openssl(f"pkcs12 -export {options} -passout pass:{PASSWORD} -in", source), PASSWORD)

        for options in (
            "-name node",
            "-legacy",
            "-legacy -certpbe PBE-SHA1-RC2-128",
            "-legacy -keypbe PBE-SHA1-RC4-128",
            "-certpbe NONE",
            "-nomac",
        ):
            self.keys(f"openssl pkcs12 {options}", archive("keystore", options, self.pki.identity(*self.node.chain())))
        for options in ("-nokeys", "-nokeys -caname root"):
            self.trust(f"openssl pkcs12 {options}", archive("truststore", options, self.root.path))
        for options in ("-name alice", "-keypbe NONE"):
            self.key_entry(f"openssl pkcs12 {options}", archive("truststore", options, self.pki.identity(self.alice, self.root)))
