"""signatures.py CURRENT RELEASE...   fails if a type in a released signature, field, alias, constant or trait impl has changed.

Each argument is a folder with the rustdoc JSON of all crates. Items and types are identified by the paths under which a release exports
them, so a definition may move behind a re-export. Aliases are expanded. Names of parameters, and lifetimes other than &'static, are not
compared. Bounds must be equal, even where a weaker one would be compatible.
"""

import gc
import json
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any
# A crate, and an id in its index.
Key = tuple[str, int]
TYPES = ("struct", "enum", "union", "trait", "type_alias")
PRIVATE = "{private}"


def tagged(value: Json) -> tuple[str, Json]:
    """The variant and contents of a serialized enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


class Api:
    """The crates of one version."""

    def __init__(self, folder: str) -> None:
        self.crates = {file.stem: json.loads(file.read_bytes()) for file in sorted(Path(folder).glob("*.json"))}
        if not self.crates:
            sys.exit(f"{folder}: no rustdoc JSON")
        self.definitions = {
            (entry["kind"], *entry["path"]): (crate, int(number))
            for crate, doc in self.crates.items()
            for number, entry in doc["paths"].items()
            if entry["crate_id"] == 0
        }
        self.paths: dict[Key, list[str]] = {}
        for crate, doc in self.crates.items():
            self.export((crate, doc["root"]), crate)

    def item(self, key: Key) -> Json:
        return self.crates[key[0]]["index"].get(str(key[1]))

    def resolve(self, key: Key) -> Key:
        """The same item in the index of the crate that defines it, if that is one of ours."""
        entry = self.crates[key[0]]["paths"].get(str(key[1]))
        return self.definitions.get((entry["kind"], *entry["path"]), key) if entry and entry["crate_id"] else key

    def children(self, module: Key) -> dict[tuple[str, bool], Key]:
        """A module's exports, by name and namespace. Named ones shadow those of a glob."""
        globbed: dict[tuple[str, bool], Key] = {}
        named = {}
        for number in (self.item(module) or {"inner": {}})["inner"].get("module", {}).get("items", []):
            item = self.item((module[0], number))
            if item["visibility"] != "public":
                continue
            use = item["inner"].get("use", item)
            key = self.resolve((module[0], use["id"]))
            if use.get("is_glob"):
                globbed |= self.children(key)
            elif (target := self.item(key)) and "macro" not in target["inner"]:
                named[use["name"], tagged(target["inner"])[0] in (*TYPES, "module")] = key
        return globbed | named

    def export(self, module: Key, path: str) -> None:
        for (name, _), key in self.children(module).items():
            self.paths.setdefault(key, []).append(f"{path}::{name}")
            self.export(key, f"{path}::{name}")

    def signatures(self, release: "Api") -> dict[str, str]:
        """The type of everything public, in terms of the paths that `release` has."""
        released = {path for paths in release.paths.values() for path in paths}
        names = {key: min(paths, key=lambda path: (path not in released, len(path), path)) for key, paths in self.paths.items()}
        found: dict[str, str] = {}
        for key, paths in self.paths.items():
            for path in paths:
                found.update(Scope(self, names, key[0], {}).item(path, key[1]))
        for crate, doc in self.crates.items():
            for item in doc["index"].values():
                if (impl := item["inner"].get("impl")) and not impl["is_synthetic"] and not impl["blanket_impl"]:
                    found.update(Scope(self, names, crate, {}).impl(impl))
        return found


@dataclass
class Scope:
    """Prints the items and types of one crate."""

    api: Api
    names: dict[Key, str]
    crate: str
    # What `Self` and the generic parameters stand for.
    variables: dict[str, str]

    def enter(self, generics: Json) -> "Scope":
        names = [param["name"] for param in generics["params"] if "lifetime" not in param["kind"]]
        numbered = {name: f"T{at}" for at, name in enumerate(names, len(self.variables))}
        return Scope(self.api, self.names, self.crate, self.variables | numbered)

    def item(self, path: str, number: int) -> Iterator[tuple[str, str]]:
        kind, inner = tagged(self.api.item((self.crate, number))["inner"])
        scope = self.enter(inner["generics"]) if "generics" in inner else self
        match kind:
            case "function":
                yield path, scope.function(inner["sig"]) + scope.where(inner["generics"])
            case "struct_field":
                yield ".".join(path.rsplit("::", 1)), scope.type(inner)
            case "constant" | "static" | "assoc_const" | "assoc_type" | "type_alias":
                yield path, scope.type(inner["type"]) if inner["type"] else scope.bounds(inner["bounds"])
            case "struct" | "enum" | "union" | "trait" | "variant":
                if kind != "variant":
                    # Also notices if two paths of one type have come to name two types.
                    scope.variables["Self"] = self.names[self.crate, number]
                    yield path, f"{kind} {scope.variables['Self']}{scope.where(inner['generics'])}"
                shape = tagged(inner["kind"])[1] or [] if "kind" in inner else inner
                members = shape if isinstance(shape, list) else shape.get("fields") or shape.get("variants") or shape.get("items", [])
                yield from scope.members(path, members)

    def members(self, path: str, numbers: list[int]) -> Iterator[tuple[str, str]]:
        for number in numbers:
            member = self.api.item((self.crate, number))
            if member["visibility"] in ("public", "default"):
                yield from self.item(f"{path}::{member['name']}", number)

    def impl(self, impl: Json) -> Iterator[tuple[str, str]]:
        scope = self.enter(impl["generics"])
        owner = scope.variables["Self"] = scope.type(impl["for"])
        path = f"<{owner} as {scope.path(impl['trait'])}>" if impl["trait"] else owner
        if PRIVATE in path:
            return
        members, where = impl["items"], scope.where(impl["generics"])
        if impl["trait"]:
            yield path, f"impl{where}"
            # The trait decides the signatures of the methods.
            members = [number for number in members if "assoc_type" in self.api.item((self.crate, number))["inner"]]
        yield from ((name, text + where) for name, text in scope.members(path, members))

    def function(self, sig: Json) -> str:
        return f"fn({self.types([typ for _, typ in sig['inputs']])}) -> {self.type(sig['output'])}"

    def where(self, generics: Json) -> str:
        bounded = [({"generic": param["name"]}, param["kind"].get("type", {}).get("bounds", [])) for param in generics["params"]]
        bounded += [(it["type"], it["bounds"]) for clause in generics["where_predicates"] if (it := clause.get("bound_predicate"))]
        clauses = sorted({f"{self.type(typ)}: {text}" for typ, bounds in bounded for bound in bounds if (text := self.bounds([bound]))})
        return f" where {', '.join(clauses)}" if clauses else ""

    def bounds(self, bounds: list[Json]) -> str:
        traits = [self.path(bound["trait_bound"]["trait"]) for bound in bounds if "trait_bound" in bound]
        return " + ".join(sorted(traits) + ["'static" for bound in bounds if bound.get("outlives") == "'static"])

    def types(self, types: list[Json]) -> str:
        return ", ".join(map(self.type, types))

    def type(self, typ: Json) -> str:
        kind, it = tagged(typ or {"tuple": []})
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive" | "lifetime":
                return self.variables.get(it, str(it))
            case "type" | "equality":
                return self.type(it)
            case "const" | "constant":
                return str(it["value"] or it["expr"])
            case "tuple":
                return f"({self.types(it)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref" | "raw_pointer":
                pointer = "*" if kind == "raw_pointer" else "&'static " if it["lifetime"] == "'static" else "&"
                return pointer + "mut " * bool(it["is_mutable"]) + self.type(it["type"])
            case "function_pointer":
                return self.function(it["sig"])
            case "impl_trait" | "constraint":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                return f"dyn {self.bounds([{'trait_bound': bound} for bound in it['traits']])}"
            case "qualified_path":
                return f"{self.type(it['self_type'])}::{it['name']}"
        sys.exit(f"unknown kind of type in the rustdoc JSON: {kind}")

    def arguments(self, args: Json) -> list[str]:
        if not args:
            return []
        kind, it = tagged(args)
        if kind == "parenthesized":
            return [f"({self.types(it['inputs'])}) -> {self.type(it['output'])}"]
        given = [self.type(arg) for arg in it["args"] if "lifetime" not in arg]
        return given + [f"{constraint['name']} = {self.type(constraint['binding'])}" for constraint in it["constraints"]]

    def path(self, path: Json) -> str:
        key, args = self.api.resolve((self.crate, path["id"])), self.arguments(path["args"])
        item = self.api.item(key)
        if not item or item["crate_id"]:
            name = "::".join(self.api.crates[key[0]]["paths"][str(key[1])]["path"])
        elif alias := item["inner"].get("type_alias"):
            scope = Scope(self.api, self.names, key[0], {})
            for at, param in enumerate(param for param in alias["generics"]["params"] if "lifetime" not in param["kind"]):
                scope.variables[param["name"]] = args[at] if at < len(args) else scope.type(param["kind"]["type"]["default"])
            return scope.type(alias["type"])
        else:
            name = self.names.get(key, f"{PRIVATE}::{item['name']}")
        return f"{name}<{', '.join(args)}>" if args else name


def changes(current: Api, release: Api) -> dict[str, tuple[str, str]]:
    """The released and the current type of each item that differs."""
    before, after = release.signatures(release), current.signatures(release)
    return {path: (text, after.get(path, "missing")) for path, text in sorted(before.items()) if after.get(path) != text}


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    # The documents are millions of objects without cycles.
    gc.disable()
    current, failed = Api(sys.argv[1]), False
    for folder in sys.argv[2:]:
        changed = changes(current, Api(folder))
        for path, (before, after) in changed.items():
            print(f"{path}\n  released: {before}\n  current:  {after}")
        print(f"{len(changed)} signatures differ from {folder}")
        failed |= bool(changed)
    sys.exit(failed)


if __name__ == "__main__":
    main()
