"""Runs the rendered chart in podman, as a StatefulSet controller and a kubelet would.

A pod gets its image, variables, user, mounts, DNS name and probes from the chart, and a new IP
address at each start. The load balancer of pod N is 127.0.7.N.
"""

import os
import re
import shutil
import ssl
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import yaml
from secured import wait_for
from shell import DEPLOY, run

CHART = DEPLOY / "helm/duramen"


def render(values):
    return run(f"helm template duramen {CHART} --values -", input=yaml.dump(values))


class Kubelet:
    """Keeps volumes in `home`, and takes the files of the Secret from `home/secret`."""

    def __init__(self, home):
        self.home, self.values = home, {}
        # The template and the IP address of each pod.
        self.templates, self.addresses = {}, {}
        self.network = run(f"podman network create {home.name}")

    def apply(self, **values):
        """Installs or upgrades the chart. Returns the pods that were restarted."""
        self.values |= values
        objects = list(yaml.safe_load_all(render(self.values)))
        self.services = {it["metadata"]["name"]: it["spec"] for it in objects if it["kind"] == "Service"}
        (self.spec,) = [it["spec"] for it in objects if it["kind"] == "StatefulSet"]
        first = self.spec["ordinals"]["start"]
        wanted = set(range(first, first + self.spec["replicas"]))
        for pod in self.templates.keys() - wanted:
            self.delete(pod)
        assert self.spec["podManagementPolicy"] == "Parallel"
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.start, wanted - self.templates.keys()))
        outdated = [pod for pod in sorted(wanted, reverse=True) if self.templates[pod] != self.spec["template"]]
        for pod in outdated:
            assert self.delete(pod) == 0
            self.start(pod)
        assert all(self.probe(pod, "readinessProbe") for pod in wanted)
        return outdated

    def delete(self, pod):
        """Stops a pod and returns its exit code."""
        run(f"podman stop --time {self.templates.pop(pod)['spec']['terminationGracePeriodSeconds']} duramen-{pod}")
        code = int(run(f"podman wait duramen-{pod}"))
        run(f"podman rm duramen-{pod}")
        return code

    def kill_all(self):
        run("podman rm --force --time 0", *(f"duramen-{pod}" for pod in self.templates))
        self.templates.clear()

    def start(self, pod):
        """Starts a pod and waits until it is ready."""
        self.templates[pod] = self.spec["template"]
        spec = self.templates[pod]["spec"]
        (container,) = spec["containers"]
        options = [*self.names(pod), *self.mounts(pod, spec), *variables(pod, container)]
        options.append("--user={runAsUser}:{runAsGroup}".format(**spec["securityContext"]))
        security = container["securityContext"]
        options += [f"--read-only={security['readOnlyRootFilesystem']}", "--read-only-tmpfs=false"]
        options += [f"--cap-drop={name}" for name in security["capabilities"]["drop"]]
        run(f"podman run --detach --name duramen-{pod}", *options, container["image"], *container["args"])
        address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        self.addresses[pod] = run(f"podman inspect duramen-{pod} --format", address)
        for probe in ["livenessProbe", "readinessProbe"]:
            wait_for(lambda: self.probe(pod, probe), f"{probe} of pod {pod}; the logs are in {self.home}")

    def names(self, pod):
        yield f"--network={self.network}"
        headless = self.spec["serviceName"]
        if self.services[headless]["publishNotReadyAddresses"]:
            yield f"--network-alias=duramen-{pod}.{headless}.default.svc.cluster.local"
        for service in self.services.values():
            if service["selector"] == {"statefulset.kubernetes.io/pod-name": f"duramen-{pod}"}:
                for port in service["ports"]:
                    yield f"--publish=127.0.7.{pod}:{port['port']}:{self.port(pod, port['targetPort'])}"

    def mounts(self, pod, spec):
        group, sources = spec["securityContext"]["fsGroup"], {}
        for claim in self.spec["volumeClaimTemplates"]:
            volume = sources[claim["metadata"]["name"]] = self.home / f"volume-{pod}"
            (volume / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
            os.chown(volume, 0, group)
            volume.chmod(0o2775)
        for volume in spec.get("volumes", []):
            secret = sources[volume["name"]] = self.home / f"secret-{pod}"
            shutil.copytree(self.home / "secret", secret, dirs_exist_ok=True)
            secret.chmod(0o755)
            for file in secret.iterdir():
                os.chown(file, 0, group)
                file.chmod(volume["secret"]["defaultMode"])
        for mount in spec["containers"][0]["volumeMounts"]:
            yield f"--volume={sources[mount['name']]}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}"

    def port(self, pod, name):
        ports = self.templates[pod]["spec"]["containers"][0]["ports"]
        return next(port["containerPort"] for port in ports if port["name"] == name)

    def probe(self, pod, kind):
        probe = self.templates[pod]["spec"]["containers"][0][kind]
        get = probe["httpGet"]
        url = f"{get['scheme']}://{self.addresses[pod]}:{self.port(pod, get['port'])}{get['path']}"
        try:
            # A kubelet does not verify certificates either.
            with urlopen(url, timeout=probe["timeoutSeconds"], context=ssl._create_unverified_context()):
                return True
        except OSError:
            return False


def variables(pod, container):
    fields = {
        "metadata.namespace": "default",
        "metadata.labels['apps.kubernetes.io/pod-index']": str(pod),
        "metadata.labels['topology.kubernetes.io/zone']": f"zone-{pod % 3}",
    }
    known = {}
    for variable in container["env"]:
        value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        known[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: known[match[1]], value)
    return [f"--env={name}={value}" for name, value in known.items()]
