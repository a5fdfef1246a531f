"""A Kubernetes of one node on this machine, with a real kubelet, container runtime, kube-proxy and DNS. `node.py` is cheaper, and
suits tests that need no real pod.

`running` starts the calling script again inside the node, where it reaches pods and Services by their names. The node has its own
namespaces and cgroups, no route to the outside, and only read access to the kernel's settings. It ends with the script. Nothing
enforces NetworkPolicies.

It needs root and cgroups v1. The programs come from conda-forge and Debian at the first run, and stay in the user's cache.
"""

import contextlib
import fcntl
import hashlib
import io
import json
import os
import re
import secrets
import shutil
import signal
import ssl
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NoReturn

from node import KUBERNETES, PACKAGES

CONDA_PACKAGES = [*PACKAGES, f"kubernetes-node={KUBERNETES}", "coredns=1.8.4"]
DEBIAN_PACKAGES = ["containerd", "runc", "containernetworking-plugins"]
TOOLS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / f"klamm-real-node-{KUBERNETES}"
HOST_PROGRAMS = ["unshare", "setpriv", "ip", "nft", "openssl", "mkfs.ext4", "ldd"]

ADDRESS, POD_RANGE, SERVICE_RANGE = "10.99.0.1", "10.100.0.0/24", "10.101.0.0/24"
API = f"https://{ADDRESS}:6443"
# Without the controller of nodes' lifecycles, a busy machine never counts as a failed node.
CONTROLLERS = [
    *("statefulset", "deployment", "replicaset", "disruption", "garbage-collector", "endpointslice", "serviceaccount"),
    *("root-ca-certificate-publisher", "persistentvolume-binder", "persistentvolumeclaim-protection"),
]
# The kubelet insists on these values, which would apply to the whole machine. It is shown files that have them.
KUBELET_SYSCTLS = {
    "vm.overcommit_memory": 1,
    "vm.panic_on_oom": 0,
    "kernel.panic": 10,
    "kernel.panic_on_oops": 1,
    "kernel.keys.root_maxkeys": 1_000_000,
    "kernel.keys.root_maxbytes": 25_000_000,
}
CGROUP_ROOT = Path("/sys/fs/cgroup")
CGROUP_PREFIX = "klamm-node-"
# The variable with the node's directory. Only processes inside the node have it.
STATE_VARIABLE = "KLAMM_REAL_NODE"
TIMEOUT_S = 300


def run(*command: str | Path, stdin: str = "", cwd: Path | None = None) -> str:
    """Returns the output of a command. The exception for a failure has its error output."""
    done = subprocess.run(command, input=stdin, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ChildProcessError(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
    return done.stdout


def eventually[T](what: str, condition: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
    """Returns the first true result of `condition`. A failed request or command counts as false."""
    deadline = time.monotonic() + timeout_s
    while True:
        last: object
        try:
            if result := condition():
                return result
            last = result
        except OSError as error:
            last = error
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout_s} s for {what}: {last}")
        time.sleep(1)


def cgroup_hierarchies() -> dict[str, Path]:
    """The directory of this process in each mounted hierarchy of cgroups v1, by the hierarchy's controllers."""
    found = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        directory = CGROUP_ROOT / controllers.removeprefix("name=") / path[1:]
        if controllers and directory.is_dir():
            found[controllers] = directory
    return found


def missing_requirement() -> str | None:
    """Why this machine cannot have a node, if it cannot."""
    if os.geteuid():
        return "a real node needs root"
    installers = [] if (TOOLS / "complete").exists() else ["micromamba", "apt-get"]
    if missing := [program for program in HOST_PROGRAMS + installers if not shutil.which(program)]:
        return f"a real node needs {', '.join(missing)}"
    hierarchies = cgroup_hierarchies()
    if "memory" not in hierarchies or not all(os.access(directory, os.W_OK) for directory in hierarchies.values()):
        return "a real node needs writable cgroups v1"
    with tempfile.TemporaryDirectory() as folder:
        trial = """mkdir lower upper work; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay lower
                   ip link add type veth; ip link add type bridge
                   nft 'add table t; add chain t c { type nat hook postrouting priority 0; }; add rule t c masquerade'"""
        try:
            run("unshare", "--net", "--mount", "--cgroup", "--pid", "--fork", "sh", "-ec", trial, cwd=Path(folder))
        except ChildProcessError:
            return "a real node needs namespaces, overlayfs, veth, bridges and NAT"
    return None


def install_tools() -> None:
    TOOLS.mkdir(parents=True, exist_ok=True)
    # Under tests/suites.py, this process sees only loopback.
    online = ["nsenter", f"--net={network}"] if (network := os.environ.get("KLAMM_INSTALL_NETWORK")) else []
    with open(TOOLS / "lock", "w") as lock, tempfile.TemporaryDirectory() as folder:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (TOOLS / "complete").exists():
            return
        shutil.rmtree(TOOLS / "conda", ignore_errors=True)
        run(*online, "micromamba", "create", "-y", "-q", "-p", TOOLS / "conda", "-c", "conda-forge", *CONDA_PACKAGES)
        # Installing these would start a service on the machine.
        download = [*online, "apt-get", "download", "-qq", *DEBIAN_PACKAGES]
        try:
            run(*download, cwd=Path(folder))
        except ChildProcessError:
            run(*online, "apt-get", "update", "-qq")
            run(*download, cwd=Path(folder))
        for package in Path(folder).iterdir():
            run("dpkg-deb", "-x", package, TOOLS / "debian")
        (TOOLS / "complete").touch()


def remove_cgroup(top: Path) -> bool:
    for directory, _, _ in os.walk(top, topdown=False):
        os.rmdir(directory)
    return True


@contextlib.contextmanager
def child_cgroups() -> Iterator[list[Path]]:
    """A new cgroup below each one of this process, whose limits thus apply to the node too."""
    made = []
    try:
        for parent in cgroup_hierarchies().values():
            # A run that was killed could not remove its own.
            for stale in parent.glob(f"{CGROUP_PREFIX}*"):
                if not Path("/proc", stale.name.removeprefix(CGROUP_PREFIX)).exists():
                    with contextlib.suppress(OSError):
                        remove_cgroup(stale)
            child = parent / f"{CGROUP_PREFIX}{os.getpid()}"
            child.mkdir()
            made.append(child)
            # A new cpuset has neither processors nor memory.
            for file in (child / "cpuset.cpus", child / "cpuset.mems"):
                if file.exists():
                    shutil.copyfile(parent / file.name, file)
        yield made
    finally:
        eventually("the node's processes to end", lambda: all(map(remove_cgroup, made)))


def restart_inside() -> NoReturn:
    """Runs this script in new namespaces and cgroups, and exits as it does."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory(prefix="klamm-node-") as state, child_cgroups() as cgroups:
        # No proxy is reachable from the node.
        environment = {name: value for name, value in os.environ.items() if not name.upper().endswith("_PROXY")}
        programs = [TOOLS / "conda/bin", TOOLS / "debian/usr/bin", TOOLS / "debian/usr/sbin"]
        environment |= {STATE_VARIABLE: state, "PATH": ":".join([*map(str, programs), os.environ["PATH"]])}
        environment |= {"KUBECONFIG": f"{state}/kubeconfig", "KUBECACHEDIR": f"{state}/cache", "HELM_CACHE_HOME": f"{state}/cache"}
        join = 'while [ "$1" != -- ]; do echo $$ > "$1/cgroup.procs"; shift; done; shift; exec "$@"'
        namespaces = ["--net", "--mount", "--uts", "--ipc", "--cgroup", "--pid"]
        isolate = ["setpriv", "--pdeathsig", "KILL", "unshare", *namespaces, "--fork", "--kill-child", "--mount-proc"]
        # The shell is the namespace's first process, and reaps the runtime's orphans.
        script = ["sh", "-c", '"$@"; exit $?', "init", sys.executable, "-B", *sys.argv]
        node = subprocess.Popen(["sh", "-ec", join, "join", *cgroups, "--", *isolate, *script], env=environment)
        try:
            status = node.wait()
        finally:
            node.kill()
            node.wait()
        for usage in filter(Path.exists, (cgroup / "cpuacct.usage" for cgroup in cgroups)):
            print(f"the node took {int(usage.read_text()) / 1e9:.0f} s of CPU")
    sys.exit(status)


@contextlib.contextmanager
def running() -> Iterator[RealNode]:
    """A node without images and volumes. It exits as skipped where none can run, and prints its state after a failure."""
    if STATE_VARIABLE not in os.environ:
        if reason := missing_requirement():
            print(f"{sys.argv[0]} is skipped: {reason}")
            sys.exit(0)
        install_tools()
        restart_inside()
    node = RealNode(Path(os.environ[STATE_VARIABLE]))
    node.isolate()
    try:
        node.start_control_plane()
        node.start_kubelet()
        yield node
    except BaseException:
        node.print_state()
        raise


class RealNode:
    """The programs of the node, and a client of its API server."""

    def __init__(self, state: Path) -> None:
        self.state, self.token = state, secrets.token_hex()
        self.authority = state / "certs/apiserver.crt"
        self.programs: dict[str, subprocess.Popen[bytes]] = {}
        self.volumes = 0

    def file(self, name: str, content: object) -> Path:
        """Writes a text, or any other value as JSON, into the node's directory."""
        path = self.state / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def spawn(self, program: str, *arguments: str) -> None:
        with open(self.state / f"{program}.log", "wb") as log:
            self.programs[program] = subprocess.Popen([program, *arguments], cwd=self.state, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def api(self, path: str, method: str = "GET", body: object = None) -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        request = urllib.request.Request(API + path, None if body is None else json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=60, context=ssl.create_default_context(cafile=self.authority)) as response:
            return json.load(response) if response.headers.get_content_type() == "application/json" else response.read()

    def isolate(self) -> None:
        """Replaces all that the kubelet and the runtime write to, before either starts."""
        if os.getppid() != 1:
            sys.exit(f"{STATE_VARIABLE} is set outside of a node")
        hierarchies = "".join(
            f"mkdir {CGROUP_ROOT}/{name.removeprefix('name=')}\n"
            f"mount -t cgroup -o {'none,' * name.startswith('name=')}{name} none {CGROUP_ROOT}/{name.removeprefix('name=')}\n"
            for name in cgroup_hierarchies()
        )
        sysctls = "".join(
            f"echo {value} > {name}; mount --bind {name} /proc/sys/{name.replace('.', '/')}\n" for name, value in KUBELET_SYSCTLS.items()
        )
        self.file("resolv.conf", f"nameserver {ADDRESS}\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n")
        script = f"""
            ip link set lo up
            ip link add uplink up type bridge; ip address add {ADDRESS}/32 dev uplink; ip route add default dev uplink
            echo 1 > /proc/sys/net/ipv4/ip_forward
            echo node > /proc/sys/kernel/hostname
            mount -t sysfs -o ro none /sys; mount -t tmpfs none {CGROUP_ROOT}
            {hierarchies}
            # Only the settings of the node's own network stay writable.
            mount --bind -o ro /proc/sys /proc/sys
            mount --bind /proc/sys/net /proc/sys/net; mount -o remount,bind,rw /proc/sys/net
            [ ! -w /proc/sys/kernel/panic ]
            {sysctls}
            mount --bind /dev/null /dev/kmsg; mount --bind resolv.conf /etc/resolv.conf; mount -t tmpfs none /run
            mkdir lib log; mount --bind lib /var/lib; mount --bind log /var/log
            mount --make-rshared /
        """
        run("sh", "-e", stdin=script, cwd=self.state)

    def start_control_plane(self) -> None:
        run("openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", self.state / "accounts.key")
        self.file("tokens.csv", f"{self.token},admin,admin,system:masters\n")
        self.file("kubeconfig", {
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "clusters": [{"name": "test", "cluster": {"server": API, "certificate-authority": str(self.authority)}}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
        }).chmod(0o600)
        self.spawn("etcd", "--data-dir=etcd", "--unsafe-no-fsync")
        self.spawn(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=certs", f"--advertise-address={ADDRESS}",
            f"--service-cluster-ip-range={SERVICE_RANGE}", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost", "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key", "--disable-admission-plugins=TaintNodesByCondition",
            # The first wants a newer etcd than conda-forge has, and the second only costs CPU here.
            "--feature-gates=SizeBasedListCostEstimate=false", "--enable-priority-and-fairness=false",
        )
        # The controller manager ends unless this succeeds within its first ten seconds.
        self.wait_for("the API server", lambda: self.api("/healthz"))
        self.wait_for("the default namespace", lambda: self.api("/api/v1/namespaces/default"))
        common = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
        controllers = ",".join(f"{name}-controller" for name in CONTROLLERS)
        self.spawn("kube-controller-manager", *common, f"--controllers={controllers}", f"--root-ca-file={self.authority}",
                   "--kube-api-qps=200", "--flex-volume-plugin-dir=plugins")
        self.spawn("kube-scheduler", *common)
        self.spawn("kube-proxy", "--kubeconfig=kubeconfig", "--proxy-mode=nftables", f"--cluster-cidr={POD_RANGE}", "--oom-score-adj=0",
                   "--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0")
        self.file("Corefile", f". {{\n bind {ADDRESS}\n kubernetes cluster.local {{\n kubeconfig kubeconfig test\n }}\n}}\n")
        self.spawn("coredns")
        default = {"storageclass.kubernetes.io/is-default-class": "true"}
        local = {"metadata": {"name": "local", "annotations": default}, "provisioner": "kubernetes.io/no-provisioner"}
        self.api("/apis/storage.k8s.io/v1/storageclasses", "POST", local)
        restricted = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
        self.api("/api/v1/namespaces/default", "PATCH", restricted)

    def start_kubelet(self) -> None:
        addresses = {"type": "host-local", "subnet": POD_RANGE, "routes": [{"dst": "0.0.0.0/0"}]}
        self.file("cni/pods.conf", {"cniVersion": "0.4.0", "name": "pods", "type": "ptp", "ipam": addresses})
        self.file("containerd.toml", f"""
            version = 2
            [plugins."io.containerd.internal.v1.opt"]
            path = "{self.state}/opt"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "sandbox:1"
            disable_apparmor = true
            restrict_oom_score_adj = true
            [plugins."io.containerd.grpc.v1.cri".cni]
            bin_dir = "{TOOLS}/debian/usr/lib/cni"
            conf_dir = "{self.state}/cni"
        """)
        self.spawn("containerd", "--config=containerd.toml")
        self.wait_for("containerd", lambda: run("ctr", "version"))
        self.import_image("sandbox:1", Path("/bin/sleep"), "/bin/sleep", arguments=["infinity"])
        self.file("kubelet.json", {
            "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "enableServer": False,
            "clusterDomain": "cluster.local", "clusterDNS": [ADDRESS], "resolvConf": "", "makeIPTablesUtilChains": False,
            "volumePluginDir": f"{self.state}/plugins", "failSwapOn": False, "oomScoreAdj": 0,
            # The machine's own disk and memory must cost the node neither pods nor images, which it cannot pull again.
            "evictionHard": {"nodefs.available": "0%"}, "imageGCHighThresholdPercent": 100,
        })
        self.spawn("kubelet", "--config=kubelet.json", "--kubeconfig=kubeconfig", f"--node-ip={ADDRESS}")
        self.wait_for("the kubelet", lambda: is_ready(self.api("/api/v1/nodes/node")))
        self.wait_for("the controllers", lambda: self.api("/api/v1/namespaces/default/serviceaccounts/default"))

    def wait_for[T](self, what: str, condition: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
        """Like `eventually`, but fails at once if a program of the node has ended."""
        def checked() -> T | None:
            if ended := [name for name, process in self.programs.items() if process.poll() is not None]:
                raise RuntimeError(f"{ended[0]} has ended")
            return condition()

        return eventually(what, checked, timeout_s)

    def add_image(self, name: str, binary: Path) -> None:
        """Adds an image like the smaller one of packaging/image."""
        variables = ["KLAMM_ADVERTISED_HOST=localhost", "KAFKA_LOG_DIRS=/var/lib/kafka/data"]
        self.import_image(name, binary, "/usr/bin/klamm", variables=variables)

    def import_image(self, name: str, program: Path, path: str, *, arguments: Sequence[str] = (), variables: Sequence[str] = ()) -> None:
        """Adds an image that has only a program, and the libraries that it needs."""
        linked = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
        libraries = {library: Path(library) for library in re.findall(r"\s(/\S+) \(", linked)}
        files = {path: program} | libraries
        # The image has no ld.so.cache, through which this machine may find a library outside the usual folders.
        search_path = ":".join(sorted({str(library.parent) for library in libraries.values()}))
        layer = io.BytesIO()
        with tarfile.open(fileobj=layer, mode="w") as archive:
            for inside, source in files.items():
                add_file(archive, inside[1:], source.read_bytes())
        machine = os.uname().machine
        description = {
            "os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}.get(machine, machine),
            "config": {"User": "1000:1000", "Entrypoint": [path, *arguments], "Env": [*variables, f"LD_LIBRARY_PATH={search_path}"]},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.getbuffer()).hexdigest()}"]},
        }
        image = self.state / "image.tar"
        with tarfile.open(image, "w") as archive:
            add_file(archive, "layer", layer.getvalue())
            add_file(archive, "config", json.dumps(description).encode())
            add_file(archive, "manifest.json", json.dumps([{"RepoTags": [name], "Config": "config", "Layers": ["layer"]}]).encode())
        run("ctr", "--namespace=k8s.io", "images", "import", image)
        image.unlink()

    def add_volumes(self, count: int, megabytes: int | None = None) -> None:
        """Adds volumes for the next claims, of any size. With `megabytes`, each is a file system that is full at that size."""
        for _ in range(count):
            self.volumes += 1
            folder = self.state / f"volume-{self.volumes}"
            folder.mkdir()
            if megabytes:
                run("mkfs.ext4", "-q", "-m", "0", f"{folder}.img", f"{megabytes}M")
                run("mount", "-o", "loop", f"{folder}.img", folder)
            anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
            self.api("/api/v1/persistentvolumes", "POST", {"metadata": {"name": folder.name}, "spec": {
                "storageClassName": "local", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Ti"},
                "local": {"path": str(folder)}, "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }})

    def log(self, pod: str) -> str:
        """The logs of the pods whose names begin so."""
        return "".join(file.read_text(errors="replace") for file in sorted(Path("/var/log/pods").glob(f"*_{pod}*/*/*.log")))

    def print_state(self) -> None:
        for file in [*sorted(self.state.glob("*.log")), *sorted(Path("/var/log/pods").glob("*/*/*.log"))]:
            lines = file.read_text(errors="replace").splitlines()[-12:]
            print(f"-- {file}", *(line[:300] for line in lines), sep="\n", file=sys.stderr)
        for kinds in ("pods,pdb", "events"):
            with contextlib.suppress(ChildProcessError):
                print(*run("kubectl", "get", kinds, "--request-timeout=20s").splitlines()[-30:], sep="\n", file=sys.stderr)


def add_file(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(content), 0o755
    archive.addfile(entry, io.BytesIO(content))


def is_ready(resource: Any) -> bool:
    """Whether an object has the condition Ready, and is not being deleted."""
    conditions = resource.get("status", {}).get("conditions", [])
    return "deletionTimestamp" not in resource["metadata"] and any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)
