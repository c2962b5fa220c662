"""An OAuth issuer for the security checks: signs JWTs with openssl, and publishes its keys as a file and over HTTP."""

import base64
import contextlib
import http.server
import json
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from harness import HOST
from security import new_key, run

ISSUER = "https://issuer.example"
AUDIENCE = "kafka"
P256_BYTES = 32


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def raw_ecdsa(der: bytes) -> bytes:
    """Converts openssl's SEQUENCE of two INTEGERs to the fixed-width form of RFC 7518."""
    r_end = 4 + der[3]
    return b"".join(int.from_bytes(part).to_bytes(P256_BYTES) for part in (der[4:r_end], der[r_end + 2 :]))


class Issuer:
    """Has one key for RS256 and one for ES256. The id of a key is the name of its algorithm."""

    def __init__(self, folder: Path) -> None:
        self.keys = {"RS256": new_key(folder / "rs256.key", rsa=True), "ES256": new_key(folder / "es256.key")}
        modulus = bytes.fromhex(run("openssl", "rsa", "-in", self.keys["RS256"], "-noout", "-modulus").decode().split("=")[1])
        point = run("openssl", "pkey", "-in", self.keys["ES256"], "-pubout", "-outform", "DER")[-2 * P256_BYTES :]
        public = {
            "RS256": {"kty": "RSA", "n": base64url(modulus), "e": "AQAB"},
            "ES256": {"kty": "EC", "crv": "P-256", "x": base64url(point[:P256_BYTES]), "y": base64url(point[P256_BYTES:])},
        }
        self.jwks = folder / "jwks.json"
        self.jwks.write_text(json.dumps({"keys": [{"kid": name, "alg": name, "use": "sig", **key} for name, key in public.items()]}))

    def token(self, subject: str, algorithm: str = "RS256", key: Path | None = None, key_id: str | None = None, **claims: object) -> str:
        """A token that is valid for an hour, unless the arguments say otherwise."""
        now = int(time.time())
        header = {"alg": algorithm, "typ": "JWT", "kid": key_id or algorithm}
        payload = {"sub": subject, "iss": ISSUER, "aud": AUDIENCE, "iat": now - 7200, "exp": now + 3600} | claims
        signed = ".".join(base64url(json.dumps(part).encode()) for part in (header, payload))
        if algorithm == "none":
            return f"{signed}."
        signature = run("openssl", "dgst", "-sha256", "-sign", key or self.keys[algorithm], stdin=signed.encode())
        return f"{signed}.{base64url(raw_ecdsa(signature) if algorithm == 'ES256' else signature)}"

    @contextlib.contextmanager
    def serve(self, port: int) -> Iterator[str]:
        """Serves the JWKS, and yields its URL."""
        body = self.jwks.read_bytes()

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, format: str, *args: object) -> None:
                pass

        with http.server.ThreadingHTTPServer((HOST, port), Handler) as server:
            threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
            try:
                yield f"http://{HOST}:{port}/jwks.json"
            finally:
                server.shutdown()
