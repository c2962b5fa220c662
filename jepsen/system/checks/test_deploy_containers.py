"""Runs the containers of node/deploy/compose.yaml and kubernetes.yaml as processes, with their probes and hooks.

Each gets the command of the Dockerfile and the environment of its file. Addresses become loopback ports and volumes become folders.
A host name or port that the file does not provide is an error. Users, capabilities, DNS and scheduling are not tested.
"""

import concurrent.futures
import contextlib
import functools
import json
import re
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import kubernetes_validate
import yaml

import harness
from commands import DEPLOY, background, expect, expect_records, get, lines, produce, run
from harness import CheckError, NotYetError, require, retry

Yaml = dict[str, Any]

# The oldest version that labels pods with their index, and the newest that the validator has.
KUBERNETES_VERSIONS = ("1.28", "1.37")
# The sweep Job needs `backoffLimitPerIndex`, which is enabled by default since 1.29.
SWEEP_JOB_VERSIONS = ("1.29", "1.37")
NAMESPACE = "streaming"
ADDRESS = re.compile(r"([a-z0-9.-]*):(\d{4,5})\b")
DOCKERFILE = (DEPLOY / "Dockerfile").read_text()


def instruction(name: str) -> str:
    found: list[str] = re.findall(rf"^{name} (.*)$", DOCKERFILE, re.MULTILINE)
    return found[-1]


@dataclass
class Container:
    name: str
    # The name under which other containers reach it.
    host: str
    environment: dict[str, str]
    # Mount points by volume name.
    volumes: dict[str, str]
    # Container ports by host port.
    published: dict[int, int] = field(default_factory=dict)

    def ports(self) -> list[int]:
        return [int(port) for key in ("KAFKA_LISTENERS", "KAFKA_HTTP_LISTEN") for _, port in ADDRESS.findall(self.environment[key])]


class Engine:
    """Stands in for a container engine. Closing `stack` kills the processes."""

    def __init__(self, klamm: Path, folder: Path, port: int, containers: Sequence[Container], stack: contextlib.ExitStack) -> None:
        self.klamm, self.folder, self.base, self.containers, self.stack = klamm, folder, port, containers, stack
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        volumes = [volume for container in containers for volume in container.volumes]
        expect(len(set(volumes)) == len(volumes), f"containers share a volume: {volumes}")
        for volume in volumes:
            # As on a new ext4 file system.
            (folder / volume / "lost+found").mkdir(parents=True)

    def port(self, container: Container, port: int) -> int:
        expect(port in container.ports(), f"{container.name} does not listen on port {port}")
        return self.base + 10 * self.containers.index(container) + container.ports().index(port) + 1

    def address(self, container: Container, port: int) -> str:
        return f"127.0.0.1:{self.port(container, port)}"

    def translate(self, container: Container, text: str, is_advertised: bool = False) -> str:
        def address(match: re.Match[str]) -> str:
            host, port = match[1], int(match[2])
            if host == "127.0.0.1" and is_advertised:
                expect(port in container.published, f"{container.name} advertises port {port} of the host, but does not publish it")
                return self.address(container, container.published[port])
            if host in ("", "0.0.0.0", "127.0.0.1"):
                return self.address(container, port)
            named = [other for other in self.containers if other.host == host]
            expect(named, f"{container.name} uses the host name {host}, which no container has")
            return self.address(named[0], port)

        # The addresses of injected service links are never used.
        return text if text.startswith("tcp://") else ADDRESS.sub(address, text)

    def environment(self, container: Container) -> dict[str, str]:
        found = {key: self.translate(container, value, "ADVERTISED" in key) for key, value in container.environment.items()}
        volumes = {path: volume for volume, path in container.volumes.items()}
        expect(found["KAFKA_LOG_DIRS"] in volumes, f"the data of {container.name} is not on a volume")
        expect(found["KAFKA_LOG_DIRS"] == instruction("VOLUME"), f"the image does not prepare {found['KAFKA_LOG_DIRS']} for its user")
        return found | {"KAFKA_LOG_DIRS": str(self.folder / volumes[found["KAFKA_LOG_DIRS"]])}

    def command(self, container: Container, words: Sequence[str]) -> list[str]:
        expect(words[0] == "klamm", f"the image has no {words[0]}")
        return [str(self.klamm), *(self.translate(container, word) for word in words[1:])]

    def spawn(self, container: Container, words: Sequence[str], log: str) -> subprocess.Popen[bytes]:
        return self.stack.enter_context(background(self.command(container, words), self.folder / log, self.environment(container)))

    def start(self, container: Container) -> None:
        words = [*json.loads(instruction("CMD")), "--properties", str(self.folder / "absent.properties")]
        self.processes[container.name] = self.spawn(container, words, f"{container.name}.log")

    def stop(self, *containers: Container) -> None:
        for container in containers:
            self.processes[container.name].terminate()
        for container in containers:
            code = exit_code(self.processes.pop(container.name))
            expect(code == 0, f"{container.name} exited with {code} on SIGTERM")
            log = (self.folder / f"{container.name}.log").read_text()
            complaints = [line for line in log.splitlines() if re.search(r"KAFKA_|KLAMM_|unknown config|lost\+found", line)]
            expect(not complaints, f"{container.name} complains about its environment: {complaints}")

    def execute(self, container: Container, words: Sequence[str]) -> None:
        run(*self.command(container, words), env=self.environment(container), error=NotYetError)

    def wait(self, container: Container, what: str, attempt: Callable[[Container], None]) -> None:
        def while_running() -> None:
            expect(self.processes[container.name].poll() is None, f"{container.name} has exited")
            attempt(container)

        retry(f"{what} of {container.name}", while_running)


def exit_code(process: subprocess.Popen[bytes]) -> int:
    retry(f"waiting for {process.args!r} to exit", lambda: require(process.poll() is not None, "it is running"))
    return process.returncode


def expect_failure(what: str, attempt: Callable[[], None]) -> None:
    with contextlib.suppress(*harness.TRANSIENT):
        attempt()
        raise CheckError(f"{what} succeeded")


def compose_container(name: str, service: Yaml, volumes: Yaml) -> Container:
    environment = {key: re.sub(r"\$\{\w+:-(.*?)\}", r"\1", str(value)) for key, value in service["environment"].items()}
    container = Container(name, name, environment, dict(volume.split(":") for volume in service["volumes"]))
    expect(container.volumes.keys() <= volumes.keys(), f"{name} uses a volume that is not declared")
    for mapping in service["ports"]:
        expect(mapping.startswith("127.0.0.1:"), f"{name} publishes {mapping} beyond loopback")
        _, outer, inner = mapping.split(":")
        expect(int(inner) in container.ports(), f"{name} publishes port {inner}, but does not listen on it")
        container.published[int(outer)] = int(inner)
    return container


def check_compose(klamm: Path, folder: Path, port: int, stack: contextlib.ExitStack) -> None:
    file = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    containers = [compose_container(name, service, file["volumes"]) for name, service in file["services"].items()]
    published = [outer for container in containers for outer in container.published]
    expect(len(set(published)) == len(published), f"a host port is published twice: {published}")
    engine = Engine(klamm, folder, port, containers, stack)

    def health(container: Container) -> None:
        kind, *words = file["services"][container.name]["healthcheck"]["test"]
        expect(kind == "CMD", f"unsupported health check {kind}")
        engine.execute(container, words)

    def up() -> None:
        for container in containers:
            engine.start(container)
        for container in containers:
            engine.wait(container, "health check", health)

    bootstrap = engine.address(containers[0], containers[0].published[9092])
    up()
    produce(klamm, bootstrap, lines(0, 10))
    engine.stop(*containers)
    expect_failure("the health check of a stopped node", lambda: health(containers[0]))
    up()
    expect_records(klamm, bootstrap, lines(0, 10))


def service_links(service: Yaml) -> dict[str, str]:
    """The variables that the kubelet injects for a service with a cluster IP."""
    name, ip, ports = service["metadata"]["name"].upper().replace("-", "_"), "127.0.0.1", service["spec"]["ports"]
    links = {"SERVICE_HOST": ip, "SERVICE_PORT": ports[0]["port"], "PORT": f"tcp://{ip}:{ports[0]['port']}"}
    for port in ports:
        number, link = port["port"], f"PORT_{port['port']}_TCP"
        links |= {f"SERVICE_PORT_{port['name'].upper()}": number, link: f"tcp://{ip}:{number}"}
        links |= {f"{link}_PROTO": "tcp", f"{link}_PORT": number, f"{link}_ADDR": ip}
    return {f"{name}_{key}": str(value) for key, value in links.items()}


def pod(stateful_set: Yaml, services: Sequence[Yaml], index: int) -> Container:
    name, spec = f"{stateful_set['metadata']['name']}-{index}", stateful_set["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    fields = {"metadata.name": name, "metadata.namespace": NAMESPACE, "metadata.labels['apps.kubernetes.io/pod-index']": str(index)}
    environment = {"HOSTNAME": name}
    # The namespace may also have a service of the Kafka cluster that klamm replaces.
    for service in [*services, {"metadata": {"name": "kafka"}, "spec": {"ports": [{"name": "client", "port": 9092}]}}]:
        if service["spec"].get("clusterIP") != "None":
            environment |= service_links(service)
    for variable in container["env"]:
        if "value" in variable:
            # Only earlier variables are expanded.
            environment[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], variable["value"])
        else:
            environment[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
    claims = {claim["metadata"]["name"] for claim in spec["volumeClaimTemplates"]}
    volumes = {f"{mount['name']}-{name}": mount["mountPath"] for mount in container["volumeMounts"] if mount["name"] in claims}
    return Container(name, f"{name}.{spec['serviceName']}.{NAMESPACE}.svc", environment, volumes)


def check_schema(resource: Yaml, versions: Sequence[str] = KUBERNETES_VERSIONS) -> None:
    for version in versions:
        try:
            kubernetes_validate.validate(resource, version, strict=True)
        except kubernetes_validate.ValidationError as error:
            raise CheckError(f"{resource['kind']} in Kubernetes {version}: {error.json_path}: {error.message}") from None


def check_manifest(resources: Sequence[Yaml], spec: Yaml, services: Sequence[Yaml]) -> None:
    """The schemas, and what running the pods as processes cannot show."""
    for resource in resources:
        check_schema(resource)
        selector = resource["spec"]["selector"]
        is_selected = selector.get("matchLabels", selector).items() <= spec["template"]["metadata"]["labels"].items()
        expect(is_selected, f"{resource['kind']} {resource['metadata']['name']} does not select the pods")
    template = spec["template"]["spec"]
    (container,) = template["containers"]
    (headless,) = (service["spec"] for service in services if service["metadata"]["name"] == spec["serviceName"])
    expect(headless.get("clusterIP") == "None" and headless.get("publishNotReadyAddresses"), "pods have no DNS names until they are ready")
    expect(spec.get("podManagementPolicy") == "Parallel", "the first pod would wait for a quorum forever")
    expect(str(template["securityContext"]["runAsUser"]) == instruction("USER"), "the pods do not run as the image's user")
    targets = {port["targetPort"] for service in services for port in service["spec"]["ports"]}
    expect(targets <= {port["name"] for port in container["ports"]}, "a service names a port that the pods do not have")
    hook = container["lifecycle"]["preStop"]["exec"]["command"]
    expect(int(hook[hook.index("--wait") + 1]) + 30 <= template["terminationGracePeriodSeconds"], "the hook leaves no time to shut down")


def check_kubernetes(klamm: Path, folder: Path, port: int, stack: contextlib.ExitStack) -> None:
    resources = list(yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text()))
    services = [resource for resource in resources if resource["kind"] == "Service"]
    (stateful_set,) = (resource for resource in resources if resource["kind"] == "StatefulSet")
    check_manifest(resources, stateful_set["spec"], services)
    for resource in yaml.safe_load_all((DEPLOY.parent.parent / "sim/deploy/sweep-job.yaml").read_text()):
        check_schema(resource, SWEEP_JOB_VERSIONS)
    (spec,) = stateful_set["spec"]["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in spec["ports"]}
    hook = spec["lifecycle"]["preStop"]["exec"]["command"]
    pods = [pod(stateful_set, services, index) for index in range(stateful_set["spec"]["replicas"])]
    engine = Engine(klamm, folder, port, pods, stack)

    def probe(container: Container, *kinds: str) -> None:
        for kind in kinds or ("startup", "liveness", "readiness"):
            request = spec[f"{kind}Probe"]["httpGet"]
            status, body = get(engine.port(container, ports[request["port"]]), request["path"])
            expect(status != 404, f"{request['path']} does not exist")
            require(status == 200, f"{request['path']}: {status} {body}")

    def safe_to_stop(container: Container) -> None:
        status, body = get(engine.port(container, ports["http"]), "/safe-to-stop")
        require(status == 200, body)

    # One pod is scheduled before the others. It must be alive, but not ready.
    engine.start(pods[0])
    engine.wait(pods[0], "startup probe", lambda container: probe(container, "startup", "liveness"))
    expect_failure("the readiness probe before the quorum has formed", lambda: probe(pods[0], "readiness"))
    for container in pods[1:]:
        engine.start(container)
    for container in pods:
        engine.wait(container, "probes", probe)
    bootstrap = ",".join(engine.address(container, ports["kafka"]) for container in pods)
    produce(klamm, bootstrap, lines(0, 10))

    # A rolling update. Each hook starts early, while the previous pod is down, and must wait for it.
    engine.wait(pods[-1], "preStop hook", lambda container: engine.execute(container, hook))
    for step, container in enumerate(reversed(pods), 1):
        engine.wait(container, "/safe-to-stop", safe_to_stop)
        engine.stop(container)
        produce(klamm, bootstrap, lines(10 * step, 10))
        following = pods[pods.index(container) - 1]
        waiting = engine.spawn(following, hook, "hooks.log")
        time.sleep(0.5)
        expect(waiting.poll() is None, f"the preStop hook did not wait while {container.name} was down")
        expect_failure(f"/safe-to-stop while {container.name} was down", functools.partial(safe_to_stop, following))
        engine.start(container)
        engine.wait(container, "probes", probe)
        expect(exit_code(waiting) == 0, f"the preStop hook failed after {container.name} was back")
    expect_records(klamm, bootstrap, lines(0, 10 * (len(pods) + 1)))

    # Without a quorum, the last pod must be neither restarted nor removed from the service.
    for container in pods[1:]:
        engine.processes.pop(container.name).kill()
    http = engine.port(pods[0], ports["http"])
    retry("waiting for /readyz to fail", lambda: require(get(http, "/readyz")[0] == 503, "it succeeds"))
    engine.wait(pods[0], "probes without a quorum", probe)


def test_deploy_containers(klamm, folder, port, stack):
    # Both mostly wait for timeouts, so they run at the same time.
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        compose = pool.submit(check_compose, klamm, folder / "compose", port, stack)
        check_kubernetes(klamm, folder / "kubernetes", port + 100, stack)
        compose.result()
    print("the Compose cluster survived a restart, and the StatefulSet a rolling update")
