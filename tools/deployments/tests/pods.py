"""Starts the pods of a rendered chart as a kubelet would, with their variables, volumes, Services and probes."""

import http.client
import itertools
import os
import re
from pathlib import Path
from typing import Any

import yaml
from containers import Container, Engine, Image, Options, wait_until

Files = dict[str, bytes]
VERSIONS = itertools.count()


def objects(manifest: str, kind: str) -> list[dict[str, Any]]:
    return [each for each in yaml.safe_load_all(manifest) if each and each["kind"] == kind]


class Release:
    def __init__(self, engine: Engine, image: Image, manifest: str, stored: dict[str, Files]) -> None:
        """`stored` holds the Secrets and ConfigMaps that the chart does not create."""
        self.engine, self.manifest, self.stored = engine, manifest, stored
        for each in objects(manifest, "ConfigMap"):
            stored[each["metadata"]["name"]] = {name: text.encode() for name, text in each["data"].items()}
        (workload,) = objects(manifest, "StatefulSet")
        self.spec = workload["spec"]["template"]["spec"]
        (self.container,) = self.spec["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        self.project()
        name, service = workload["metadata"]["name"], workload["spec"]["serviceName"]
        self.pods: list[Container] = []
        for number in range(workload["spec"]["replicas"]):
            options = self._options(f"{name}-{number}")
            options.aliases = [f"{name}-{number}.{service}.default.svc"] + [f"{name}.default.svc"] * (number == 0)
            self.pods.append(engine.create(f"{name}-{number}", options, image))
        for pod in self.pods:
            pod.start()
        for pod in self.pods:
            pod.wait_for()
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                self._probe(pod, self.container[probe]["httpGet"])

    def project(self) -> None:
        """Writes or updates the volumes of Secrets and ConfigMaps, by replacing the link `..data`."""
        for volume in self.spec["volumes"]:
            if not (source := volume.get("secret") or volume.get("configMap")):
                continue
            files = self.stored[source.get("secretName") or source["name"]]
            items = source.get("items") or [{"key": key, "path": key} for key in files]
            directory = self.engine.directory / f"projected-{volume['name']}"
            version = directory / f"..{next(VERSIONS)}"
            version.mkdir(parents=True)
            for item in items:
                if item["key"] in files or not source.get("optional"):
                    (version / item["path"]).write_bytes(files[item["key"]])
                    (version / item["path"]).chmod(source.get("defaultMode", 0o644))
                    os.chown(version / item["path"], 0, self.spec["securityContext"]["fsGroup"])
                    if not (directory / item["path"]).is_symlink():
                        (directory / item["path"]).symlink_to(f"..data/{item['path']}")
            (directory / "..new").symlink_to(version.name)
            (directory / "..new").rename(directory / "..data")

    def _options(self, pod: str) -> Options:
        security = self.spec["securityContext"]
        options = Options(
            user=f"{security['runAsUser']}:{security['runAsGroup']}", read_only=self.container["securityContext"]["readOnlyRootFilesystem"]
        )

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda name: options.environment[name[1]], text)

        for variable in self.container["env"]:
            match variable:
                case {"value": value}:
                    value = expand(value)
                case {"valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}:
                    value = self.stored[secret][key].decode()
                case _:
                    value = pod if variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name" else ""
            options.environment[variable["name"]] = value
        for mount in self.container["volumeMounts"]:
            source = self.engine.directory / f"projected-{mount['name']}"
            if not source.exists():
                source = self.engine.directory / f"{pod}-{mount['name']}"
                source.mkdir()
                os.chown(source, 0, security["fsGroup"])
                source.chmod(0o2775)
            options.mounts[mount["mountPath"]] = source / expand(mount.get("subPathExpr", ""))
        for service in objects(self.manifest, "Service"):
            if service["spec"]["selector"].get("statefulset.kubernetes.io/pod-name") == pod:
                options.ports |= {port["port"]: self.ports[port["targetPort"]] for port in service["spec"]["ports"]}
        return options

    def _probe(self, pod: Container, request: dict[str, str]) -> None:
        def succeeds() -> bool:
            connection = http.client.HTTPConnection(pod.address, self.ports[request["port"]])
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200

        wait_until(succeeds, f"{request['path']} on {pod.name}")


def certificate_secret(certs: Path) -> Files:
    """The Secret that the chart's instructions make from the output of `millctl certs`."""
    files = {f"{file.parent.name}-{file.name}": file.read_bytes() for file in certs.glob("broker-*/*.pem")}
    return files | {name: (certs / name).read_bytes() for name in ("ca.pem", "cluster-id")}
