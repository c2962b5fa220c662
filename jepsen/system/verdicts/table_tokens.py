"""OAuth tokens and key sets. Kafka's verdicts are those of OAuthBearerSaslServer with OAuthBearerValidatorCallbackHandler."""

import base64
import hashlib
import hmac
import json
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from logins import Login, on_kafka, on_klamm
from pki import Pki

Members = Mapping[str, object]
Cases = Iterator[tuple[str, Login]]
ABSENT = "(absent)"
NOW = int(time.time())
YEAR_2100 = 4102444800
JAAS = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;"
SECRET = b"s" * 32
# The bytes of a coordinate, or of a whole key.
CURVES = {"P-256": 32, "P-384": 48, "P-521": 66, "Ed25519": 32, "Ed448": 57}

STRICTER = {
    "HS256 with a secret in the key set": "whoever can read the key set could issue tokens",
    "nested token": "not supported",
    "claims with a trailing comma": "not JSON",
}

CLAIMS: dict[str, list[object]] = {
    "sub": [ABSENT, None, "", " ", 1, ["admin"], " admin\t", "\0admin\x1f", "admin\u00a0", "\u3000admin", "admin\x85", "a\nb", "é😀"],
    "exp": [ABSENT, None, 0, -1, str(YEAR_2100), YEAR_2100 + 0.5, YEAR_2100 * 1000, 10**16, 2**63, 2**64, 1e30, True],
    "iat": [ABSENT, None, 0, -1, -0.5, "1", 1.5, YEAR_2100, YEAR_2100 + 1, []],
    "nbf": [None, 0, -1, "0", YEAR_2100 - 1, {}],
    "iss": [ABSENT, None, "", "Issuer", "issuer ", ["issuer"], 1],
    "aud": [ABSENT, None, "", [], "second", "other", ["other", "kafka"], ["kafka", 1], [["kafka"]], "kafka,second", {}],
    "scope": [None, "", " ", "\u00a0", "a a", [], ["a", "b"], ["a", " a"], [""], [1], [None], 1, {}],
    "jti": ["a", 1, None, []],
}
HEADERS: dict[str, list[object]] = {
    "alg": [ABSENT, None, "none", "rs256", "RS384", "PS256", "ES256", "HS256", 1],
    "kid": [ABSENT, None, "", "other", "P-256", 1],
    "typ": ["at+jwt", 1],
    "cty": ["JWT", "application/jwt", "json", 1],
    "crit": [[], ["exp"], ["b64"], "b64", None],
    "b64": [True, False],
    "enc": ["A128GCM"],
    "x5t": ["other", 1],
    "custom": [{"a": [1]}],
}
KEYS: dict[str, list[object]] = {
    "use": ["sig", "enc", "tls", "SIG", "", None, 1],
    "key_ops": [["verify"], ["encrypt"], ["sign"], ["other", "verify"], [], "verify", None],
    "alg": ["RS512", "RSA-OAEP", "other", 1],
    "kty": [ABSENT, "rsa", "EC"],
    "e": [ABSENT, "AAEAAQ==", 65537],
    "x5c": [[], ["AAAA"], None, "a"],
    "x5u": [1],
    "d": ["", 1],
}


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def changed(base: Members, changes: Members) -> Members:
    return {name: value for name, value in {**base, **changes}.items() if value != ABSENT}


def claims(**changes: object) -> str:
    return json.dumps(changed({"sub": "admin", "iss": "issuer", "aud": "kafka", "iat": 1, "exp": YEAR_2100}, changes))


def variations(table: dict[str, list[object]]) -> Iterator[tuple[str, Members]]:
    return ((f"{name} {value if value == ABSENT else json.dumps(value)}", {name: value}) for name in table for value in table[name])


class Key:
    """`kind` is a curve, or the bits of an RSA key. It is also the key's id."""

    def __init__(self, pki: Pki, kind: str) -> None:
        self._pki, self._kind = pki, kind
        if kind not in CURVES:
            self.path = pki.key("RSA", f"rsa_keygen_bits:{kind}")
            self.public = bytes.fromhex(pki.openssl("rsa -noout -modulus -in", self.path).read_text().split("=")[1])
            self._members = {"kty": "RSA", "n": encode(self.public), "e": "AQAB"}
            return
        is_ec, size = kind.startswith("P-"), CURVES[kind]
        self.path = pki.key("EC", f"ec_paramgen_curve:{kind}") if is_ec else pki.key(kind)
        self.public = pki.openssl("pkey -pubout -outform DER -in", self.path).read_bytes()
        before, last = encode(self.public[-2 * size : -size]), encode(self.public[-size:])
        self._members = {"kty": "EC", "crv": kind, "x": before, "y": last} if is_ec else {"kty": "OKP", "crv": kind, "x": last}

    def jwk(self, **changes: object) -> Members:
        return changed({"kid": self._kind, **self._members}, changes)

    def token(self, payload: str = "", algorithm: str = "RS256", /, **header: object) -> str:
        return self.sign(json.dumps(changed({"alg": algorithm, "kid": self._kind}, header)), payload or claims(), algorithm)

    def sign(self, header: str, payload: str, algorithm: str = "RS256", salt: str = "digest") -> str:
        signed = f"{encode(header.encode())}.{encode(payload.encode())}"
        digest = "" if algorithm == "EdDSA" else f"-digest sha{algorithm[2:]}"
        padding = f"-pkeyopt rsa_padding_mode:pss -pkeyopt rsa_pss_saltlen:{salt}" if algorithm.startswith("PS") else ""
        signature = self._pki.openssl(
            f"pkeyutl -sign -rawin {digest} {padding} -inkey", self.path, "-in", self._pki.file(signed)
        ).read_bytes()
        if algorithm.startswith("ES"):
            # From a SEQUENCE of two INTEGERs to the fixed-width form of RFC 7518.
            integers = signature[3 if signature[1] & 0x80 else 2 :]
            r, s = integers[2 : 2 + integers[1]], integers[4 + integers[1] :]
            signature = b"".join(int.from_bytes(part).to_bytes(CURVES[self._kind]) for part in (r, s))
        return f"{signed}.{encode(signature)}"


def listener(pki: Pki, keys: list[Members] | str, **settings: str) -> dict[str, str]:
    url = pki.file(keys if isinstance(keys, str) else json.dumps({"keys": keys})).as_uri()
    settings = {"jwks_endpoint_url": url, "expected_issuer": "issuer", "expected_audience": "kafka,second"} | settings
    return {f"KAFKA_SASL_OAUTHBEARER_{name.upper()}": value for name, value in settings.items() if value} | {
        "KAFKA_LISTENER_NAME_L_OAUTHBEARER_SASL_JAAS_CONFIG": JAAS,
        "KAFKA_OPTS": f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}",
    }


def login(variables: dict[str, str], token: str, message: str = "n,,|auth=Bearer TOKEN||") -> Login:
    return Login(variables, "OAUTHBEARER", message.replace("|", "\x01").replace("TOKEN", token))


def tokens(pki: Pki, rsa: Key, other: Key) -> Cases:
    keys = {"2048": rsa} | {kind: Key(pki, kind) for kind in ["1024", *CURVES]}
    node = listener(pki, [*(key.jwk() for key in keys.values()), {"kty": "oct", "kid": "secret", "k": encode(SECRET)}])
    pairs = "RS256:2048 RS384:2048 RS512:2048 PS256:2048 PS384:2048 PS512:2048 RS256:1024 ES256:P-256 ES384:P-384 ES512:P-521 ES256:P-384"
    for algorithm, kind in (pair.split(":") for pair in f"{pairs} ES512:P-256 EdDSA:Ed25519 EdDSA:Ed448".split()):
        token = keys[kind].token("", algorithm)
        yield f"{algorithm} with {kind}", login(node, token)
        yield f"{algorithm} with {kind}, no kid", login(node, keys[kind].token("", algorithm, kid=ABSENT))
        yield f"{algorithm} with {kind}, altered", login(node, token.replace(token.split(".")[1], encode(claims(sub="b").encode())))
    for name, change in variations(CLAIMS):
        yield f"claim {name}", login(node, rsa.token(claims(**change)))
    for name, change in variations(HEADERS):
        yield f"header {name}", login(node, rsa.token(**change))

    def with_hmac(kid: str, secret: bytes) -> str:
        signed = rsa.token(alg="HS256", kid=kid).rpartition(".")[0]
        return f"{signed}.{encode(hmac.digest(secret, signed.encode(), 'sha256'))}"

    valid = rsa.token()
    signed, _, signature = valid.rpartition(".")
    for name, token in {
        "another key": other.token(),
        "its own key in the header": other.token(jwk=other.jwk()),
        "HS256 with a secret in the key set": with_hmac("secret", SECRET),
        "HS256 with the public key": with_hmac("2048", rsa.public),
        "PSS without salt": rsa.sign('{"alg":"PS256"}', claims(), "PS256", salt="0"),
        "ECDSA signature of zeros": f"{keys['P-256'].token('', 'ES256').rpartition('.')[0]}.{encode(bytes(64))}",
        "no signature": f"{signed}.",
        "two parts": signed,
        "four parts": f"{valid}.AAAA",
        "padded signature": f"{valid}==",
        "signature in standard base64": f"{signed}.{signature.replace('-', '+').replace('_', '/')}",
        "nested token": rsa.token(valid, cty="JWT"),
        "repeated header": rsa.sign('{"alg":"RS256","a":1,"a":2}', claims()),
        "repeated subject": rsa.token('{"sub":"b",' + claims()[1:]),
        "repeated inner name": rsa.token('{"a":[{"b":1,"b":2}],' + claims()[1:]),
        "claims in an array": rsa.token(f"[{claims()}]"),
        "claims with a trailing comma": rsa.token(claims()[:-1] + ",}"),
        "text after the claims": rsa.token(claims() + "x"),
    }.items():
        yield name, login(node, token)
    for start in ["n,a=admin,|", "n,a=b,|", "n,a=,|", "y,,|", "n,,", "n,,|a=b c|", "n,,|a1=b|", "n,,|a=|", "n,,|a=é|", "n,,|auth=x|"]:
        yield f"message starts {start}", login(node, valid, f"{start}auth=Bearer TOKEN||")
    for end in ["bearer  TOKEN||", "Basic TOKEN||", "Bearer TOKEN ||", "Bearer TOKEN|", "Bearer TOKEN|||", "Bearer TOKEN|auth=Bearer x||"]:
        yield f"message ends {end}", login(node, valid, f"n,,|auth={end}")


def key_sets(pki: Pki, rsa: Key, other: Key) -> Cases:
    own, foreign = (pki.openssl("x509 -outform DER -in", pki.issue(None, key=key.path).path).read_bytes() for key in (rsa, other))
    certified = rsa.jwk(x5c=[base64.b64encode(own).decode()])
    # The keys that share one id, and the further headers of the token.
    groups: dict[str, tuple[list[Members], Members]] = {f"key {name}": ([rsa.jwk(**change)], {}) for name, change in variations(KEYS)}
    groups |= {
        "padded modulus": ([rsa.jwk(n=encode(rsa.public) + "==")], {}),
        "modulus in lines of standard base64": ([rsa.jwk(n=base64.encodebytes(rsa.public).decode())], {}),
        "modulus with leading zeros": ([rsa.jwk(n=encode(b"\0\0" + rsa.public))], {}),
        "matching thumbprint": ([certified], {"x5t": encode(hashlib.sha1(own).digest())}),
        "other thumbprint": ([certified], {"x5t#S256": encode(hashlib.sha256(foreign).digest())}),
        "certificate of another key": ([rsa.jwk(x5c=[base64.b64encode(foreign).decode()])], {}),
        "first of two keys": ([rsa.jwk(), other.jwk()], {}),
        "second of two keys": ([other.jwk(), rsa.jwk()], {}),
        "second key by algorithm": ([other.jwk(alg="RS512"), rsa.jwk()], {}),
        "second key by thumbprint": ([other.jwk(x5t="a"), rsa.jwk(x5t="b")], {"x5t": "b"}),
        "two keys of another algorithm": ([rsa.jwk(alg="RS512")] * 2, {}),
    }
    node = listener(pki, [{**key, "kid": name} for name, (keys, _) in groups.items() for key in keys])
    for name, (_, header) in groups.items():
        yield name, login(node, rsa.token(kid=name, **header))
    yield "no kid, and not the first key", login(node, other.token(kid=ABSENT))
    key = json.dumps(rsa.jwk())
    for text in ["KEY", '{"keys":[]}', '{"keys":[],"keys":[KEY]}', '{"keys":[1,KEY]}', '{"keys":[null,{},KEY],"a":1}']:
        yield f"key set {text}", login(listener(pki, text.replace("KEY", key)), rsa.token())
    yield "key without an id", login(listener(pki, [rsa.jwk(kid=ABSENT)]), rsa.token())


def settings(pki: Pki, rsa: Key) -> Cases:
    for what, claim in (("audience", "aud"), ("issuer", "iss")):
        unset, allowed = {f"expected_{what}": ""}, {f"allow_unverified_{what}": "true"}
        yield f"no expected {what}", login(listener(pki, [rsa.jwk()], **unset), rsa.token(claims(**{claim: ABSENT})))
        node = listener(pki, [rsa.jwk()], **unset, **allowed)
        for name, change in variations({"aud": [ABSENT, "other"], "iss": [ABSENT, "other"]}):
            yield f"unverified {what}, {name}", login(node, rsa.token(claims(**change)))
        yield f"unverified but expected {what}", login(listener(pki, [rsa.jwk()], **allowed), rsa.token(claims(**{claim: "other"})))
    node = listener(pki, [rsa.jwk()], sub_claim_name="mail", scope_claim_name="scp", clock_skew_seconds="3600")
    for name, change in variations({"mail": [ABSENT, "admin\u2003"], "sub": [ABSENT, 1], "scope": [""], "scp": [""]}):
        yield f"other claim names, {name}", login(node, rsa.token(claims(**{"mail": "b", **change})))
    for name, times in {
        "starts within the skew": {"nbf": NOW + 1800},
        "starts beyond the skew": {"nbf": NOW + 7200},
        "expired beyond the skew": {"exp": NOW - 3600},
        "expires before it starts": {"nbf": NOW + 1800, "exp": NOW + 1700},
    }.items():
        yield name, login(node, rsa.token(claims(mail="b", **times)))
    node = listener(pki, [rsa.jwk()])
    yield "URL is not allowed", login(node | {"KAFKA_OPTS": node["KAFKA_OPTS"] + "x"}, rsa.token())


def cases(pki: Pki) -> Cases:
    rsa, other = Key(pki, "2048"), Key(pki, "2048")
    yield from tokens(pki, rsa, other)
    yield from key_sets(pki, rsa, other)
    yield from settings(pki, rsa)


def kafka(work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_kafka(pki, dict(cases(pki)), port)


def klamm(binary: Path, work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_klamm(pki, dict(cases(pki)), binary, port)
