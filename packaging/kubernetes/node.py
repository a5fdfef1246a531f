"""A Kubernetes cluster on this machine: a real API server with etcd and the real controllers, and processes in the place of
pods. Each process gets what its pod gives it: command, variables, files, volumes, user, an address and a name of its own,
probes, signals. There are no container images, so that `klamm` is the only program, and no limits.

Everything runs in network and mount namespaces that `enter` makes and that end with this process, on ports that nobody
else sees. Needs root and the programs that `tools` names.
"""

import base64
import contextlib
import fcntl
import json
import os
import re
import select
import shutil
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

HERE = Path(__file__).resolve().parent
PATIENCE_S = 180
RENEWAL_S = 5
KUBERNETES = "1.34.3"
PACKAGES = [f"kubernetes-server={KUBERNETES}", f"kubernetes-client={KUBERNETES}", "etcd=3.4.16", "kubernetes-helm=4.2.0"]
PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "helm"]
# The controllers that stand between our manifests and pods.
CONTROLLERS = "statefulset-controller,deployment-controller,replicaset-controller,disruption-controller,garbage-collector-controller,persistentvolumeclaim-protection-controller"
SUBNET = "10.99.0"
DOMAIN = "cluster.local"
API = f"https://{SUBNET}.1:6443"


def tools():
    """The directory with the programs: $KLAMM_KUBERNETES, or one that micromamba fills from conda-forge. None without both."""
    if given := os.environ.get("KLAMM_KUBERNETES"):
        return Path(given)
    home = Path.home() / ".cache" / f"klamm-kubernetes-{KUBERNETES}"
    home.parent.mkdir(parents=True, exist_ok=True)
    # Suites that run side by side must not replace the programs under each other.
    with open(f"{home}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if all((home / "bin" / program).exists() for program in PROGRAMS):
            return home / "bin"
        if not shutil.which("micromamba"):
            return None
        made = tempfile.mkdtemp(dir=home.parent, prefix=home.name)
        # Under tests/suites.py, this process sees only loopback.
        outside = ["nsenter", f"--net={network}"] if (network := os.environ.get("KLAMM_INSTALL_NETWORK")) else []
        subprocess.run([*outside, "micromamba", "create", "-y", "-q", "-p", made, "-c", "conda-forge", *PACKAGES],
                       check=True, stdout=subprocess.DEVNULL)
        shutil.rmtree(home, ignore_errors=True)
        os.rename(made, home)
    return home / "bin"


def enter():
    """Runs this program again in namespaces of its own, unless it is there already. They end with it, and all in them."""
    here = os.readlink("/proc/self/ns/net")
    if os.environ.get("KLAMM_OUTSIDE", here) == here:
        command = ["unshare", "--net", "--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--mount-proc"]
        environment = {**os.environ, "KLAMM_OUTSIDE": here}
        sys.exit(subprocess.run([*command, sys.executable, "-B", *sys.argv], env=environment).returncode)


def eventually(what, probe, patience_s=PATIENCE_S):
    """Waits until `probe` gives something that counts, and gives it."""
    until = time.monotonic() + patience_s
    while True:
        try:
            if found := probe():
                return found
            problem = found
        except (OSError, subprocess.CalledProcessError) as error:
            problem = getattr(error, "stderr", None) or error
        if time.monotonic() > until:
            sys.exit(f"in vain waited for {what}: {problem}")
        time.sleep(0.2)


@contextlib.contextmanager
def running(binary):
    """A cluster in namespaces of its own. After a failure it prints its logs."""
    programs = tools() or sys.exit("neither micromamba nor KLAMM_KUBERNETES is there")
    enter()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as root:
        cluster = Cluster(programs, binary, root)
        try:
            # The API server creates it after it has begun to answer.
            eventually("the default namespace", lambda: cluster.ask("GET", "/api/v1/namespaces/default"))
            cluster.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
            yield cluster
        except BaseException:
            cluster.logs()
            raise
        finally:
            cluster.close()


class Client:
    """klamm's commands, from outside of all pods."""

    def __init__(self, binary, bootstrap):
        self.binary, self.bootstrap = binary, bootstrap

    def __call__(self, *words, said="", within=()):
        command = [*within, self.binary, *words, "--bootstrap", self.bootstrap]
        done = subprocess.run(command, input=said, capture_output=True, text=True, timeout=PATIENCE_S)
        try:
            done.check_returncode()
        except subprocess.CalledProcessError as error:
            error.add_note(done.stderr)
            raise
        return done.stdout

    def overview(self):
        """What `klamm cluster` shows. It fails beside a problem, such as a replica that catches up."""
        try:
            return json.loads(self("cluster", "--format", "json"))
        except subprocess.CalledProcessError as error:
            if not error.stdout:
                raise
            return json.loads(error.stdout)


class Cluster:
    """The API server, and what runs pods."""

    def __init__(self, programs, klamm, root):
        self.programs, self.klamm, self.root = Path(programs), Path(klamm).resolve(), Path(root)
        self.pods, self.ends = {}, False
        # The name of the Kubernetes node that a new pod is bound to.
        self.schedule = lambda pod: "here"
        self.addresses = iter(f"{SUBNET}.{host}" for host in range(10, 250))
        (self.root / "resolv.conf").write_text(f"nameserver {SUBNET}.1\nsearch default.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}\noptions ndots:5\n")
        shell = f"""
            mount -t tmpfs tmpfs /run
            ip link set lo up
            ip link add pods type bridge && ip addr add {SUBNET}.1/24 dev pods && ip link set pods up
            cp {root}/resolv.conf /run/; mount --bind /run/resolv.conf /etc/resolv.conf
        """
        subprocess.run(["sh", "-ec", shell], check=True)
        self.names, self.proxy, self.waiting = {}, Proxy(self), []
        threading.Thread(target=self.resolve, daemon=True).start()
        try:
            self.start()
        except SystemExit:
            self.logs()
            raise

    def start(self):
        """Starts etcd, the API server and its controllers."""
        key, public = self.root / "accounts.key", self.root / "accounts.pub"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        subprocess.run(["openssl", "rsa", "-in", key, "-pubout", "-out", public], check=True, capture_output=True)
        (self.root / "tokens").write_text('secret,admin,admin,"system:masters"\n')
        self.config = self.root / "kubeconfig"
        self.config.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {
                "server": API, "certificate-authority": f"{self.root}/certs/apiserver.crt"}}],
            "users": [{"name": "admin", "user": {"token": "secret"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": "default"}}],
        }))
        etcd = self.run("etcd", f"--data-dir={self.root}/etcd", "--unsafe-no-fsync")
        server = self.run(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={self.root}/certs",
            f"--advertise-address={SUBNET}.1", "--service-cluster-ip-range=10.0.0.0/20",
            "--service-account-issuer=https://localhost", f"--service-account-key-file={public}",
            f"--service-account-signing-key-file={key}", f"--token-auth-file={self.root}/tokens",
            "--authorization-mode=RBAC", "--disable-admission-plugins=ServiceAccount",
            # This wants a newer etcd than conda-forge has.
            "--feature-gates=SizeBasedListCostEstimate=false",
        )
        eventually("the API server", lambda: ended(etcd, server) or self.ask("GET", "/readyz", raw=True) == b"ok")
        if ended(etcd, server):
            sys.exit("the API server does not start")
        self.run("kube-controller-manager", f"--kubeconfig={self.config}", f"--controllers={CONTROLLERS}",
                 "--kube-api-qps=200", "--leader-elect=false", "--feature-gates=WatchListClient=false")
        self.keeper = threading.Thread(target=self.keep)
        self.keeper.start()

    def close(self):
        """Ends the node; the processes end with this one."""
        self.ends = True
        self.keeper.join()

    def logs(self):
        """The end of what everybody here has said, for a test that fails."""
        for log in sorted(self.root.glob("*.log")) + sorted(self.root.glob("*/log")):
            lines = log.read_text(errors="replace").splitlines()[-20:]
            print(f"-- {log}", *lines, sep="\n", file=sys.stderr)
        for pod in self.pods.values():
            print(f"-- {pod.object['metadata']['name']} at {pod.address}: {pod.answer}", file=sys.stderr)
        for each in self.waiting:
            print(f"-- {each['kind']} {each['metadata']['name']}: {each.get('status', {}).get('conditions')}", file=sys.stderr)

    def run(self, program, *arguments):
        log = open(self.root / f"{program}.log", "wb")
        return subprocess.Popen([self.programs / program, *arguments], stdout=log, stderr=log)

    def ask(self, method, path, body=None, kind="application/json", raw=False):
        """What the API server answers."""
        context = ssl.create_default_context(cafile=self.root / "certs/apiserver.crt") if path else None
        headers = {"Authorization": "Bearer secret", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{API}{path}", data, headers, method=method)
        with urllib.request.urlopen(request, timeout=PATIENCE_S, context=context) as answer:
            return answer.read() if raw else json.load(answer)

    def kubectl(self, *words, said=""):
        command = [self.programs / "kubectl", f"--kubeconfig={self.config}", *words]
        done = subprocess.run(command, input=said, capture_output=True, text=True)
        if done.returncode:
            sys.exit(f"kubectl {' '.join(map(str, words))}: {done.stderr}")
        return done.stdout

    def get(self, *words):
        return json.loads(self.kubectl("get", "-o", "json", *words))

    def unready(self, kinds):
        """The objects of these kinds that are not ready in their latest generation."""
        def is_ready(status, metadata):
            return status.get("observedGeneration") == metadata["generation"] and any(
                each["type"] == "Ready" and each["status"] == "True" for each in status["conditions"])

        self.waiting = [each for each in self.get(kinds)["items"] if not is_ready(each.get("status", {}), each["metadata"])]
        return self.waiting

    def install_operator(self, definitions=(HERE / "crds.yaml",)):
        self.kubectl("apply", "--server-side", *(f"--filename={file}" for file in definitions))
        # `kubectl wait` fails on a definition that has no conditions yet.
        eventually("the definitions", lambda: all(
            any(each["type"] == "Established" and each["status"] == "True" for each in crd["status"].get("conditions") or [])
            for crd in self.get("crd")["items"]))
        self.kubectl("apply", "-f", HERE / "operator.yaml")
        eventually("the operator", self.operator)

    def pod(self, start):
        """The latest pod whose name begins so."""
        return next((pod for pod in reversed([*self.pods.values()]) if pod.object["metadata"]["name"].startswith(start)), None)

    def operator(self):
        """The process of the operator, if there is one."""
        return (pod := self.pod("klamm-operator")) and pod.process

    @contextlib.contextmanager
    def killing_the_operator(self):
        """Kills the operator whenever its log tells of a step, so that another process has to take the next one.

        Every new process sets the passwords again. So it survives that step, and a repetition of the last deadly one.
        """
        pod, stop, deadly = self.pod("klamm-operator"), threading.Event(), []

        def kill():
            with pod.log.open("rb") as log:
                while not stop.wait(0.003):
                    steps = re.findall(rb"operator: for (.*)", log.read())
                    if steps := [step for step in steps if b"set the password" not in step and [step] != deadly[-1:]]:
                        pod.process.kill()
                        deadly.append(steps[-1])

        killer = threading.Thread(target=kill, daemon=True)
        killer.start()
        try:
            yield
        finally:
            stop.set()
            killer.join()
        steps = pod.log.read_text().count("operator: for ")
        print(f"the operator took {steps} steps, and was killed {len(deadly)} times")
        assert deadly, "the operator's log tells of no steps"

    def registered(self, pod):
        """How many brokers are registered, as the metrics of a pod tell."""
        with urllib.request.urlopen(f"http://{self.pod(pod).address}:9644/metrics", timeout=PATIENCE_S) as answer:
            return int(re.search(rb"^klamm_brokers (\d+)", answer.read(), re.MULTILINE)[1])

    def within(self, pod):
        """Runs a command at the localhost of a pod, where `kubectl port-forward` enters it."""
        return ["ip", "netns", "exec", self.pod(pod).address]

    def renew_files(self):
        """Brings changed Secrets and ConfigMaps into running pods, as a node does about once a minute."""
        for pod in [*self.pods.values()]:
            list(pod.volumes(pod.object["spec"]["containers"][0]))

    def keep(self):
        """Does what a node does, again and again: starts what is to run, tells how it is, ends what is to end."""
        while not self.ends:
            try:
                found = self.ask("GET", "/api/v1/pods")["items"]
                for pod in found:
                    uid = pod["metadata"]["uid"]
                    if uid not in self.pods:
                        self.pods[uid] = Pod(self, pod)
                    # A pod that waits for a Secret must not hold up the pod that fills it.
                    try:
                        self.pods[uid].look(pod)
                    except (OSError, KeyError) as error:
                        print(f"node: {pod['metadata']['name']}: {error!r}", file=sys.stderr)
                for uid in self.pods.keys() - {pod["metadata"]["uid"] for pod in found}:
                    self.pods.pop(uid).end()
                self.name()
            except (OSError, KeyError, subprocess.CalledProcessError) as error:
                print(f"node: {error!r}", file=sys.stderr)
            time.sleep(0.1)

    def name(self):
        """Finds what DNS has to say: pods by the name of their governing service, services by their ready pods."""
        names = {}
        for pod in self.pods.values():
            meta, spec = pod.object["metadata"], pod.object["spec"]
            if governed := spec.get("subdomain"):
                names[f"{meta['name']}.{governed}.{meta['namespace']}.svc.{DOMAIN}"] = [pod.address]
        for service in self.ask("GET", "/api/v1/services")["items"]:
            meta, selector = service["metadata"], service["spec"].get("selector")
            takes_all = service["spec"].get("publishNotReadyAddresses")
            ready = [pod.address for pod in self.pods.values() if (pod.ready or takes_all) and selector
                     and selector.items() <= pod.object["metadata"].get("labels", {}).items()
                     and pod.object["metadata"]["namespace"] == meta["namespace"]]
            if ready:
                names[f"{meta['name']}.{meta['namespace']}.svc.{DOMAIN}"] = ready
            self.proxy.expose(service, ready)
        self.names = names

    def resolve(self):
        """Answers as the DNS server of Kubernetes."""
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((f"{SUBNET}.1", 53))
        while True:
            query, client = server.recvfrom(512)
            labels, at = [], 12
            while length := query[at]:
                labels.append(query[at + 1:at + 1 + length].decode())
                at += 1 + length
            question, kind = query[12:at + 5], query[at + 2]
            found = self.names.get(".".join(labels).lower())
            addresses = found if found and kind == 1 else []
            flags = 0x8580 if found else 0x8583  # no such name
            head = query[:2] + struct.pack(">5H", flags, 1, len(addresses), 0, 0)
            records = b"".join(struct.pack(">3HIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(each) for each in addresses)
            server.sendto(head + question + records, client)


class Proxy:
    """Node ports and load balancers. A load balancer has a loopback address of the node."""

    def __init__(self, cluster):
        self.cluster, self.addresses, self.targets = cluster, {}, {}
        # The names of the Services that have had a connection.
        self.used = set()

    def expose(self, service, pods):
        meta, spec = service["metadata"], service["spec"]
        port = spec["ports"][0]
        if spec["type"] == "NodePort":
            at = (f"{SUBNET}.1", port["nodePort"])
        elif spec["type"] == "LoadBalancer":
            at = (self.addresses.setdefault(meta["uid"], f"127.99.0.{len(self.addresses) + 1}"), port["port"])
            if not service["status"]["loadBalancer"]:
                path = f"/api/v1/namespaces/{meta['namespace']}/services/{meta['name']}/status"
                self.cluster.ask("PATCH", path, {"status": {"loadBalancer": {"ingress": [{"ip": at[0]}]}}}, "application/merge-patch+json")
        else:
            return
        is_new = at not in self.targets
        self.targets[at] = [(pod, port["targetPort"]) for pod in pods]
        if is_new:
            threading.Thread(target=self.accept, args=(socket.create_server(at), at, meta["name"]), daemon=True).start()

    def accept(self, server, at, name):
        while True:
            client, _ = server.accept()
            self.used.add(name)
            threading.Thread(target=self.copy, args=(client, self.targets[at]), daemon=True).start()

    def copy(self, client, targets):
        with contextlib.suppress(OSError, IndexError), client, socket.create_connection(targets[0]) as pod:
            while True:
                source = select.select([client, pod], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                (pod if source is client else client).sendall(data)


class Pod:
    """One process in the place of a pod's one container."""

    def __init__(self, cluster, pod):
        self.cluster, self.object = cluster, pod
        self.address, self.process, self.ready, self.starts = next(cluster.addresses), None, False, 0
        self.directory = Path(tempfile.mkdtemp(dir=cluster.root, prefix=pod["metadata"]["name"] + "-"))
        self.log = self.directory / "log"
        self.told, self.told_to_end, self.answer = None, False, None
        # How many init containers have ended well.
        self.initialised = 0
        self.renewed_at = time.monotonic()
        self.path = f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"
        own, device = self.address, f"pod{self.address.rsplit('.', 1)[1]}"
        shell = f"""
            ip netns add {own}; ip link add {device} type veth peer name eth0 netns {own}
            ip link set {device} master pods up; ip -n {own} link set lo up
            ip -n {own} addr add {own}/24 dev eth0; ip -n {own} link set eth0 up
        """
        subprocess.run(["sh", "-ec", shell], check=True)
        if not pod["spec"].get("nodeName"):
            target = {"apiVersion": "v1", "kind": "Node", "name": cluster.schedule(pod)}
            binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": pod["metadata"]["name"]}, "target": target}
            cluster.ask("POST", f"{self.path}/binding", binding)

    def find(self, kind, name):
        """A ConfigMap or Secret, with its texts as they are meant; empty where there is none."""
        try:
            found = self.cluster.ask("GET", f"/api/v1/namespaces/{self.object['metadata']['namespace']}/{kind}/{name}")
        except urllib.error.HTTPError:
            return {}
        data = found.get("data", {})
        return data if kind == "configmaps" else {key: os.fsdecode(base64.b64decode(value)) for key, value in data.items()}

    def claim(self, name):
        """The id of a claim, for which its volume is kept."""
        path = f"/api/v1/namespaces/{self.object['metadata']['namespace']}/persistentvolumeclaims/{name}"
        return self.cluster.ask("GET", path)["metadata"]["uid"]

    def field(self, path):
        meta = self.object["metadata"]
        if annotation := re.fullmatch(r"metadata\.annotations\['(.*)'\]", path):
            return meta.get("annotations", {}).get(annotation[1], "")
        return {"metadata.name": meta["name"], "metadata.namespace": meta["namespace"],
                "status.podIP": self.address, "status.hostIP": f"{SUBNET}.1"}[path]

    def variables(self, container):
        # What the image sets.
        found = {"KLAMM_ADVERTISED_HOST": "localhost", "PATH": "/usr/bin"}
        if self.object["spec"].get("serviceAccountName"):
            found |= {"KUBERNETES_SERVICE_HOST": f"{SUBNET}.1", "KUBERNETES_SERVICE_PORT": "6443"}
        for source in container.get("envFrom", []):
            found |= self.find("secrets", source["secretRef"]["name"])
        for variable in container.get("env", []):
            if entry := variable.get("valueFrom", {}).get("secretKeyRef"):
                if entry["key"] in (texts := self.find("secrets", entry["name"])) or not entry.get("optional"):
                    found[variable["name"]] = texts[entry["key"]]
            elif source := variable.get("valueFrom"):
                found[variable["name"]] = self.field(source["fieldRef"]["fieldPath"])
            else:
                found[variable["name"]] = expand(variable.get("value", ""), found)
        return found

    def volumes(self, container):
        """What is mounted, by path."""
        if account := self.object["spec"].get("serviceAccountName"):
            namespace = self.object["metadata"]["namespace"]
            request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
            made = self.cluster.ask("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token", request)
            directory = self.directory / "account"
            directory.mkdir(exist_ok=True)
            authority = (self.cluster.root / "certs/apiserver.crt").read_text()
            for name, text in (("token", made["status"]["token"]), ("namespace", namespace), ("ca.crt", authority)):
                (directory / name).write_text(text)
            yield "/var/run/secrets/kubernetes.io/serviceaccount", directory
        volumes = {volume["name"]: volume for volume in self.object["spec"].get("volumes", [])}
        for mount in container.get("volumeMounts", []):
            volume = volumes[mount["name"]]
            if claim := volume.get("persistentVolumeClaim"):
                directory = self.cluster.root / "volumes" / self.claim(claim["claimName"])
                (directory / "lost+found").mkdir(parents=True, exist_ok=True)
                os.chown(directory, 1000, 1000)
            else:
                directory = self.directory / volume["name"]
                directory.mkdir(exist_ok=True)
                if "emptyDir" in volume:
                    directory.chmod(0o777)
                if "configMap" in volume:
                    files = self.find("configmaps", volume["configMap"]["name"])
                elif "secret" in volume:
                    files = self.find("secrets", volume["secret"]["secretName"])
                    if not files and not volume["secret"].get("optional"):
                        raise FileNotFoundError(f"there is no Secret {volume['secret']['secretName']} yet")
                else:
                    items = volume.get("downwardAPI", {}).get("items", [])
                    files = {item["path"]: self.field(item["fieldRef"]["fieldPath"]) for item in items}
                for name, text in files.items():
                    # A running process must not read half of a file.
                    new = directory / f".new-{threading.get_ident()}"
                    new.write_bytes(os.fsencode(text))
                    new.replace(directory / name)
            yield mount["mountPath"], directory

    def start(self):
        container = [*self.object["spec"].get("initContainers", []), *self.object["spec"]["containers"]][self.initialised]
        variables = self.variables(container)
        command = [expand(word, variables) for word in container["command"] + container.get("args", [])]
        user = self.object["spec"]["securityContext"].get("runAsUser", 1000)
        root = self.directory / "root"
        mounts = "".join(f"mkdir -p {root}{path}; mount --bind {directory} {root}{path}\n"
                         for path, directory in self.volumes(container))
        # The image: the binary, with the system's libraries only where it needs any.
        with self.cluster.klamm.open("rb") as binary:
            libraries = "lib lib64" if b"/ld-linux" in binary.read(4096) else ""
        shell = f"""
            mkdir -p {root}; mount -t tmpfs tmpfs {root}; cd {root}
            mkdir -p usr/lib usr/lib64 usr/bin etc dev proc tmp; chmod 1777 tmp
            for each in {libraries}; do ln -s usr/$each $each; mount --rbind /usr/$each usr/$each; done
            touch usr/bin/klamm etc/hosts etc/resolv.conf dev/null dev/random dev/urandom; mount --rbind /proc proc
            mount --bind {self.cluster.klamm} usr/bin/klamm; mount --bind /etc/hosts etc/hosts
            sed 's/search default/search {self.object["metadata"]["namespace"]}/' /etc/resolv.conf > etc/resolv.conf; chmod 644 etc/resolv.conf
            for each in null random urandom; do mount --bind /dev/$each dev/$each; done
            {mounts}
            exec chroot --userspec={user}:{user} {root} "$@"
        """
        self.process = subprocess.Popen(
            ["ip", "netns", "exec", self.address, "unshare", "--mount", "sh", "-ec", shell, "sh", *command],
            env={**variables, "PATH": os.environ["PATH"]}, stdin=subprocess.DEVNULL, stdout=open(self.log, "ab"), stderr=subprocess.STDOUT,
        )
        self.starts += 1

    def look(self, pod):
        """Brings the process where the pod is to be, and tells how far it is."""
        self.object = pod
        runs = self.process is not None and self.process.poll() is None
        if pod["metadata"].get("deletionTimestamp"):
            self.ready = False
            if runs and not self.told_to_end:
                self.told_to_end = True
                self.process.terminate()
            elif not runs:
                self.cluster.ask("DELETE", self.path, {"kind": "DeleteOptions", "apiVersion": "v1", "gracePeriodSeconds": 0})
            return
        has_succeeded = not runs and self.process is not None and self.process.returncode == 0
        if waiting := pod["spec"].get("initContainers", [])[self.initialised:]:
            list(self.volumes(waiting[0]))
            if has_succeeded:
                self.initialised, self.process, self.starts = self.initialised + 1, None, 0
            elif not runs:
                self.start()
            return
        has_ended = has_succeeded and pod["spec"]["restartPolicy"] == "OnFailure"
        if not runs and not has_ended:
            self.start()
        self.renew_optional_secrets()
        self.ready = not has_ended and self.probe()
        state = {"running": None, "terminated": {"exitCode": 0}} if has_ended else {"running": {}}
        said = [{"type": kind, "status": str(self.ready)} for kind in ("Ready", "ContainersReady")]
        containers = [{"name": container["name"], "image": container["image"], "imageID": "", "ready": self.ready,
                       "restartCount": self.starts - 1, "state": state} for container in pod["spec"]["containers"]]
        status = {"phase": "Succeeded" if has_ended else "Running", "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": said,
                  "containerStatuses": containers, "hostIP": f"{SUBNET}.1"}
        if status != self.told:
            # A test that sees a pod ready uses its service's name at once.
            self.cluster.name()
            self.cluster.ask("PATCH", f"{self.path}/status", {"status": status}, "application/merge-patch+json")
            self.told = status

    def renew_optional_secrets(self):
        """A Secret that may be created after the pod reaches it late, as on a real node."""
        if time.monotonic() > self.renewed_at + RENEWAL_S:
            self.renewed_at, spec = time.monotonic(), self.object["spec"]
            optional = {volume["name"] for volume in spec.get("volumes", []) if volume.get("secret", {}).get("optional")}
            if mounts := [mount for mount in spec["containers"][0].get("volumeMounts", []) if mount["name"] in optional]:
                list(self.volumes({"volumeMounts": mounts}))

    def probe(self):
        container = self.object["spec"]["containers"][0]
        if "readinessProbe" not in container:
            return True
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        asked = container["readinessProbe"]["httpGet"]
        try:
            with urllib.request.urlopen(f"http://{self.address}:{ports[asked['port']]}{asked['path']}", timeout=5) as answer:
                self.answer = answer.read()
                return True
        except urllib.error.HTTPError as error:
            self.answer = error.read()
        except OSError as error:
            self.answer = error
        return False

    def end(self):
        """When the pod is gone."""
        if self.process and self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        subprocess.run(["ip", "netns", "del", self.address], check=True)


def ended(*processes):
    return any(process.poll() is not None for process in processes)


def expand(text, variables):
    """`$(NAME)` as Kubernetes replaces it."""
    return re.sub(r"\$\(([^)]+)\)", lambda found: variables.get(found[1], found[0]), text)
