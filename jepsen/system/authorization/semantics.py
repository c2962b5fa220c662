"""How ACLs match, and what the SASL, ACL, SCRAM and quota APIs accept and return."""

import base64
import functools
import hashlib
import hmac
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import wire

from . import fixtures
from .acls import ALLOW, ANY, DENY, LITERAL, MATCH, OPERATIONS, PREFIXED, SUPER_USER, acl_filter, creation, listed
from .fixtures import each, quota, upsertion
from .matrix import BOTH, fetch
from .server import BROKER, CONTROLLER, ROOT, password
from .session import Body, Probe, Session, attempt, plain_token

PROBES: list[Probe] = []


def add(title: str, run: Callable[[Any, Session], object], rows: Mapping[str, object], on: Sequence[str] = (BROKER,)) -> None:
    """Adds a probe for each row and listener, which runs as a super user."""
    for listener in on:
        for name, row in rows.items():
            suffix = " on controller" if listener == CONTROLLER else ""
            PROBES.append(Probe(f"{title}: {name}{suffix}", functools.partial(run, row), {SUPER_USER: []}, listener))


# Matching


def authorized_operations(session: Session) -> object:
    """The operations that the user may perform on three topics, a group and the cluster."""
    topics = each(["$topic", "$topic-2", "$Topic"])
    metadata = session.ask("Metadata", 12, topics=topics, allowAutoTopicCreation=False, includeTopicAuthorizedOperations=True)
    groups = session.ask("DescribeGroups", 5, groups=["mine"], includeAuthorizedOperations=True)
    fields = {topic["name"].replace(session.prefix, "$"): topic["topicAuthorizedOperations"] for topic in metadata["topics"]}
    fields["group"] = groups["groups"][0]["authorizedOperations"]
    fields["cluster"] = session.ask("DescribeCluster", 0, includeClusterAuthorizedOperations=True)["clusterAuthorizedOperations"]
    return {key: " ".join(name for name, code in OPERATIONS.items() if bits >> code & 1) for key, bits in sorted(fields.items())}


def on_everything(acl: str) -> str:
    return ", ".join(f"{acl} {resource}" for resource in ("topic:$topic", "group:mine", "cluster"))


def change_during_session(session: Session) -> object:
    """A change of ACLs applies to a connection and a fetch session that are already open."""
    deny = creation("deny Read topic:mine", session.user or "")
    full = session.ask("Fetch", 12, **fetch(["mine"], sessionEpoch=0))
    session.prepare("CreateAcls", 3, creations=[deny])
    session.sync()
    denied = session.ask("Fetch", 12, sessionId=full["sessionId"], sessionEpoch=1)
    session.prepare("DeleteAcls", 3, filters=[acl_filter(principalFilter=deny["principal"], permissionType=DENY)])
    session.sync()
    return {"full": full, "denied": denied, "allowed again": session.ask("Fetch", 12, sessionId=full["sessionId"], sessionEpoch=2)}


# The client is at 127.0.0.1, which is the last address of the second range, and the only one of the third.
RANGES = ["127.0.0.0/8", "127.0.0.0/31", "127.0.0.1/32", "127.0.0.2/31", "127.9.9.9/8", "0.0.0.0/0", "10.0.0.0/8", "::/0", "::1/128"]
# No ACL for the user `*` may allow Write: it would let the users of all other cases call InitProducerId.
PATTERNS = listed(
    *(f"Read topic:{name}" for name in ("$topic", "$topic*", "$top", "$top*", "$topic-2*", "*", "**")),
    *(f"Read topic:$topic from {host}" for host in ("127.0.0.1", "127.0.0.2", "localhost", "127.0.0.*")),
    *(f"Read topic:$topic from {hosts}" for hosts in RANGES),
    *(f"All topic:$topic, deny Read topic:$topic from {hosts}" for hosts in RANGES),
    *(f"Read topic:$topic for {user}" for user in ("*", "$someone", "user*")),
    "Read group:$topic, Read txn:$topic",
    "Read topic:$topic, Write topic:$top*, Alter topic:*",
    "All topic:$topic, deny Write topic:*",
    "All topic:$topic, deny Write topic:$top*",
    "All topic:*, deny All topic:$topic",
    "All topic:$top*, deny Read topic:$topic-*",
    "All topic:$topic, deny Read topic:$topic for *",
    "Read topic:$topic for *, deny Read topic:$topic",
    "All topic:$topic, deny Read topic:$topic for $someone",
    "All topic:$topic, deny Read topic:$topic from 127.0.0.1, deny Write topic:$topic from 127.0.0.2",
    "Read topic:$topic, deny Read topic:$topic",
    "Describe topic:$topic, AlterConfigs topic:$topic, deny AlterConfigs topic:$topic",
    "Alter cluster:kafka-cluster*",
)
OPERATION_CASES = {f"only {name}": on_everything(name).split(", ") for name in OPERATIONS}
OPERATION_CASES |= {f"Describe and {name}": f"{on_everything('Describe')}, {on_everything(name)}".split(", ") for name in OPERATIONS}
OPERATION_CASES |= {f"all but {name}": f"{on_everything('All')}, {on_everything(f'deny {name}')}".split(", ") for name in OPERATIONS}
PROBES += [
    Probe("ACL patterns", authorized_operations, PATTERNS),
    Probe("ACL operations", authorized_operations, {SUPER_USER: [], **OPERATION_CASES}),
    Probe("ACL change during a fetch session", change_during_session, listed("Read topic:mine, Read group:$unused")),
]

# The ACL APIs


def create_acls(creations: list[Body], session: Session) -> object:
    response = session.ask("CreateAcls", 3, creations=creations)
    session.sync()
    return {"response": response, "afterwards": session.ask("DescribeAcls", 3, **acl_filter(resourceNameFilter="$topic"))}


def filter_acls(filters: list[Body], session: Session) -> object:
    """Describes and then deletes. Version 1 is the one with the older encoding."""
    session.prepare("CreateAcls", 1, creations=[creation(text) for text in FILTERED])
    session.sync()
    described = session.ask("DescribeAcls", 1, **filters[0])
    deleted = session.ask("DeleteAcls", 1, filters=filters)
    session.sync()
    remaining = session.ask("DescribeAcls", 2, **own())["resources"]
    return {"described": described, "deleted": deleted, "remaining": sum(len(resource["acls"]) for resource in remaining)}


def own(**fields: object) -> Body:
    return acl_filter(**{"principalFilter": "User:$user", **fields})


VALID = creation("Read topic:$topic")
ENUMS = ("resourceType", "resourcePatternType", "operation", "permissionType")
CHANGES: dict[str, Body] = {
    "duplicate": {},
    "empty name": {"resourceName": ""},
    "cluster with another name": {"resourceType": 4},
    "cluster wildcard": {"resourceType": 4, "resourceName": "*"},
    "user resource": {"resourceType": 7, "operation": OPERATIONS["CreateTokens"]},
    "delegation token resource": {"resourceType": 6},
    "operation of another resource type": {"operation": OPERATIONS["ClusterAction"]},
    "two-phase commit": {"resourceType": 5, "operation": OPERATIONS["TwoPhaseCommit"]},
    "principal without a type": {"principal": "$user"},
    "empty principal": {"principal": ""},
    "principal without a name": {"principal": "User:"},
    "principal of another type": {"principal": "Group:$user:a"},
    "empty host": {"host": ""},
    "host that is not an address": {"host": "not an address"},
    "pattern type MATCH": {"resourcePatternType": MATCH},
}
HOSTS = ["10.0.0.0/8", "10.1.2.3/8", "10.0.0.0/33", "10.0.0.0/-1", "10.0.0.0/", "/8", "10.0.0/8", "256.0.0.0/8", "010.0.0.0/08", "*/8"]
HOSTS += ["10.0.0.0/8/8", "10.0.0.0/255.0.0.0", "2001:db8::/32", "2001:DB8::1/128", "2001:db8::/129", "::ffff:10.0.0.0/104"]
CHANGES |= {f"host {host}": {"host": host} for host in HOSTS}
CHANGES |= {f"{name} {label}": {name: code} for name in ENUMS for label, code in (("UNKNOWN", 0), ("ANY", ANY), ("99", 99))}
add("CreateAcls", create_acls, {"nothing": []} | {name: [VALID, VALID | change] for name, change in CHANGES.items()})

FILTERED = ["Read topic:$topic", "All topic:$topic from 127.0.0.2", "deny Write topic:$topic*", "Describe topic:$top*", "Read topic:*"]
FILTERED += ["Read topic:$top", "Read topic:$topic-2*", "Read group:$topic", "Alter cluster", "Delete topic:$topic for *"]
FILTERS: dict[str, list[Body]] = {
    "principal": [own()],
    "wildcard principal": [own(principalFilter="User:*", resourceNameFilter="$topic")],
    "any principal": [own(principalFilter=None, resourceNameFilter="$topic")],
    "resource type": [own(resourceTypeFilter=3)],
    "empty name": [own(resourceNameFilter="")],
    "wildcard name": [own(resourceNameFilter="*")],
    "host": [own(hostFilter="127.0.0.2")],
    "range of a host": [own(hostFilter="127.0.0.0/8")],
    "wildcard host": [own(hostFilter="*", resourceNameFilter="$topic")],
    "operation Describe": [own(operation=OPERATIONS["Describe"])],
    "operation All": [own(operation=OPERATIONS["All"])],
    "deny": [own(permissionType=DENY)],
    "allow": [own(permissionType=ALLOW, resourceNameFilter="$topic")],
    "overlapping": [own(resourceTypeFilter=3), own(resourceNameFilter="$topic"), own(resourceNameFilter="$none")],
}
for label, code in (("ANY", ANY), ("MATCH", MATCH), ("LITERAL", LITERAL), ("PREFIXED", PREFIXED)):
    FILTERS[f"pattern type {label}"] = [own(patternTypeFilter=code, resourceTypeFilter=2, resourceNameFilter="$topic")]
    FILTERS[f"pattern type {label} without a name"] = [own(patternTypeFilter=code)]
for name in ("resourceTypeFilter", "patternTypeFilter", "operation", "permissionType"):
    FILTERS |= {f"{name} {label}": [own(**{name: code}), own(resourceTypeFilter=3)] for label, code in (("UNKNOWN", 0), ("99", 99))}
add("DescribeAcls and DeleteAcls", filter_acls, FILTERS)

# The SCRAM APIs


def alter_credentials(request: Body, session: Session) -> object:
    session.prepare("AlterUserScramCredentials", 0, upsertions=[upsertion("$old")])
    return {"response": session.ask("AlterUserScramCredentials", 0, **request), "afterwards": fixtures.own_credentials(session)}


def describe_credentials(users: list[str] | None, session: Session) -> object:
    session.prepare("AlterUserScramCredentials", 0, upsertions=[upsertion("$both"), upsertion("$one", 2)])
    session.prepare("AlterUserScramCredentials", 0, upsertions=[upsertion("$both", 2, 8192)])
    session.sync()
    return session.ask("DescribeUserScramCredentials", 0, users=users and each(users))


def deletion(name: str, mechanism: int = 1) -> Body:
    return {"name": name, "mechanism": mechanism}


ALTERATIONS: dict[str, Body] = {
    "nothing": {},
    "iterations": {
        "upsertions": [upsertion(f"${kind}-{count}", kind, count) for kind in (1, 2) for count in (-1, 4095, 4096, 16384, 16385)]
    },
    "unknown mechanisms": {"upsertions": [upsertion("$zero", 0), upsertion("$three", 3)], "deletions": [deletion("$old", 3)]},
    "empty name": {"upsertions": [upsertion(""), upsertion("$new")]},
    "empty name deleted": {"deletions": [deletion("")]},
    "empty salt": {"upsertions": [upsertion("$new") | {"salt": b""}]},
    "empty salted password": {"upsertions": [upsertion("$new") | {"saltedPassword": b""}]},
    "replace": {"upsertions": [upsertion("$old", 1, 8192)]},
    "second mechanism": {"upsertions": [upsertion("$old", 2)]},
    "two mechanisms at once": {"upsertions": [upsertion("$new", 1), upsertion("$new", 2)]},
    "upserted twice": {"upsertions": [upsertion("$new"), upsertion("$new"), upsertion("$other")]},
    "invalid and then valid": {"upsertions": [upsertion("$new", 1, 1), upsertion("$new")]},
    "delete": {"deletions": [deletion("$old"), deletion("$missing")]},
    "delete another mechanism": {"deletions": [deletion("$old", 2)]},
    "deleted twice": {"deletions": [deletion("$old"), deletion("$old")]},
    "deleted and upserted": {"deletions": [deletion("$old")], "upsertions": [upsertion("$old", 2)]},
}
add("AlterUserScramCredentials", alter_credentials, ALTERATIONS)
USERS = {"null": None, "empty": [], "by name": ["$both", "$missing", ""], "duplicates": ["$one", "$one", "$both", "$missing", "$missing"]}
add("DescribeUserScramCredentials", describe_credentials, USERS)

# The quota APIs. The values are too high to throttle anything.

RATE = 1e9


def all_quotas(session: Session) -> Any:
    session.sync()
    return session.inspect("DescribeClientQuotas", 1, components=[])["entries"]


def remove_quotas(session: Session, entries: list[Body]) -> None:
    """Default and IP entities have no name that could be unique to a case."""
    removals = [
        {"entity": entry["entity"], "ops": each([value["key"] for value in entry["values"]], "key", remove=True)} for entry in entries
    ]
    session.prepare("AlterClientQuotas", 1, entries=removals)


def alter_quotas(request: Body, session: Session) -> object:
    session.prepare("AlterClientQuotas", 1, entries=[quota({"user": "$old"}, producer_byte_rate=RATE, request_percentage=RATE)])
    response = session.ask("AlterClientQuotas", 0, **request)
    entries = all_quotas(session)
    remove_quotas(session, entries)
    return {"response": response, "afterwards": entries}


def describe_quotas(components: list[tuple[str, int, str | None]], session: Session) -> object:
    session.prepare("AlterClientQuotas", 1, entries=EVERY_ENTITY)
    entries = all_quotas(session)
    wanted = [{"entityType": kind, "matchType": match_type, "match": name} for kind, match_type, name in components]
    answer = {f"strict={strict}": session.ask("DescribeClientQuotas", 1, components=wanted, strict=strict) for strict in (False, True)}
    remove_quotas(session, entries)
    return answer


def with_values(key: str, *values: float) -> list[Body]:
    return [quota({"user": f"${value}"}, **{key: value}) for value in values]


EVERY_ENTITY = [quota({"ip": name}, connection_creation_rate=RATE) for name in ("127.0.0.2", None)]
EVERY_ENTITY += [quota({kind: name}, consumer_byte_rate=RATE) for kind in ("user", "client-id") for name in ("$a", None)]
EVERY_ENTITY += [quota({"user": user, "client-id": client}, producer_byte_rate=RATE) for user in ("$a", None) for client in ("$b", None)]
NEW = quota({"user": "$new"}, producer_byte_rate=RATE)
ENTITIES: list[dict[str, str | None]] = [{}, {"group": "$a"}, {"user": ""}, {"client-id": ""}, {"ip": ""}, {"user": "$a", "group": "$b"}]
ENTITIES += [{"user": "$a", "ip": "127.0.0.2"}, {"client-id": None, "ip": None}]
QUOTA_ENTRIES: dict[str, list[Body]] = {
    "nothing": [],
    "every entity": EVERY_ENTITY,
    "invalid entities": [NEW, *(quota(entity, producer_byte_rate=RATE) for entity in ENTITIES)],
    "special characters": [quota({"user": "$CN=a, b/%c", "client-id": "<default>"}, producer_byte_rate=RATE)],
    # The invalid address is rejected by its syntax, without a DNS query.
    "addresses": [quota({"ip": address}, connection_creation_rate=RATE) for address in ("::1", "[invalid")],
    "every key": [
        quota({"user": "$new"}, producer_byte_rate=1, consumer_byte_rate=2, request_percentage=0.5, controller_mutation_rate=1.5)
    ],
    "unknown key": [quota({"user": "$new"}, producer_byte_rate=RATE, unknown=1)],
    "key of another entity type": [quota({"user": "$new"}, connection_creation_rate=1), quota({"ip": None}, producer_byte_rate=RATE)],
    "byte rates": with_values("producer_byte_rate", -1, 0, 1.5, 2**53, 1e19),
    "percentages": with_values("request_percentage", -1, 0, 0.001, 1e19),
    "connection rates": [quota({"ip": f"127.0.0.{n}"}, connection_creation_rate=v) for n, v in enumerate((0, 1.5, 2**31 - 1, 2**31), 2)],
    "no operations": [quota({"user": "$new"})],
    "replace": [quota({"user": "$old"}, producer_byte_rate=5)],
    "remove one key": [quota({"user": "$old"}, producer_byte_rate=None)],
    "remove all keys": [quota({"user": "$old"}, producer_byte_rate=None, request_percentage=None)],
    "remove what is not set": [
        quota({"user": "$old"}, consumer_byte_rate=None, unknown=None),
        quota({"user": "$new"}, consumer_byte_rate=None),
    ],
    "duplicate key": [NEW | {"ops": NEW["ops"] * 2}],
    "duplicate entity": [NEW, quota({"user": "$new"}, consumer_byte_rate=RATE)],
    "duplicate entity type": [NEW | {"entity": each(["$first", "$second"], "entityName", entityType="user")}],
}
add("AlterClientQuotas", alter_quotas, {name: {"entries": entries} for name, entries in QUOTA_ENTRIES.items()})
add("AlterClientQuotas", alter_quotas, {"validate only": {"entries": [NEW, quota({"user": "$bad"}, unknown=1)], "validateOnly": True}})

EXACT, DEFAULT, SPECIFIED = 0, 1, 2
COMPONENTS = {
    "no components": [],
    "user": [("user", EXACT, "$a")],
    "unknown user": [("user", EXACT, "$missing")],
    "default user": [("user", DEFAULT, None)],
    "any user": [("user", SPECIFIED, None)],
    "any client": [("client-id", SPECIFIED, None)],
    "user and client": [("user", EXACT, "$a"), ("client-id", EXACT, "$b")],
    "any user and default client": [("user", SPECIFIED, None), ("client-id", DEFAULT, None)],
    "address": [("ip", EXACT, "127.0.0.2")],
    "default address": [("ip", DEFAULT, None)],
    "any address": [("ip", SPECIFIED, None)],
    "address and user": [("ip", SPECIFIED, None), ("user", SPECIFIED, None)],
    "empty entity type": [("", SPECIFIED, None)],
    "unknown entity type": [("group", SPECIFIED, None)],
    "duplicate entity type": [("user", EXACT, "$a"), ("user", DEFAULT, None)],
    "exact without a name": [("user", EXACT, None)],
    "default with a name": [("user", DEFAULT, "$a")],
    "any with a name": [("user", SPECIFIED, "$a")],
    "unknown match type": [("user", 3, None)],
}
add("DescribeClientQuotas", describe_quotas, COMPONENTS)

# SASL

# A request, or the bytes of a token that follows a version 0 handshake.
Step = tuple[str, int, Body] | bytes


def exchange(connection: wire.Conn, step: Step) -> Any:
    if isinstance(step, bytes):
        connection.send_raw(step)
        return {"authBytes": connection.frame()}
    api, version, body = step
    response = connection.ask(api, version, **body)
    return {"errorCode": response["errorCode"]} if api == "ApiVersions" else response


def converse(steps: list[Step], session: Session) -> object:
    """Ends with an ordinary request, which shows whether the connection is authenticated."""
    with session.unauthenticated() as connection:
        return {"steps": [attempt(functools.partial(exchange, connection, step)) for step in (*steps, ORDINARY)]}


def handshake(mechanism: str = "PLAIN", version: int = 1) -> Step:
    return "SaslHandshake", version, {"mechanism": mechanism}


def authenticate(token: bytes, version: int = 2) -> Step:
    return "SaslAuthenticate", version, {"authBytes": token}


ORDINARY: Step = ("DescribeAcls", 3, acl_filter(resourceNameFilter="none"))
API_VERSIONS: Step = ("ApiVersions", 0, {})
TOKEN, SECRET = plain_token(ROOT), password(ROOT)
LOGIN = [handshake(), authenticate(TOKEN)]
BAD_TOKENS = {
    "wrong password": f"\0{ROOT}\0wrong",
    "unknown user": f"\0nobody\0{SECRET}",
    "empty user": f"\0\0{SECRET}",
    "empty password": f"\0{ROOT}\0",
    "empty token": "",
    "two fields": f"{ROOT}\0{SECRET}",
    "four fields": f"\0{ROOT}\0{SECRET}\0more",
    "authorization id of another user": f"admin\0{ROOT}\0{SECRET}",
}
CONVERSATIONS: dict[str, list[Step]] = {
    **{f"PLAIN with SaslAuthenticate v{version}": [handshake(), authenticate(TOKEN, version)] for version in range(3)},
    **{f"PLAIN with {name}": [handshake(), authenticate(token.encode())] for name, token in BAD_TOKENS.items()},
    "PLAIN with its own authorization id": [handshake(), authenticate(ROOT.encode() + TOKEN)],
    "PLAIN after handshake v0": [handshake(version=0), TOKEN],
    "wrong password after handshake v0": [handshake(version=0), BAD_TOKENS["wrong password"].encode()],
    "SaslAuthenticate after handshake v0": [handshake(version=0), authenticate(TOKEN)],
    "bare token after handshake v1": [handshake(), TOKEN],
    "second attempt after a wrong password": [handshake(), authenticate(BAD_TOKENS["wrong password"].encode()), authenticate(TOKEN)],
    **{f"mechanism '{name}'": [handshake(name), handshake()] for name in ("GSSAPI", "plain", "")},
    "unsupported mechanism in handshake v0": [handshake("GSSAPI", 0)],
    "no handshake": [authenticate(TOKEN)],
    "request after the handshake": [handshake()],
    "second handshake": [handshake(), *LOGIN],
    "ApiVersions first": [API_VERSIONS, *LOGIN],
    "ApiVersions only": [API_VERSIONS],
    "ApiVersions twice": [API_VERSIONS, API_VERSIONS, *LOGIN],
    "invalid ApiVersions first": [("ApiVersions", 3, {"clientSoftwareName": "not valid"}), API_VERSIONS, *LOGIN],
    "ApiVersions after the handshake": [handshake(), API_VERSIONS, authenticate(TOKEN)],
    "authentication twice": [*LOGIN, *LOGIN],
}
add("SASL", converse, CONVERSATIONS, on=BOTH)


def scram(options: Body, session: Session) -> object:
    """Authenticates as in RFC 5802, with the deviations in `options`. The user `$scram=,` may describe ACLs."""
    user, mechanism, version = "$scram=,", options.get("mechanism", 1), options.get("handshake", 1)
    session.prepare("CreateAcls", 3, creations=[creation("Describe cluster", user)])
    session.prepare("AlterUserScramCredentials", 0, upsertions=[upsertion(user, options.get("stored") or mechanism)])
    if "then" in options:
        session.prepare("AlterUserScramCredentials", 0, **options["then"])
    session.sync()
    digest = fixtures.HASHES[mechanism]
    header = session.expand(options.get("header", "n,,"))
    first = session.expand(options.get("first", "n=$scram=3D=2C,r=nonce"))

    with session.unauthenticated() as connection:

        def send(message: str) -> Any:
            return attempt(lambda: exchange(connection, authenticate(message.encode()) if version else message.encode()))

        answer: Body = {"handshake": exchange(connection, handshake(f"SCRAM-SHA-{digest[3:]}", version)), "first": send(header + first)}
        if isinstance(answer["first"], dict) and answer["first"]["authBytes"]:
            challenge = answer["first"]["authBytes"].decode()
            fields = dict(field.split("=", 1) for field in challenge.split(","))
            answer["first"]["authBytes"] = fields | {"r": fields["r"].startswith("nonce") and fields["r"] != "nonce"}
            salted = hashlib.pbkdf2_hmac(digest, options.get("password", b"secret"), base64.b64decode(fields["s"]), int(fields["i"]))
            final = f"c={base64.b64encode(header.encode()).decode()},r={options.get('nonce', '{}').format(fields['r'])}"
            transcript = f"{first},{challenge},{final}".encode()
            client_key = hmac.digest(salted, b"Client Key", digest)
            signature = hmac.digest(hashlib.new(digest, client_key).digest(), transcript, digest)
            proof = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
            answer["final"] = send(f"{final},p={base64.b64encode(proof).decode()}")
            verifier = b"v=" + base64.b64encode(hmac.digest(hmac.digest(salted, b"Server Key", digest), transcript, digest))
            if isinstance(answer["final"], dict) and answer["final"]["authBytes"] == verifier:
                answer["final"]["authBytes"] = "valid server signature"
        return answer | {"request": attempt(lambda: exchange(connection, ORDINARY))}


add("SASL SCRAM", scram, {"SHA-256": {}, "SHA-512": {"mechanism": 2}, "wrong password": {"password": b"wrong"}}, on=BOTH)
SCRAM_OPTIONS: dict[str, Body] = {
    "handshake v0": {"handshake": 0},
    "wrong password after handshake v0": {"handshake": 0, "password": b"wrong"},
    "unknown user": {"first": "n=nobody,r=nonce"},
    "user of PLAIN": {"first": f"n={ROOT},r=nonce", "password": SECRET.encode()},
    "credential of the other mechanism": {"stored": 2},
    "deleted credential": {"then": {"deletions": [deletion("$scram=,")]}},
    "replaced credential": {"then": {"upsertions": [upsertion("$scram=,", 1, 8192)]}},
    "unescaped name": {"first": "n=$scram=,,r=nonce"},
    "no nonce": {"first": "n=$scram=3D=2C"},
    "unknown extension": {"first": "n=$scram=3D=2C,r=nonce,extension=value"},
    "authorization id of another user": {"header": "n,a=admin,"},
    "channel binding": {"header": "p=tls-unique,,"},
    "wrong nonce": {"nonce": "wrong"},
    "client nonce repeated": {"nonce": "nonce{}"},
}
add("SASL SCRAM", scram, SCRAM_OPTIONS)
