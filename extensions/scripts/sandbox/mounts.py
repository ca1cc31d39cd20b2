"""Builds bubblewrap's command line: what a script, or a helper that handles its files, sees of this machine.

The list names what is visible. Of a Python prefix that is only the interpreter, libraries and headers, because the rest
can hold `pip.conf`, other environments, or an `activate` script with the owner's tokens.

A script sees these paths:

- `/job`, also as `/content`: The uploaded folder, in which or in whose subfolder it starts.
- `/home/job`, `/tmp`: Its own, on disk. They stay for a restart.
- `/cache`: Shared by the jobs of the buyer's home: Hugging Face, pip, uv, Triton and environments. It expires 14 days
  after the last job.
- `/dev/shm`: A `tmpfs` of the size of its RAM limit, towards which it counts.
- `/usr`, a few files of `/etc`, the CPUs in `/sys`: Read-only, without `src`, `etc`, `pip.conf` and a home that lies
  below `/usr`.
- The node's Python: Read-only: the interpreter, `lib`, `include` and the packages' binaries. Sources of editable
  installations are missing.
- Its GPUs' device files, and the devices in `/sys`: Under WSL2, or if the node names its GPUs by index, those of all
  GPUs.
"""

from __future__ import annotations

import os
import re
import shutil
import ssl
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from ....common.files import default_home
from ....executor.sandbox.bubblewrap_options import sized_tmpfs
from .inside import CACHE, HOME, JOB_FOLDER

RUNTIME = "/run/cyxnode"
CERTIFICATES = f"{RUNTIME}/certificates.pem"
NODE_PROGRAMS = f"{RUNTIME}/bin"
_USER_ID = "1000"
_SYSTEM_LINKS = ("/bin", "/sbin", "/lib", "/lib32", "/lib64")
_SYSTEM_SETTINGS = (
    *("/etc/ld.so.cache", "/etc/alternatives", "/etc/ssl/certs", "/etc/os-release", "/etc/localtime"),
    *("/etc/fonts", "/etc/mime.types", "/etc/protocols", "/etc/services", "/sys/devices/system"),
    *("/etc/ld.so.conf", "/etc/ld.so.conf.d", "/etc/timezone", "/etc/debian_version", "/etc/lsb-release"),
    *("/etc/OpenCL", "/etc/glvnd", "/etc/vulkan", "/sys/kernel/mm/transparent_hugepage"),
)
_GPU_SETTINGS = ("/sys/bus", "/sys/class", "/sys/dev", "/sys/devices", "/sys/module")
_PRIVATE_FOLDERS = ("/usr/etc", "/usr/src", "/usr/local/etc", "/usr/local/src")
_SHARED_FOLDERS = ("/usr", "/usr/bin", "/usr/lib", "/usr/local", "/usr/local/lib", "/usr/sbin", "/usr/share")
_GENERATED_FILES = {
    # The files of the machine's other users appear as nobody's.
    "/etc/passwd": f"root:x:0:0::/:\njob:x:{_USER_ID}:{_USER_ID}::{HOME}:/bin/bash\nnobody:x:65534:65534::/:\n",
    "/etc/group": f"root:x:0:\njob:x:{_USER_ID}:\nnogroup:x:65534:\n",
    "/etc/hostname": "job\n",
    "/etc/hosts": "127.0.0.1 localhost job\n::1 localhost\n::ffff:127.0.0.1 localhost\n",
    "/etc/nsswitch.conf": "hosts: files\n",  # There is no DNS: the proxy resolves names.
}


def interpreter() -> str:
    """Return the real path of the Python on which the node's environment is based."""
    return os.path.realpath(getattr(sys, "_base_executable", sys.executable))


def package_folders() -> list[str]:
    """Return the folders of the node's installed packages. The sources of editable installations are not among them."""
    folders = (path for path in sys.path if os.path.basename(path) in ("site-packages", "dist-packages"))
    return list(dict.fromkeys(os.path.realpath(path) for path in folders if os.path.isdir(path)))


def inside_command(module: str) -> list[str]:
    """Return the command that runs `main` of a module of `inside` in a sandbox."""
    code = f"import sys; sys.path.append({RUNTIME!r}); from inside.{module} import main; main()"
    return [interpreter(), "-I", "-S", "-B", "-X", "utf8", "-c", code]


def bubblewrap(node_folder: Path, mounts: Sequence[str], command: Sequence[str]) -> list[str]:
    """Wrap a command in a sandbox without a network, which has the system, Python and `mounts`.

    The command becomes process 1, so the kernel kills all others when it ends, and none of them can signal it to death.
    """
    argv = [shutil.which("bwrap") or "bwrap", "--unshare-all", "--unshare-user", "--as-pid-1", "--die-with-parent"]
    argv += ["--new-session", "--clearenv", "--cap-drop", "ALL", "--uid", _USER_ID, "--gid", _USER_ID]
    argv += ["--hostname", "job", "--ro-bind", "/usr", "/usr", "--dev", "/dev"]
    for path in _SYSTEM_LINKS:
        argv += ["--symlink", os.readlink(path), path] if os.path.islink(path) else ["--ro-bind-try", path, path]
    hidden_folders = _private_system_folders(node_folder)
    for path in hidden_folders:
        argv += ["--tmpfs", path]
    argv += mounts  # Python comes later, because it may lie below one of them, such as /tmp.
    for path in (*_SYSTEM_SETTINGS, *_python_paths(hidden_folders)):
        argv += ["--ro-bind-try", path, path]
    argv += ["--ro-bind", str(Path(__file__).with_name("inside")), f"{RUNTIME}/inside"]
    for path in (*hidden_folders, "/dev", "/"):
        argv += ["--remount-ro", path]
    return [*argv, "--chdir", "/", "--", *command]


def script_mounts(job_folder: Path, cache: Path, shared_memory_bytes: int, gpu_files: Sequence[str]) -> list[str]:
    """Prepare and return the mounts of a script. Its /tmp is on disk, because pip unpacks gigabytes there."""
    argv = ["--proc", "/proc", *sized_tmpfs("/dev/shm", shared_memory_bytes)]
    folders = {JOB_FOLDER: job_folder / "files", HOME: job_folder / "home", "/tmp": job_folder / "tmp", CACHE: cache}
    for target, folder in folders.items():
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o700)  # An earlier start may have changed it.
        argv += ["--bind", str(folder), target]
    argv += ["--symlink", JOB_FOLDER, "/content"]  # where notebooks for Colab expect their files
    argv += ["--symlink", "/tmp", "/var/tmp", "--symlink", "/proc/self/mounts", "/etc/mtab"]
    pip_settings = {path: "" for path in ("/usr/pip.conf", "/usr/local/pip.conf") if os.path.isfile(path)}
    for target, text in (_GENERATED_FILES | pip_settings | {CERTIFICATES: _trusted_certificates()}).items():
        source = job_folder / os.path.basename(target)
        source.write_text(text)
        argv += ["--ro-bind", str(source), target]
    for program in _compiled_programs():
        argv += ["--ro-bind", str(program), f"{NODE_PROGRAMS}/{program.name}"]
    for path in gpu_files:
        argv += ["--dev-bind-try", path, path]
    for path in _GPU_SETTINGS if gpu_files else ():
        argv += ["--ro-bind-try", path, path]
    return argv


def _private_system_folders(node_folder: Path) -> list[str]:
    """Return the folders below /usr that may hold the owner's files, such as a container's /usr/src/app."""
    candidates = (*map(Path, _PRIVATE_FOLDERS), Path.home(), default_home(), node_folder, *node_folder.parents)
    paths = {os.path.realpath(path) for path in candidates if os.path.isdir(path)}
    paths = {path for path in paths if path.startswith("/usr/") and path not in _SHARED_FOLDERS}
    return sorted(path for path in paths if not any(path.startswith(f"{other}/") for other in paths))


def _python_paths(hidden_folders: Sequence[str]) -> list[str]:
    prefixes = (os.path.normpath(sys.base_prefix), os.path.realpath(sys.base_prefix), os.path.realpath(sys.prefix))
    paths = [f"{prefix}/{name}" for prefix in prefixes for name in ("lib", "lib64", "include")]
    hidden_prefixes = tuple(f"{folder}/" for folder in hidden_folders)
    return [
        path
        for path in dict.fromkeys([*paths, interpreter(), *package_folders()])
        if not path.startswith("/usr/") or path.startswith(hidden_prefixes)
    ]


def _compiled_programs() -> list[Path]:
    """Return the binaries that packages have installed into the node's virtual environment, such as ninja and uv."""
    programs = []
    for path in Path(sys.prefix, "bin").glob("*") if sys.prefix != sys.base_prefix else ():
        if path.is_file() and not path.name.startswith("python"):
            with suppress(OSError), path.open("rb") as file:
                programs += [path] if file.read(4) == b"\x7fELF" else []
    return programs


def _trusted_certificates() -> str:
    """Return the CA certificates that the node trusts, without any private key that their files also hold."""
    paths = [ssl.get_default_verify_paths().cafile, os.environ.get("REQUESTS_CA_BUNDLE"), os.environ.get("PIP_CERT")]
    paths += ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"]
    certificates = list[str]()
    for path in dict.fromkeys(filter(None, paths)):
        with suppress(OSError):
            text = Path(path).read_text(encoding="ascii", errors="ignore")
            certificates += re.findall(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----", text)
    return "".join(f"{certificate}\n" for certificate in dict.fromkeys(certificates))
