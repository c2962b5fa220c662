"""The users of PLAIN in variables, `sasl.jaas.config` and JAAS files. Kafka's verdicts are those of JaasContext and PlainSaslServer.

Three forms with which only klamm starts are left out: a key without the mechanism and no file, unquoted numbers and symbols in the key,
and a variable whose lines do not end with a backslash.
"""

from collections.abc import Iterator
from pathlib import Path

from logins import Login, escaped, on_kafka, on_klamm
from pki import Pki

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
KEY = "KAFKA_LISTENER_NAME_L_PLAIN_SASL_JAAS_CONFIG"
OPTION = "-Djava.security.auth.login.config="

STRICTER = {
    "key, typographic quotes: 'a:“p”'": "the quotes would be part of the password",
    "file, typographic quotes: 'a:“p”'": "the quotes would be part of the password",
    "key, variable without a provider: 'a:${env:P}'": "an unresolved variable is a password that can be guessed",
}

# Options, which are tried in the key and in a file, and the logins to try.
OPTIONS = {
    "plain": ('user_a="p" user_b = q "user_c@d"="r" user_e="" USER_f=p;', "a:p a:q A:p b:q c@d:r e: f:p"),
    "escapes": (r'user_a="p\101q\bz" user_b="\a\f\v\477\18\q\\\"\u0041";', "a:pAq\bz a:p101qbz b:\a\f\v'7\x018q\\\"u0041"),
    "comment in a word": ('user_a=p//x user_b="q"\n;', "a:p a:p//x b:q"),
    "comment hides the end": ('user_a=p//x user_b="q";', "a:p//x b:q"),
    "single slash": ('user_a=p/x user_b="q"\n user_c=p / user_d=p\r user_e=p;', "a:p a:p/x b:q c:p d:p e:p"),
    "block comments": ('user_a=p/* user_b=p **/user_c="/*"/*/ user_d=p\n*/;', "a:p b:p c:/* d:p"),
    "open comment": ("user_a=p /* ;", "a:p"),
    "hash comment": ('user_a=p\n#user_b="p" user_c="p"\n;', "a:p b:p c:p"),
    "single quotes": ("user_a='p';", "a:p"),
    "quote ends with the line": ('user_a="p\n user_b="q";', "a:p b:q"),
    "repeated user": ("user_a=p user_a=q;", "a:p a:q"),
    "no separator": ('user_a="p"user_b="q"\x01user_c=r;', "a:p b:q c:r"),
    "no-break space": ('user_a="p"\u00a0user_b="q";', "a:p b:q"),
    "letters": ("user_ä=pä€ user_b.c-1=$_p.1-;", "ä:pä€ b.c-1:$_p.1-"),
    "typographic quotes": ("user_a=“p”;", "a:p a:“p”"),
    "no end": ("user_a=p", "a:p"),
    "two ends": ("user_a=p;;", "a:p"),
    "commas": ('user_a="p", user_b="p";', "a:p"),
    "two entries": (f"user_a=p; {PLAIN} user_a=q user_b=q; {SCRAM} user_c=p;", "a:p a:q b:q c:p"),
    "braces": ('user_a="x${y}z" user_b="x${k:v}z";', "a:x${y}z b:x${k:v}z"),
    "system properties": ('user_a="${set}${/}" user_b="${{x}}${";', "a:p/ a:${set}${/} b:${{x}}${"),
    "empty system property": ('user_a="${empty}" user_b=p;', "b:p"),
    "variable without a provider": ('user_a="${env:P}";', "a:${env:P}"),
}


def section(name: str, user: str, module: str = PLAIN) -> str:
    return f'{name} {{\n  {module}\n  user_{user}="p";\n}};\n'


def setups(pki: Pki) -> Iterator[tuple[str, dict[str, str], str]]:
    def file(text: str, before: str = "", after: str = "") -> dict[str, str]:
        return {"KAFKA_OPTS": f"-Dset=p -Dempty= {OPTION}{before}{pki.file(text)} {after}"}

    for name, (options, logins) in OPTIONS.items():
        yield f"key, {name}", {KEY: escaped(f"{PLAIN} {options}")}, logins
        yield f"file, {name}", file(f"KafkaServer {{ {PLAIN} {options}\n}};"), logins
    general, entry = section("KafkaServer", "a"), f'{PLAIN} user_b="p";'
    for name, variables in {
        "continued lines": {KEY: f'{PLAIN} \\\n  user_a="p" \\\r\n  user_b="p";\n'},
        "folded lines": {KEY: f'{PLAIN} \\ user_a="p";'},
        "escaped quotes": {KEY: f'{PLAIN} user_a=\\"p\\" user_b="\\u0070";'},
        "malformed escape": {KEY: f'{PLAIN} user_a="p" user_b="\\up";'},
        "comment in continued lines": {KEY: f'{PLAIN} user_a="p" // \\\n user_b="p";'},
        "SCRAM's module": {KEY: f'{SCRAM} user_a="p";'},
        "other flag": {KEY: entry.replace("required", "Optional")},
        "unknown flag": {KEY: entry.replace("required", "needed")},
        "key before file": file(general) | {KEY: entry},
        "key and missing file": file(general, "/missing") | {KEY: entry},
        "empty key and file": file(general) | {KEY: ""},
        "file before general key": file(general) | {"KAFKA_SASL_JAAS_CONFIG": entry},
        "file before listener's key": file(general) | {"KAFKA_LISTENER_NAME_L_SASL_JAAS_CONFIG": entry},
        "missing file and general key": file(general, "/missing") | {"KAFKA_SASL_JAAS_CONFIG": entry},
        "listener's section": file(general + section("l.KafkaServer", "b")),
        "listener's section for SCRAM": file(general + section("l.KafkaServer", "b", SCRAM)),
        "listener's section is empty": file(general + "l.KafkaServer {};"),
        "listener's section in capitals": file(general + section("L.KafkaServer", "b")),
        "other sections": file(section("m.KafkaServer", "b") + section("Client", "b", "a.B required") + general),
        "no server section": file(section("KafkaClient", "a") + section("other", "a") + section("kafkaserver", "b")),
        "repeated section": file(general + section("KafkaServer", "b")),
        "quoted section": file(section('"KafkaServer"', "a")),
        "section without its end": file(general.replace("};", "}")),
        "unquoted number": file(general.replace('"p"', '"p" n=1')),
        "asterisk": file(general.replace('"p"', '"p" n=*')),
        "CRLF": file(("// users\n" + general).replace("\n", "\r\n")),
        "file URL": file(general, "file://"),
        "doubled equals sign": file(general, "="),
        "last option wins": file(general, after=f"{OPTION}{pki.file(section('KafkaServer', 'b'))}"),
        "module is not allowed": file(general, after="-Dorg.apache.kafka.allowed.login.modules=a.B"),
        "module is disallowed": file(general, after=f"-Dorg.apache.kafka.disallowed.login.modules={PLAIN.split()[0]}"),
    }.items():
        yield name, variables, "a:p b:p"


def cases(pki: Pki) -> Iterator[tuple[str, Login]]:
    for name, variables, logins in setups(pki):
        for login in logins.split(" "):
            yield f"{name}: {login!r}", Login(variables, "PLAIN", "\0" + login.replace(":", "\0", 1))


def kafka(work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_kafka(pki, dict(cases(pki)), port)


def klamm(binary: Path, work: Path, port: int) -> dict[str, str]:
    pki = Pki(work)
    return on_klamm(pki, dict(cases(pki)), binary, port)
