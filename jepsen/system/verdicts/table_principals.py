"""Subjects of certificates under `ssl.principal.mapping.rules`. Kafka's verdicts are those of X500Principal and SslPrincipalMapper.

Record this table with JAVA_HOME set to Java 25. Java 17 gives the same verdicts, except that it garbles BMPString and Latin-1 names.
"""

import functools
from collections.abc import Iterator
from pathlib import Path

from logins import Login, escaped, on_kafka, on_klamm
from pki import Pki

# Each rule, and the common names to try. What follows a slash in a name is a further attribute, which is printed before it.
RULES = {
    "DEFAULT": ["bob", "a,OU=b", ' #a;<>"\\\\ ', "é😀", "a\nb", "a+OU=b+O=c", "a/emailAddress=a@b/DC=c/UID=d/serialNumber=1/street=e"],
    "": ["bob"],
    ", RULE:CN=b(.*)/$1/U ,, DEFAULT ,": ["bob", "bß", "admin"],
    "RULE:^CN=(?<cn>[^,]+).*$/${cn}/": ["bob", "a,OU=b", "a\nb"],
    "RULE:^OU=(.*?),CN=(.*?)$/$2@$1/L": ["Bob/OU=Ops", "İΟΣ/OU=É", "bob"],
    r"RULE:^CN=([\w-.]+)$/$1/": ["a-b.c", "é", "a,OU=b"],
    r"RULE:CN=\d/digit/,RULE:CN=a\sb/space/,RULE:CN=a\hb/blank/,RULE:CN=\W/other/": ["1", "٣", "a b", "a\u00a0b", "a\x0bb", "é"],
    r"RULE:CN=\p{Alpha}+/ascii/,RULE:CN=\p{IsGreek}/greek/,RULE:CN=\p{L}/letter/,RULE:CN=\PL/other/": ["bob", "λ", "é", "1"],
    r"RULE:\QCN=a-b.\E(.)/$1/": ["a-b.c", "a-bxc"],
    "RULE:^CN=(?!admin)(.*)(?<!-t|-test)$/$1/": ["bob", "admin", "a-test"],
    r"RULE:^(?=.*CN=(\w+))OU=(\w+).*/$1.$2/": ["Bob/OU=Ops"],
    "RULE:(.*)/u-$1/": ["bob"],
    "RULE:.*?/-/": ["bob"],
    "RULE:CN=(.*?)/[$1]/": ["bob"],
    "RULE:CN=(b|bob)/$1-/": ["bob"],
    "RULE:^CN=(.*)$/$1/": ["a\nb", "a\rb", "a\u0085b", "a\u2028b", "admin\n", "é😀"],
    "RULE:(?s)^CN=(.*?)$/<$1>/": ["a\nb", "admin\n", "a\r\n"],
    r"RULE:(?m)CN=(.)$\s^(.)/$2$1/": ["a\nb", "a\rb", "a b"],
    "RULE:(?i)cn=(kim|é|[r-t])/$1/": ["KIM", "\u212aim", "É", "S", "\u017f"],
    "RULE:(?i:cn)=b(?i)O(?-i)b/x/": ["bob", "Bob", "boB"],
    "RULE:CN=[[:alpha:]]+/x/": ["bob", "a:l"],
    "RULE:CN=[a-z&&[^d]]+/x/,RULE:CN=[^a[0-9]]/y/": ["bob", "admin", "1", "S"],
    "RULE:CN=[]a~~b+--]+/x/": ["]~-", "bob"],
    r"RULE:CN=\\\<(.)\\\>/$1/": ["<a>"],
    r"RULE:\ACN=\x62\u006f\0142\z/x/": ["bob"],
    r"RULE:CN=(?<c>.)o\k<c>/$1/,RULE:CN=(.)\1/$1$0/": ["bob", "boB", "aa"],
    r"RULE:CN=\w++b/x/,RULE:CN=(?>b|bo)b/y/,RULE:CN=.{2,3}?/z/": ["bob", "admin"],
    r"RULE:.*\b(\w+)/$1/": ["a-b.c"],
    r"RULE:CN=(?:(\w+)[-.]?)+/$1/": ["a-b.c"],
    r"RULE:CN=(x)?(.*)/$1$2$20$02$7\$\/\n/": ["bob"],
    "RULE:(C)(N)(=)()()(.)(.)(.)(.)(.)/$10$11/": ["admin"],
    "RULE:CN=bob//": ["bob"],
}
INVALID = [
    *(
        f"RULE:CN=bob|{pattern}/x/"
        for pattern in ["(?P<a>b)", "(?<a_b>b)", "a**", "a{,2}", r"\p{Greek}", r"\u{62}", "[b-a]", "(?R)a", ")("]
    ),
    *(f"RULE:CN=bob/{replacement}/" for replacement in ["$1", "a$", "$a", "${a}"]),
    "RULE:CN=bob/x",
    "RULE:CN=bob/x/l",
    "default",
    "RULE:a/b/,\u00a0DEFAULT",
]
UNSUPPORTED = {
    "RULE:(?x)CN = bob/x/": "the flag is not supported",
    "RULE:(?iu)cn=bob/x/": "the flag is not supported",
    r"RULE:CN=\X+/x/": "the escape is not supported",
    r"RULE:CN=\p{javaLowerCase}+/x/": "the class is not supported",
    "RULE:CN=(.*)+/<$1>/": "engines disagree about an empty repetition",
    "RULE:CN=(?:(.))*b/$1/": "Java keeps a capture from an abandoned round",
    "RULE:CN=(?:(?=(b))x|bob)/$1/": "Java keeps a capture from an abandoned lookahead",
}
# The ASN.1 tag and the four bytes of a common name.
ENCODINGS = {
    "PrintableString": b"\x13\x04root",
    "IA5String": b"\x16\x04root",
    "NumericString": b"\x12\x041234",
    "TeletexString": b"\x14\x04root",
    "TeletexString in Latin-1": b"\x14\x04ro\xe9t",
    "BMPString": b"\x1e\x04\0a\0b",
    "UniversalString": b"\x1c\x04\0\0\0a",
    "UTF8String with NUL": b"\x0c\x04ab\0c",
}


def label(rule: str, name: str) -> str:
    return f"{rule or '(no rule)'} for {name!a}"


STRICTER = {label(rule, "bob"): why for rule, why in UNSUPPORTED.items()}


def cases(pki: Pki) -> Iterator[tuple[str, Login]]:
    authority = pki.authority()
    variables = {
        "KAFKA_SSL_KEYSTORE_LOCATION": str(pki.identity(pki.issue(authority))),
        "KAFKA_SSL_TRUSTSTORE_LOCATION": str(authority.path),
        "KAFKA_SSL_CLIENT_AUTH": "required",
    }

    @functools.cache
    def identity(name: str) -> str:
        certificate = pki.issue(authority, subject=f"/CN={name}")
        return str(pki.file(certificate.pem() + certificate.key.read_text()))

    for rule, names in (RULES | {rule: ["bob"] for rule in [*INVALID, *UNSUPPORTED]}).items():
        for name in names:
            yield label(rule, name), Login(variables | {"KAFKA_SSL_PRINCIPAL_MAPPING_RULES": escaped(rule)}, "SSL", identity(name))
    template = pki.issue(None, subject="/CN=name")
    der = pki.openssl("x509 -outform DER -in", template.path).read_bytes()
    for name, value in ENCODINGS.items():
        changed = pki.openssl("x509 -inform DER -in", pki.file(der.replace(b"\x0c\x04name", value)), "-key", template.key)
        signed = pki.openssl("x509 -clrext -in", changed, "-CA", authority.path, "-CAkey", authority.key)
        yield name, Login(variables, "SSL", str(pki.file(signed.read_text() + template.key.read_text())))


def kafka(work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_kafka(pki, dict(cases(pki)), port)


def klamm(binary: Path, work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_klamm(pki, dict(cases(pki)), binary, port)
