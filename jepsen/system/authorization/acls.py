"""ACLs as text, and the cases that follow from the ACLs that a request needs.

    [deny] OPERATION RESOURCE [from HOST] [for USER]

RESOURCE is `cluster` or TYPE:NAME. A NAME that ends in `*` is a prefix, and `*` alone is the wildcard. USER defaults to the case's user.
"""

import re
from collections.abc import Sequence
from typing import Any

ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
DENY, ALLOW = 2, 3
RESOURCE_TYPES = {"topic": 2, "group": 3, "cluster": 4, "txn": 5, "token": 6, "user": 7}
OPERATIONS = {"All": 2, "Read": 3, "Write": 4, "Create": 5, "Delete": 6, "Alter": 7, "Describe": 8, "ClusterAction": 9}
OPERATIONS |= {"DescribeConfigs": 10, "AlterConfigs": 11, "IdempotentWrite": 12, "CreateTokens": 13, "TwoPhaseCommit": 15}
IMPLIED_BY = {"Describe": ("Read", "Write", "Delete", "Alter"), "DescribeConfigs": ("AlterConfigs",)}
SYNTAX = re.compile(r"(deny )?(\w+) (\w+)(?::(\S+))?(?: from (\S+))?(?: for (\S+))?")

UNAUTHENTICATED, SUPER_USER = "not authenticated", "super user"
# The ACLs of each case, by the name of the case.
Cases = dict[str, Sequence[str]]


def creation(text: str, user: str = "$user") -> dict[str, Any]:
    """An entry of a CreateAcls request."""
    match = SYNTAX.fullmatch(text)
    assert match, f"malformed ACL: {text}"
    deny, operation, resource, name, host, principal = match.groups()
    name = name or "kafka-cluster"
    is_prefix = name != "*" and name.endswith("*")
    return {
        "resourceType": RESOURCE_TYPES[resource],
        "resourceName": name[:-1] if is_prefix else name,
        "resourcePatternType": PREFIXED if is_prefix else LITERAL,
        "principal": f"User:{principal or user}",
        "host": host or "*",
        "operation": OPERATIONS[operation],
        "permissionType": DENY if deny else ALLOW,
    }


def acl_filter(**fields: object) -> dict[str, Any]:
    """A filter for DescribeAcls or DeleteAcls that matches everything, except as `fields` restrict it."""
    codes = dict.fromkeys(("resourceTypeFilter", "patternTypeFilter", "operation", "permissionType"), ANY)
    return codes | dict.fromkeys(("resourceNameFilter", "principalFilter", "hostFilter")) | fields


def listed(*cases: str) -> Cases:
    """Cases that are named after their ACLs, which are separated by commas."""
    return {case: case.split(", ") for case in cases}


def derived(needs: str) -> Cases:
    """The standard cases of a request for which the comma-separated ACLs in `needs` are sufficient."""
    needed = needs.split(", ")
    cases: Cases = {UNAUTHENTICATED: [], "no ACL": [], "sufficient": needed, SUPER_USER: []}
    for need in needed:
        operation, resource = need.split(" ", 1)
        rest = [other for other in needed if other != need]
        granting = ("All", operation, *IMPLIED_BY.get(operation, ()))
        if rest:
            cases[f"without {need}"] = rest
        cases[f"every operation but {need}"] = rest + [f"{other} {resource}" for other in OPERATIONS if other not in granting]
        cases[f"denied {need}"] = [*needed, f"All {resource}", f"deny {need}"]
    return cases
