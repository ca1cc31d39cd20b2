"""Windows' CPython under Wine, with cyxnode installed by `install.py` from a checkout as Git for Windows makes it."""

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from machines.debian_root import CHECKOUT, HOST_CERTIFICATES, in_debian, install_packages, on_host

PYTHON = "/windows/python"
USER_FOLDER = "/windows/Zoë Smith"
ENVIRONMENT = (
    "WINEPREFIX=/windows/prefix",
    "WINEDEBUG=-all",
    "WINEDLLOVERRIDES=mscoree,mshtml=;ucrtbase=n,b",  # Microsoft's C runtime, which comes with conda-forge's Python
    "XDG_RUNTIME_DIR=/tmp",
    "KMP_AFFINITY=disabled",  # Wine lacks a NUMA call that OpenMP makes
    "PIP_USE_DEPRECATED=legacy-certs",  # OpenSSL checks the certificates instead of Wine
    f"PIP_CERT=Z:{HOST_CERTIFICATES}",
    "PIP_NO_COMPILE=0",  # to pip, any value means that it compiles no bytecode
    "PIP_NO_CACHE_DIR=1",
    "HF_HUB_OFFLINE=1",
    "CYXNODE_UPNP=0",
    "CYXNODE_HOME=buyer home",
)


def with_wine(*command: str, folder: str = USER_FOLDER) -> list[str]:
    return in_debian("env", f"--chdir={folder}", *ENVIRONMENT, *command)


@contextmanager
def wine_server(namespace: Sequence[str] = ()) -> Iterator[None]:
    """Run Wine's server. It creates all sockets, so it has to be in the network namespace of its programs."""
    try:
        for command in (("wineserver", "--persistent"), ("wineboot",)):
            subprocess.run([*namespace, *with_wine(*command)], check=True)
        yield
    finally:
        for option in ("--kill", "--wait"):
            subprocess.run(with_wine("wineserver", option), check=False)


def install_cyxnode() -> None:
    """Install the files in Git's index, with CRLF line ends and without symbolic links."""
    install_packages("wine", "wine64")
    _install_python()
    on_host("/windows/prefix").mkdir(exist_ok=True)
    clone = on_host(f"{USER_FOLDER}/clone")
    shutil.rmtree(clone, ignore_errors=True)
    git = ["git", "-C", CHECKOUT, "-c", "core.symlinks=false", "-c", "core.autocrlf=true"]
    subprocess.run([*git, "checkout-index", "--all", f"--prefix={clone}/"], check=True)
    with wine_server():
        installer = with_wine("wine", f"{PYTHON}/python.exe", "clone/install.py", "--exact", "--extras", "finetune")
        process = subprocess.run(installer, input=b"", capture_output=True, check=False)
    assert process.returncode == 0, (process.stdout + process.stderr).decode(errors="replace")
    # Wine lacks the socket query with which trio looks for third-party network drivers.
    trio_io = on_host(f"{USER_FOLDER}/.venv/Lib/site-packages/trio/_core/_io_windows.py")
    source = trio_io.read_text()
    trio_io.write_text(source.replace("which=WSAIoctls.SIO_BSP_HANDLE_SELECT", "which=WSAIoctls.SIO_BASE_HANDLE"))


def _install_python() -> None:
    folder = on_host(PYTHON)
    if (folder / "python.exe").exists():
        return
    source = ["--platform", "win-64", "--override-channels", "--channel", "conda-forge"]
    subprocess.run(["micromamba", "create", "--yes", "--quiet", "--prefix", folder, *source, "python=3.12"], check=True)
    for name in ("lib", "bin"):  # these have Linux's layout, and Wine would confuse `lib` with `Lib`
        shutil.rmtree(folder / name, ignore_errors=True)
