"""What the hosts run, from Debian, conda-forge and Go's proxy. It is fetched once, and the images are made of it: there is no registry."""
import hashlib
import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path

from harness.builds import BUILD, build, locked
from shipping.clean_root import bootstrap
from shipping.programs import need, run

CACHE = BUILD / "kubeadm"
PROGRAMS = CACHE / "conda/bin"
KUBERNETES = "1.34.3"
# The release from which Kubernetes is upgraded.
KUBERNETES_BEFORE = "1.33.4"
# A kubeadm that copies the store's directory itself, and no longer with cp. It can drive a control plane of KUBERNETES.
KUBEADM_NEWER = "1.35.11"
CONTROL_PLANE = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
REPOSITORY = "registry.example/kubernetes"
CONDA = [*(f"kubernetes-{part}={KUBERNETES}" for part in ("node", "server", "client")), "kubernetes-helm=4.2.0", "coredns=1.8.4"]
CRICTL = "sigs.k8s.io/cri-tools/cmd/crictl@v1.34.0"
DEBIAN = ("buildah,catatonit,containerd,containernetworking-plugins,curl,iproute2,iptables,mawk,mount,openssh-client,openssh-server,"
          "procps,runc,tini")
SLIM = [f"--dpkgopt=path-exclude=/usr/share/{folder}/*" for folder in ("doc", "info", "locale", "man")]


def image_name(component: str, release: str = KUBERNETES) -> str:
    """The name under which kubeadm looks for it."""
    listed = run(PROGRAMS / "kubeadm", "config", "images", "list", "--kubernetes-version", release, "--image-repository", REPOSITORY)
    (name,) = re.findall(rf"^{REPOSITORY}/{component}:\S+$", listed, re.MULTILINE)
    return str(name)


def write_image(archive: Path, root: Path, names: list[str], entrypoint: list[str] | None = None) -> None:
    """An archive of one layer, which both ctr and buildah read."""
    with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
        work = Path(folder)
        run("tar", "--create", "--numeric-owner", "--file", work / "layer.tar", "--directory", root, ".")
        with open(work / "layer.tar", "rb") as layer:
            digest = hashlib.file_digest(layer, "sha256").hexdigest()
        configuration = {
            "architecture": run("dpkg", "--print-architecture"), "os": "linux", "history": [{"created_by": "tar"}],
            "config": {"Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"], "Entrypoint": entrypoint},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
        (work / "config.json").write_text(json.dumps(configuration))
        (work / "manifest.json").write_text(json.dumps([{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": names}]))
        run("tar", "--create", "--file", archive, "--directory", work, "manifest.json", "config.json", "layer.tar")


def write_image_of(archive: Path, programs: Iterable[Path], components: Iterable[str], entrypoint: list[str] | None = None,
                   release: str = KUBERNETES) -> None:
    """Only these programs, under the names of kubeadm's components."""
    with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
        root = Path(folder)
        root.chmod(0o755)
        run("install", "-D", "--target-directory", root / "usr/local/bin", *programs)
        run("install", "--directory", "--mode=1777", root / "tmp")
        # conda-forge's programs need the loader, even those that ldd calls static.
        for library in re.findall(r"(?<=\s)/lib\S*", run("ldd", PROGRAMS / "kubelet")):
            run("install", "-D", library, f"{root}{library}")
        write_image(archive, root, [image_name(component, release) for component in components], entrypoint)


@locked("kubeadm")
def fetch() -> None:
    """Fills CACHE, unless it was completed with the same packages."""
    stamp = CACHE / "complete"
    wanted = " ".join([*CONDA, CRICTL, DEBIAN, REPOSITORY])
    if stamp.exists() and stamp.read_text() == wanted:
        return
    need("micromamba", "micromamba")
    need("Go", "go")
    shutil.rmtree(CACHE, ignore_errors=True)
    CACHE.mkdir(parents=True)
    build(CACHE, "micromamba", "create", "--quiet", "--yes", "--prefix", PROGRAMS.parent, "--channel", "conda-forge", *CONDA)
    build(CACHE, "go", "install", "-ldflags=-s", CRICTL, env=os.environ | {"CGO_ENABLED": "0", "GOBIN": str(PROGRAMS)})
    bootstrap(CACHE / "root", DEBIAN, *SLIM)
    bootstrap(CACHE / "base", "ca-certificates,mawk", *SLIM)
    write_image(CACHE / "base.tar", CACHE / "base", ["docker.io/library/debian:bookworm-slim"])
    shutil.rmtree(CACHE / "base")
    write_image_of(CACHE / "pause.tar", [CACHE / "root/usr/bin/catatonit"], ["pause"], ["catatonit", "-P"])
    write_image_of(CACHE / "coredns.tar", [PROGRAMS / "coredns"], ["coredns"], ["coredns"])
    write_image_of(CACHE / "control.tar", [PROGRAMS / name for name in CONTROL_PLANE], CONTROL_PLANE)
    stamp.write_text(wanted)


@locked("kubeadm")
def fetch_other_releases() -> None:
    """Adds a folder to PROGRAMS for KUBERNETES_BEFORE and one for KUBEADM_NEWER, unless they are there."""
    if not (PROGRAMS / KUBERNETES_BEFORE).exists():
        fetch_before()
    if not (PROGRAMS / KUBEADM_NEWER / "kubeadm").exists():
        build_newer_kubeadm()


def fetch_before() -> None:
    with tempfile.TemporaryDirectory(dir=CACHE) as folder:
        programs = Path(folder) / "conda/bin"
        wanted = (f"kubernetes-{part}={KUBERNETES_BEFORE}" for part in ("node", "server"))
        build(CACHE, "micromamba", "create", "--quiet", "--yes", "--prefix", programs.parent, "--channel", "conda-forge", *wanted)
        write_image_of(CACHE / "control-before.tar", [programs / name for name in CONTROL_PLANE], CONTROL_PLANE, release=KUBERNETES_BEFORE)
        kept = Path(folder) / "kept"
        run("install", "-D", "--target-directory", kept, programs / "kubeadm", programs / "kubelet")
        kept.rename(PROGRAMS / KUBERNETES_BEFORE)


def build_newer_kubeadm() -> None:
    """No package has it. Kubernetes' module takes its parts from its own tree, so here they are named by their published versions."""
    major, minor, patch = KUBEADM_NEWER.split(".")
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        folder = Path(name)
        module = json.loads(build(folder, "go", "mod", "download", "-json", f"k8s.io/kubernetes@v{KUBEADM_NEWER}"))
        needs = Path(module["GoMod"]).read_text()
        parts = re.findall(r"^\s(k8s\.io/\S+) v0\.0\.0(?!-)", needs, re.MULTILINE)
        lines = ["module kubeadm", *re.findall(r"^go \S+", needs, re.MULTILINE), f"require k8s.io/kubernetes v{KUBEADM_NEWER}",
                 *(f"replace {part} => {part} v0.{minor}.{patch}" for part in parts)]
        (folder / "go.mod").write_text("\n".join(lines) + "\n")
        stamps = {"gitVersion": f"v{KUBEADM_NEWER}", "gitMajor": major, "gitMinor": minor}
        linking = " ".join(["-s", "-w", *(f"-X k8s.io/component-base/version.{stamp}={value}" for stamp, value in stamps.items())])
        # It compiles faster without optimisation.
        build(folder, "go", "build", "-mod=mod", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", f"-ldflags={linking}",
              "-o", PROGRAMS / KUBEADM_NEWER / "kubeadm", "k8s.io/kubernetes/cmd/kubeadm", env=os.environ | {"CGO_ENABLED": "0"})
