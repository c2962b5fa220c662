"""The object stores of the tiered checks: a folder, and servers on loopback with the few requests that the checks send to them."""

import base64
import contextlib
import email.utils
import hashlib
import hmac
import http
import json
import os
import re
import shutil
import signal
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple, Self
from urllib.parse import quote, urlencode

from commands import expect
from harness import CACHE, SYSTEM, CheckError, NotYetError, require, retry

INSTALL = SYSTEM / "clients/install"
HOST, BUCKET, REGION, USER = "127.0.0.1", "tiered", "us-east-1", "klamm"
# Both are valid Base64, as Azure requires.
SECRET, WRONG_SECRET = "SecretOfTheCheck", "NotTheRightOne00"
URL = "remote.log.storage.url"
# Relative to the port of the check.
FIRST_PORT = 180
Query = Mapping[str, str]
NO_QUERY: Query = {}


class Mistake(NamedTuple):
    """Wrong broker properties, with the cause and the advice that klamm must report."""

    settings: dict[str, object]
    cause: str
    advice: str


class Store(ABC):
    """Has one bucket for the duration of the `with` block."""

    name: str

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.port = folder / self.name, port + FIRST_PORT
        self.folder.mkdir()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return

    @abstractmethod
    def settings(self, prefix: str) -> dict[str, object]:
        """The broker properties for a folder of the bucket."""

    @abstractmethod
    def mistakes(self) -> dict[str, Mistake]:
        """By what is wrong."""

    @abstractmethod
    def outage(self) -> contextlib.AbstractContextManager[None]:
        """The bucket is unavailable during the `with` block."""

    @abstractmethod
    def keys(self, prefix: str) -> list[str]:
        """The objects below a folder of the bucket."""

    @abstractmethod
    def read(self, key: str) -> bytes: ...


class Folder(Store):
    name = "folder"

    def settings(self, prefix: str) -> dict[str, object]:
        (self.folder / prefix).mkdir(exist_ok=True)
        return {URL: (self.folder / prefix).as_uri()}

    def mistakes(self) -> dict[str, Mistake]:
        return {"folder": Mistake({URL: (self.folder / "missing").as_uri()}, "does not exist", "mount its volume")}

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        unmounted = self.folder.rename(self.folder.with_name("unmounted"))
        yield

        def mount() -> None:
            # A write in flight can create the path again. A mount would hide what it has written.
            shutil.rmtree(self.folder, ignore_errors=True)
            unmounted.rename(self.folder)

        retry("moving the folder back", mount)

    def keys(self, prefix: str) -> list[str]:
        return [str((folder / name).relative_to(self.folder)) for folder, _, names in (self.folder / prefix).walk() for name in names]

    def read(self, key: str) -> bytes:
        return (self.folder / key).read_bytes()


class Server(Store):
    program: Path
    scheme: str
    # The path of the bucket in requests.
    root = f"/{BUCKET}"
    secret_option: str
    # The error codes for a wrong secret and a missing bucket.
    denied: str
    missing: str

    @abstractmethod
    def start(self) -> None:
        """Returns before the server listens."""

    @abstractmethod
    def create_bucket(self) -> None: ...

    @abstractmethod
    def options(self, endpoint: str) -> dict[str, str]:
        """All `rsm.config.*` options except the secret."""

    @abstractmethod
    def sign(self, method: str, host: str, path: str, query: Query) -> dict[str, str]:
        """The headers of a request."""

    def __enter__(self) -> Self:
        if self.name != Seaweed.name:
            expect(subprocess.run([INSTALL, self.name]).returncode == 0, f"cannot install {self.name}")
        expect(self.program.exists(), f"{self.program} is missing: install micromamba, with which jepsen/system/clients/install gets it")
        self.start()
        try:
            retry("creating the bucket", self.create_bucket)
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def launch(self, *arguments: str, **variables: str) -> None:
        """The server inherits no settings or credentials from the environment."""
        env = {"PATH": os.environ["PATH"], "HOME": str(self.folder)} | variables
        with (self.folder / "server.log").open("ab") as log:
            command = [str(self.program), *arguments]
            self.process = subprocess.Popen(command, cwd=self.folder, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def settings(self, prefix: str, port: int | None = None) -> dict[str, object]:
        """`port` is that of a proxy."""
        options = self.options(f"http://{HOST}:{port or self.port}") | {self.secret_option: SECRET}
        return {URL: f"{self.scheme}://{BUCKET}/{prefix}"} | {f"rsm.config.{name}": value for name, value in options.items()}

    def mistakes(self) -> dict[str, Mistake]:
        return {
            "credentials": Mistake({f"rsm.config.{self.secret_option}": WRONG_SECRET}, self.denied, "check the credentials"),
            "bucket": Mistake({URL: f"{self.scheme}://missing/prefix"}, self.missing, "create the bucket"),
        }

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        yield
        self.process.send_signal(signal.SIGCONT)

    def read(self, key: str) -> bytes:
        return self.request("GET", key)

    def request(self, method: str, key: str, query: Query = NO_QUERY, body: bytes = b"") -> bytes:
        if self.process.poll() is not None:
            raise CheckError(f"{self.name} exited with code {self.process.returncode}, see {self.name}/server.log")
        with contextlib.closing(HTTPConnection(HOST, self.port, timeout=30)) as connection:
            return self.send(connection, method, key, query, body)

    def send(
        self, connection: HTTPConnection, method: str, key: str, query: Query = NO_QUERY, body: bytes = b"", span: range | None = None
    ) -> bytes:
        path = f"{self.root}/{key}".rstrip("/")
        headers = self.sign(method, f"{connection.host}:{connection.port}", path, query)
        if span:
            headers["range"] = f"bytes={span.start}-{span.stop - 1}"
        try:
            connection.request(method, f"{path}?{encode(query)}" if query else path, body, headers)
            response = connection.getresponse()
            content = response.read()
        except HTTPException as error:
            raise NotYetError(f"{method} {path}: {error!r}") from None
        expected = [http.HTTPStatus.PARTIAL_CONTENT] if span else [http.HTTPStatus.OK, http.HTTPStatus.CREATED]
        require(response.status in expected, f"{method} {path}: status {response.status}: {content[:300]!r}")
        return content


def encode(query: Query) -> str:
    return urlencode(sorted(query.items()), quote_via=quote)


class S3Server(Server):
    scheme, secret_option, denied, missing = "s3", "secret.access.key", "SignatureDoesNotMatch", "NoSuchBucket"
    admin = USER

    def create_bucket(self) -> None:
        self.request("PUT", "")

    def options(self, endpoint: str) -> dict[str, str]:
        return {"endpoint": endpoint, "region": REGION, "access.key.id": USER}

    def sign(self, method: str, host: str, path: str, query: Query) -> dict[str, str]:
        """AWS Signature Version 4."""
        now, payload = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), "UNSIGNED-PAYLOAD"
        headers = {"host": host, "x-amz-content-sha256": payload, "x-amz-date": now}
        scope, names = f"{now[:8]}/{REGION}/s3/aws4_request", ";".join(headers)
        canonical = "\n".join([method, path, encode(query), *fields(headers), "", names, payload])
        signature = f"AWS4{SECRET}".encode()
        for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"):
            signature = hmac.digest(signature, part.encode(), "sha256")
        authorization = f"AWS4-HMAC-SHA256 Credential={self.admin}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
        return headers | {"authorization": authorization}

    def keys(self, prefix: str) -> list[str]:
        found: list[str] = []
        while True:
            page = self.request("GET", "", {"marker": found[-1] if found else "", "prefix": prefix}).decode()
            found += re.findall(r"<Key>(.*?)</Key>", page)
            if "<IsTruncated>true" not in page:
                return found


def fields(values: Mapping[str, str]) -> list[str]:
    return [f"{name}:{value}" for name, value in sorted(values.items())]


class Seaweed(S3Server):
    name, program, admin = "seaweedfs", CACHE / "seaweedfs/bin/weed", "admin"
    SERVICES = ("s3", "master", "volume", "filer")

    def start(self) -> None:
        # The nodes' user cannot create buckets, which SeaweedFS would otherwise do at the first write.
        actions = {self.admin: ["Admin"], USER: ["Read", "Write", "List"]}
        users = [{"name": user, "credentials": [{"accessKey": user, "secretKey": SECRET}], "actions": actions[user]} for user in actions]
        (self.folder / "s3.json").write_text(json.dumps({"identities": users}))
        options = ["dir=.", f"ip={HOST}", f"ip.bind={HOST}", "master.telemetry=false", "master.peers=none"]
        options += ["master.volumeSizeLimitMB=1024", "volume.max=200", "s3", "s3.config=s3.json", "s3.port.iceberg=0"]
        for index, service in enumerate(self.SERVICES):
            options += [f"{service}.port={self.port + 2 * index}", f"{service}.port.grpc={self.port + 2 * index + 1}"]
        self.launch("-logtostderr", "server", *(f"-{option}" for option in options))

    def warm_up(self) -> None:
        """A new server delays all writes but the first until it has run for 15 s."""
        for _ in range(2):
            retry("writing an object", lambda: self.request("PUT", "warm-up", body=b"x"))

    def kill(self) -> None:
        super().kill()
        # It has no option for the place of its Unix sockets.
        for port in range(self.port, self.port + 2 * len(self.SERVICES)):
            for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink()


class Minio(S3Server):
    """Its bucket is versioned, so it keeps listing a folder whose objects are deleted."""

    name, program = "minio", CACHE / "minio-server/bin/minio"

    def start(self) -> None:
        offline = {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off"}
        self.launch("server", "--address", f"{HOST}:{self.port}", "data", MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=SECRET, **offline)

    def create_bucket(self) -> None:
        super().create_bucket()
        body = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        retry("enabling versioning", lambda: self.request("PUT", "", {"versioning": ""}, body))


class Azurite(Server):
    name, program = "azurite", CACHE / "azurite/node_modules/.bin/azurite-blob"
    scheme, secret_option, denied, missing = "az", "account.key", "AuthorizationFailure", "ContainerNotFound"
    root = f"/{USER}/{BUCKET}"

    def start(self) -> None:
        self.launch("--blobHost", HOST, "--blobPort", str(self.port), "--disableTelemetry", AZURITE_ACCOUNTS=f"{USER}:{SECRET}")

    def create_bucket(self) -> None:
        self.request("PUT", "", {"restype": "container"})

    def options(self, endpoint: str) -> dict[str, str]:
        return {"endpoint": f"{endpoint}/{USER}", "account.name": USER}

    def sign(self, method: str, host: str, path: str, query: Query) -> dict[str, str]:
        """Azure's Shared Key, for a request without a body or a range. The empty lines stand for standard headers."""
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        canonical = "\n".join([method, *[""] * 11, *fields(headers), f"/{USER}{path}", *fields(query)])
        signature = base64.b64encode(hmac.digest(base64.b64decode(SECRET), canonical.encode(), "sha256"))
        return headers | {"authorization": f"SharedKey {USER}:{signature.decode()}"}

    def keys(self, prefix: str) -> list[str]:
        found: list[str] = []
        query = {"restype": "container", "comp": "list", "prefix": prefix}
        while True:
            page = self.request("GET", "", query).decode()
            found += re.findall(r"<Name>(.*?)</Name>", page)
            if not (marker := re.search(r"<NextMarker>(.+?)</NextMarker>", page)):
                return found
            query["marker"] = marker[1]


STORES: dict[str, type[Store]] = {store.name: store for store in (Folder, Seaweed, Minio, Azurite)}
