"""Generates certificates and stores: with the `openssl` command, and in Java's formats with one run of Stores.java."""

import itertools
import subprocess
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
PASSWORD = "store-secret"
CA = "basicConstraints=critical,CA:TRUE"
LEAF = "basicConstraints=CA:FALSE"
VERSION_1 = ""
EXPIRED = ("20000101000000Z", "20010101000000Z")
FUTURE = ("20980101000000Z", "20990101000000Z")
JAVA_OPTIONS = ("-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")

CONFIG = """
[req]
distinguished_name=empty
string_mask={mask}
[ca]
default_ca=ca
database={database}
new_certs_dir=.
rand_serial=yes
default_md=sha256
policy=any_name
[any_name]
commonName=optional
[empty]
[team]
O=team
[qualified]
policyIdentifier=1.2.3.4
CPS=http://example.org
[extensions]
{extensions}
"""


@dataclass(frozen=True)
class Certificate:
    path: Path
    key: Path
    issuer: Certificate | None

    def chain(self) -> list[Certificate]:
        """This certificate and its intermediates."""
        return [self, *(self.issuer.chain() if self.issuer and self.issuer.issuer else [])]

    def pem(self) -> str:
        return self.path.read_text()


class Pki:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._numbers = itertools.count()
        self._java_stores: list[str] = []
        # From OpenSSL 3.2 on, certificates are of version 3 unless this option is given.
        usage = subprocess.run(["openssl", "req", "-help"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
        self._version_1 = ["-x509v1"] if "-x509v1" in usage else []

    def file(self, content: str | bytes = "") -> Path:
        path = self._folder / f"{next(self._numbers)}.data"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    def openssl(self, words: str, *arguments: str | Path) -> Path:
        """Returns the output file."""
        out = self.file()
        done = subprocess.run(["openssl", *words.split(), *arguments, "-out", out], cwd=self._folder, capture_output=True, text=True)
        if done.returncode:
            raise RuntimeError(f"{done.args}: {done.stderr}")
        return out

    def key(self, algorithm: str, *options: str) -> Path:
        return self.openssl(f"genpkey -algorithm {algorithm}" + "".join(f" -pkeyopt {option}" for option in options))

    def issue(
        self,
        issuer: Certificate | None,
        extensions: str = LEAF,
        subject: str = "/CN=admin",
        *,
        key: Path | None = None,
        dates: tuple[str, str] | None = None,
        options: str = "",
        mask: str = "utf8only",
    ) -> Certificate:
        """Without an issuer, the certificate is self-signed. The default key is a new one on P-256."""
        config = self.file(CONFIG.format(mask=mask, database=self.file(), extensions=extensions))
        key_option = "-key" if key else "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout"
        key = key or self.file()
        request: list[str | Path] = ["-config", config, "-utf8", "-subj", subject, *key_option.split(), key]
        version = ["-extensions", "extensions"] if extensions else self._version_1
        signer: list[str | Path]
        if dates:
            signer = ["-cert", issuer.path, "-keyfile", issuer.key] if issuer else ["-selfsign", "-keyfile", key]
            command = f"ca -batch -notext -preserveDN -startdate {dates[0]} -enddate {dates[1]}"
            path = self.openssl(command, "-config", config, "-in", self.openssl("req -new", *request), *signer, *version)
        else:
            signer = ["-CA", issuer.path, "-CAkey", issuer.key] if issuer else []
            path = self.openssl(f"req -new -x509 {options}", *request, *signer, *version)
        if not extensions and "Version: 1" not in self.openssl("x509 -text -in", path).read_text():
            raise RuntimeError("openssl did not write a certificate of version 1")
        return Certificate(path, key, issuer)

    def name(self) -> str:
        """A subject that no other certificate has."""
        return f"/CN=authority {next(self._numbers)}"

    def authority(self, issuer: Certificate | None = None, more: str = "") -> Certificate:
        return self.issue(issuer, f"{CA}\n{more}", self.name())

    def bundle(self, *certificates: Certificate) -> Path:
        return self.file("".join(certificate.pem() for certificate in certificates))

    def identity(self, *chain: Certificate) -> Path:
        """The key of the first certificate, and all certificates."""
        return self.file(chain[0].key.read_text() + "".join(certificate.pem() for certificate in chain))

    def java_store(self, kind: str, *entries: Certificate | list[Certificate], password: str = PASSWORD, key_password: str = "") -> Path:
        """A list is a key entry, and a certificate is a trusted entry. The file is empty until `write_java_stores`."""
        path = self.file()
        files = [self.identity(*entry) if isinstance(entry, list) else entry.path for entry in entries]
        self._java_stores.append("\t".join(map(str, [path, kind, password, key_password or password, *files])))
        return path

    def write_java_stores(self) -> None:
        subprocess.run(["java", *JAVA_OPTIONS, HERE / "Stores.java", self.file("\n".join(self._java_stores))], check=True)
