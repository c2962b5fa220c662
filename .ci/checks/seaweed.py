"""A SeaweedFS server on loopback, and the few S3 requests that the checks send to it."""

import contextlib
import hashlib
import hmac
import http.client
import json
import os
import re
import subprocess
import time
from pathlib import Path
from typing import Self
from urllib.parse import quote, urlencode

from deploy_common import expect
from harness import CheckError, NotYetError, require, retry

WEED = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "klamm-ci/seaweedfs/bin/weed"
BUCKET, REGION = "tiered", "us-east-1"
# The nodes' user cannot create buckets, which SeaweedFS would otherwise do at the first write.
USERS = {"admin": ["Admin"], "klamm": ["Read", "Write", "List"]}
SECRET = "secret-of-the-check"
# Relative to the port of the check.
FIRST_PORT = 180
SERVICES = ("s3", "master", "volume", "filer")


class Seaweed:
    """Runs for the duration of the `with` block, with one bucket."""

    def __init__(self, folder: Path, port: int) -> None:
        expect(WEED.exists(), f"{WEED} is missing: install micromamba, with which .ci/clients/install gets SeaweedFS from conda-forge")
        self.folder, self.port = folder / "seaweed", port + FIRST_PORT
        self.folder.mkdir()
        users = [{"name": user, "credentials": [{"accessKey": user, "secretKey": SECRET}], "actions": USERS[user]} for user in USERS]
        (self.folder / "s3.json").write_text(json.dumps({"identities": users}))

    def __enter__(self) -> Self:
        self.start()
        try:
            retry("creating the bucket", lambda: self.request("PUT", ""))
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Returns before the server listens."""
        options = ["dir=.", "ip=127.0.0.1", "ip.bind=127.0.0.1", "master.telemetry=false", "master.peers=none"]
        options += ["master.volumeSizeLimitMB=1024", "volume.max=200", "s3", "s3.config=s3.json", "s3.port.iceberg=0"]
        for index, service in enumerate(SERVICES):
            options += [f"{service}.port={self.port + 2 * index}", f"{service}.port.grpc={self.port + 2 * index + 1}"]
        with (self.folder / "weed.log").open("ab") as log:
            command = [str(WEED), "-logtostderr", "server", *(f"-{option}" for option in options)]
            self.process = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def warm_up(self) -> None:
        """A new server delays all writes but the first until it has run for 15 s."""
        for _ in range(2):
            retry("writing an object", lambda: self.request("PUT", "warm-up", body=b"x"))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        # It has no option for the place of its Unix sockets.
        for port in range(self.port, self.port + 2 * len(SERVICES)):
            for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink()

    def settings(self, prefix: str, port: int | None = None) -> dict[str, object]:
        """The broker properties for a folder of the bucket. `port` is that of a proxy."""
        options = {"endpoint": f"http://127.0.0.1:{port or self.port}", "region": REGION}
        options |= {"access.key.id": "klamm", "secret.access.key": SECRET}
        return {"remote.log.storage.url": f"s3://{BUCKET}/{prefix}"} | {f"rsm.config.{name}": value for name, value in options.items()}

    def request(self, method: str, key: str, query: str = "", body: bytes = b"") -> bytes:
        if self.process.poll() is not None:
            raise CheckError(f"SeaweedFS exited with code {self.process.returncode}, see seaweed/weed.log")
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            return send(connection, method, key, query, body)

    def objects(self, prefix: str) -> dict[str, int]:
        """The size of each object below `prefix`, in the order of their keys."""
        found: dict[str, int] = {}
        while True:
            query = urlencode({"marker": next(reversed(found), ""), "prefix": prefix}, quote_via=quote)
            page = self.request("GET", "", query).decode()
            found |= {key: int(size) for key, size in re.findall(r"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", page)}
            if "<IsTruncated>true" not in page:
                return dict(sorted(found.items()))


def send(
    connection: http.client.HTTPConnection, method: str, key: str, query: str = "", body: bytes = b"", span: range | None = None
) -> bytes:
    """One request with an AWS Signature Version 4. The parameters of `query` must be sorted."""
    path, now, payload = f"/{BUCKET}/{key}".rstrip("/"), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), "UNSIGNED-PAYLOAD"
    headers = {"host": f"{connection.host}:{connection.port}", "x-amz-content-sha256": payload, "x-amz-date": now}
    scope, names = f"{now[:8]}/{REGION}/s3/aws4_request", ";".join(headers)
    canonical = "\n".join([method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names, payload])
    signature = f"AWS4{SECRET}".encode()
    for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"):
        signature = hmac.digest(signature, part.encode(), "sha256")
    headers["authorization"] = f"AWS4-HMAC-SHA256 Credential=admin/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    if span:
        headers["range"] = f"bytes={span.start}-{span.stop - 1}"
    try:
        connection.request(method, f"{path}?{query}" if query else path, body, headers)
        response = connection.getresponse()
        content = response.read()
    except http.client.HTTPException as error:
        raise NotYetError(f"{method} {path}: {error!r}") from None
    expected = http.HTTPStatus.PARTIAL_CONTENT if span else http.HTTPStatus.OK
    require(response.status == expected, f"{method} {path}: status {response.status}: {content[:300]!r}")
    return content
