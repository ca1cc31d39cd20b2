"""Installs cyxnode without a compiler, with the builds of PyTorch and llama.cpp that suit this machine.

    python3 install.py [SOURCE]    installs a checkout (default: this one), a wheel or a git URL into ./.venv
    python -m cyxnode.install      completes or repairs the environment that cyxnode is already in
    either one with --update       updates the installation, and restarts its services
    either one with --uninstall    removes the installation and its services, and keeps the home

pip alone is not enough. py-libp2p requires compiled packages that lack wheels, for features that cyxnode does not use,
and pip cannot skip a requirement of a dependency. So py-libp2p is installed without its requirements, and then all of
them but those. Nor can a requirement depend on the GPU driver.

This file uses the standard library only, so that it runs by itself before anything is installed.
"""

from __future__ import annotations

import argparse
import compileall
import ctypes
import operator
import os
import re
import shlex
import shutil
import struct
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from importlib import invalidate_caches, metadata, util
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
PYTHON_MIN = (3, 11)
PYTHONS = ("3.11", "3.12", "3.13", "3.14")  # the tested versions of all packages have wheels for these
SKIPPED_REQUIREMENTS = ("coincurve", "fastecdsa", "miniupnpc")  # of py-libp2p; see p2p/patches/unused_modules.py
DEVELOPER_EXTRAS = ("dev", "fuzz", "references", "test")
TORCH_INDEX = "https://download.pytorch.org/whl"
PYPI_TORCH_BUILD = "cu130"  # what PyPI serves for Linux at the version of constraints.txt
LLAMA_INDEX = "https://xorbitsai.github.io/xllamacpp/whl"
# All builds of xllamacpp have the same name and version. Only the libraries that they link tell them apart.
LLAMA_GPU_LIBRARIES = {
    "cu128": rb"libcu(dart|blas)[\w-]*\.so\.12",
    "cu132": rb"libcu(dart|blas)[\w-]*\.so\.13",
    "rocm-6.4.1": rb"libamdhip64[\w-]*\.so\.6",
    "rocm-7.2.4": rb"libamdhip64[\w-]*\.so\.7",
    "vulkan": rb"libvulkan[\w-]*\.so",
}
# The CUDA builds link these without bundling them. Each library comes after those that it needs.
CUDA_LIBRARIES = ("cudart", "cublasLt", "cublas", "nccl")
CUDA_PACKAGES = {
    "cu128": ("nvidia-cuda-runtime-cu12==12.8.*", "nvidia-cublas-cu12==12.8.*"),
    "cu132": ("nvidia-cuda-runtime==13.*", "nvidia-cublas==13.*"),
}
ELF_DYNAMIC_SECTION = 6
INDEX_TIMEOUT_S = 10
PROBE_TIMEOUT_S = 30
FAILURE_LINES = 30
ENVIRONMENT_MARKER = "cyxnode-environment.txt"
# Runs `cyxnode.cli.installation` from the files beside this one, whichever release the interpreter has installed.
HANDOVER_PROGRAM = """
import importlib.util, runpy, sys
spec = importlib.util.spec_from_file_location("cyxnode", sys.argv.pop(1))
sys.modules["cyxnode"] = importlib.util.module_from_spec(spec)
runpy.run_module("cyxnode.cli.installation", run_name="__main__")
"""


class InstallError(Exception):
    """An error that the user can correct."""

    def __init__(self, message: str, *, fix: str = "") -> None:
        super().__init__(f"{message} (fix: {fix})" if fix else message)
        self.message = message
        self.fix = fix


class NvidiaGpus(NamedTuple):
    """The driver's major version, and the compute capability of each GPU if the driver reports it."""

    driver: int
    capabilities: tuple[float, ...] = ()


def package_name(requirement: str) -> str:
    """Return the normalized package name of a requirement."""
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement.strip(), maxsplit=1)[0]).lower()


def requirements(package: str, extra: str = "") -> list[str]:
    """Return the requirements of an installed package, or those that `extra` adds.

    Other environment markers are kept for pip to evaluate.
    """
    matching = []
    for text in metadata.requires(package) or ():
        marker = re.search(r"""(;|\sand)\s*extra == ['"]([^'"]+)['"]$""", text)
        if (marker[2] if marker else "") == extra:
            matching.append(text[: marker.start()] if marker else text)
    return matching


def pinned_versions(constraints: Path = HERE / "constraints.txt") -> dict[str, str]:
    """Return the pinned version of each package, by normalized name."""
    lines = constraints.read_text("utf-8").splitlines() if constraints.exists() else []
    pins = (re.match(r"([\w.-]+)\s*==\s*([^\s;]+)", line) for line in lines)
    return {package_name(pin[1]): pin[2] for pin in pins if pin}


def installed_versions() -> dict[str, str]:
    """Return the version of each installed package, by normalized name. The first one on the path counts."""
    invalidate_caches()
    headers = reversed([package.metadata for package in metadata.distributions()])
    return {package_name(header["Name"]): header["Version"] for header in headers if "Name" in header}


def release_numbers(version: str) -> tuple[int, ...]:
    """Return the leading numbers of a version without trailing zeros, such as (2, 13) for `2.13.0+cpu`."""
    release = re.split(r"\.?[^\d.]", version, maxsplit=1)[0]
    return tuple(map(int, re.findall(r"\d+", re.sub(r"(\.0+)+$", "", release))))


def satisfies(version: str, requirement: str) -> bool:
    """Return whether a version is within the bounds of a requirement. Only `>=`, `<` and `==` are understood."""
    comparisons: dict[str, Callable[..., bool]] = {">=": operator.ge, "<": operator.lt, "==": operator.eq}
    bounds = re.findall(r"(>=|<|==)\s*([\d.]+)", requirement.partition(";")[0])
    return all(comparisons[sign](release_numbers(version), release_numbers(bound)) for sign, bound in bounds)


def shell_line(*words: str) -> str:
    """Join and quote a command for this system's shell."""
    return subprocess.list2cmdline(words) if sys.platform == "win32" else shlex.join(words)


def system_install_command(debian: str, fedora: str = "", arch: str = "") -> str:
    """Return the command that installs system packages here. The package names default to Debian's."""
    sudo = "sudo " if os.geteuid() else ""
    if not shutil.which("apt-get"):
        if shutil.which("dnf"):
            return f"{sudo}dnf install -y {fedora or debian}"
        if shutil.which("pacman"):
            return f"{sudo}pacman -S --needed {arch or debian}"
    return f"{sudo}apt-get update && {sudo}apt-get install -y {debian}"


def _output(command: Sequence[str]) -> str | None:
    """Run a command and return its standard output, or None if it fails."""
    try:
        process = subprocess.run(command, capture_output=True, text=True, timeout=PROBE_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return process.stdout if process.returncode == 0 else None


def pip_install(
    *arguments: str, python: str = sys.executable, quiet: bool = False, environment: Mapping[str, str] | None = None
) -> bool:
    """Run `pip install` and return whether it succeeded.

    Only the lines that announce a slow step are shown. If pip fails, its last lines are shown too, unless `quiet` is
    set.
    """
    command = [python, "-u", "-m", "pip", "install", "--disable-pip-version-check", *arguments]
    errors = subprocess.DEVNULL if quiet else None
    last_lines = deque[str](maxlen=FAILURE_LINES)
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=errors, env=environment, text=True, errors="replace"
    ) as pip:
        for line in pip.stdout or ():
            if re.match(r"\s*Downloading .*\((\d{2,}\.\d MB|[\d.]+ GB)\)|\s*Building wheel for .*started", line):
                print(f"  {line.strip()}", flush=True)
            elif line.startswith("Installing collected packages:") and "," in line:
                print(f"  Installing {line.count(',') + 1} packages", flush=True)
            elif not line.startswith("Requirement already satisfied"):
                last_lines.append(line)
    if pip.returncode and not quiet:
        print("".join(last_lines), end="", flush=True)
    return pip.returncode == 0


# Bytecode


def compile_checkout() -> None:
    """Compile cyxnode's packages if it runs from a checkout, which pip never compiles.

    A sandboxed worker cannot write bytecode, so it would compile them at each start.
    """
    for path in Path(__file__).parent.iterdir():
        if path.is_symlink() and path.is_dir():
            compileall.compile_dir(path, quiet=2)


# PyTorch


def find_nvidia_gpus() -> NvidiaGpus | None:
    """Query `nvidia-smi`, and return None without a driver. Old drivers do not report compute capabilities."""
    program = shutil.which("nvidia-smi") or "/usr/lib/wsl/lib/nvidia-smi"
    for fields in ("driver_version,compute_cap", "driver_version"):
        output = _output([program, f"--query-gpu={fields}", "--format=csv,noheader"]) or ""
        if rows := re.findall(r"^(\d+)\.[\d.]+(?:, (\d+\.\d+))?", output, re.MULTILINE):
            return NvidiaGpus(int(rows[0][0]), tuple(float(capability) for _, capability in rows if capability))
    return None


def choose_torch_build(gpus: NvidiaGpus | None) -> tuple[str, str]:
    """Return the PyTorch build that suits these GPUs, and the reason for the choice.

    CUDA 13 needs driver 580 and compute capability 7.5. CUDA 12 needs driver 525, and only its 12.9 build has kernels
    for compute capability 10.0 and above.
    """
    if gpus is None:
        return "cpu", "no NVIDIA driver was found"
    driver = f"NVIDIA driver {gpus.driver}"
    oldest = min(gpus.capabilities, default=7.5)
    if gpus.driver >= 580 and oldest >= 7.5:
        return "cu130", driver
    if max(gpus.capabilities, default=0) >= 10:
        newest = f"{driver}, compute capability {max(gpus.capabilities)}"
        return "cu130" if gpus.driver >= 580 else "cu129", newest
    if oldest < 5:
        return "cpu", f"PyTorch does not support GPUs of compute capability {oldest}"
    if gpus.driver >= 525:
        return "cu126", driver if oldest >= 7.5 else f"{driver}, compute capability {oldest}"
    return "cpu", f"{driver} is too old for PyTorch; update it to 580 or newer and run this again"


def installed_torch_build() -> str | None:
    """Return the installed build, such as `cpu` or `cu130`, or None. This does not import PyTorch."""
    invalidate_caches()
    try:
        torch = metadata.distribution("torch")
        source = Path(str(torch.locate_file("torch/version.py"))).read_text("utf-8")
    except (metadata.PackageNotFoundError, OSError):
        return None
    if cuda := re.search(r"^cuda\b.*= '(\d+)\.(\d+)", source, re.MULTILINE):
        return f"cu{cuda[1]}{cuda[2]}"
    local = torch.version.partition("+")[2]
    return local if local.startswith(("rocm", "xpu")) else "cpu"


def resolve_torch_choice(choice: str, gpus: NvidiaGpus | None, installed_build: str | None) -> tuple[str, str]:
    """Return the build that --torch selects on this machine, and the reason.

    `auto` keeps an installed GPU build, whereas `cuda` may replace it.
    """
    if choice == installed_build or (choice == "auto" and installed_build not in (None, "cpu")):
        return str(installed_build), "it is installed"
    if choice == "auto" or (choice == "cuda" and gpus is not None):
        build, reason = choose_torch_build(gpus)
        if (choice, build) == ("cuda", "cpu"):
            raise InstallError(f"--torch: {reason}")
        return build, reason
    return PYPI_TORCH_BUILD if choice == "cuda" else choice, "chosen with --torch"


def torch_sources(build: str, version: str, index: str) -> list[list[str]]:
    """Return pip's arguments for each source that may have this build, in the order in which to try them.

    pip's own configuration comes first, so that a mirror or a folder of wheels is used without asking another host.
    `===` is needed because `==2.13.0` also matches `2.13.0+cpu`.
    """
    if sys.platform != "linux":
        return [[f"torch=={version}"]]
    exact = f"torch=={version}+{build}"
    configured = [f"torch==={version}" if build == PYPI_TORCH_BUILD else exact]
    return [configured, [exact, "--index-url", f"{index}/{build}", "--retries", "0", "--timeout", str(INDEX_TIMEOUT_S)]]


def install_torch(choice: str, version: str, index: str, *, exact: bool, must_replace: bool = False) -> None:
    """Install PyTorch without its dependencies.

    An installation of the right build is kept, unless `exact` is set and its version differs. `must_replace` says that
    the installed version is not supported, so it is no fallback either.
    """
    installed_build = installed_torch_build()
    if choice == "auto" and sys.platform != "linux":
        build = installed_build or "cpu"
        reason = "a buyer needs no GPU"
    else:
        build, reason = resolve_torch_choice(choice, find_nvidia_gpus(), installed_build)
    print(f"PyTorch: the {build} build ({reason}).", flush=True)
    may_stay = installed_build == build and not must_replace
    if may_stay and (not exact or metadata.version("torch").partition("+")[0] == version):
        return
    sources = torch_sources(build, version, index)
    for source in sources:
        has_fallback = choice == "auto" or source is not sources[-1]
        if pip_install("--no-deps", *source, quiet=has_fallback):
            return
    problem = f"the {build} build of PyTorch {version} is not available from pip's index or from {index}"
    if choice != "auto" or must_replace:
        raise InstallError(problem, fix="choose another --torch, or give a mirror with --torch-index URL")
    fallback = (
        f"the installed {installed_build} build stays"
        if installed_build
        else "PyPI's default build is installed instead"
    )
    print(f"warning: {problem}; {fallback}. `cyxnode doctor` tells whether it can use a GPU.", file=sys.stderr)


# llama.cpp


def choose_llama_build(gpus: NvidiaGpus | None, torch_build: str | None = None) -> tuple[str, str]:
    """Return the build of xllamacpp that suits these GPUs, and the reason for the choice.

    A build has machine code for some GPUs, which runs on every driver of its major CUDA version. For other GPUs it has
    PTX, which needs a driver at least as new as the build: 570 for CUDA 12.8, and 595 for 13.2. If both builds run, the
    one with PyTorch's major CUDA version is chosen, because it can use PyTorch's libraries.
    """
    if gpus is None:
        return "cpu", "no NVIDIA driver was found"
    driver = f"NVIDIA driver {gpus.driver}"
    capabilities = set(gpus.capabilities)
    if min(capabilities, default=5) < 5:
        return "cpu", f"llama.cpp does not support GPUs of compute capability {min(capabilities)}"
    cuda_13_driver = 580 if capabilities <= {7.5, 8.6, 8.9, 12.0, 12.1} else 595
    runs_cuda_13 = gpus.driver >= cuda_13_driver and min(capabilities, default=0) >= 7.5
    if runs_cuda_13 and not (torch_build or "").startswith("cu12"):
        return "cu132", driver
    if gpus.driver >= 570 or (gpus.driver >= 525 and capabilities and capabilities <= {8.6, 8.9}):
        return "cu128", driver
    return "cpu", f"{driver} is too old for llama.cpp on this GPU; update it to 580 or newer and run this again"


def _dynamic_strings(library: Path) -> bytes:
    """Return the dynamic string table of a 64-bit ELF file, which names the libraries that it links."""
    with library.open("rb") as file:
        magic, table_offset, section_count = struct.unpack("<6s34xQ12xH2x", file.read(64))
        if magic != b"\x7fELF\x02\x01":
            return b""
        file.seek(table_offset)
        sections = list(struct.iter_unpack("<4xI16xQQI20x", file.read(64 * section_count)))
        for kind, _, _, link in sections:
            if kind == ELF_DYNAMIC_SECTION:
                _, offset, size, _ = sections[link]
                file.seek(offset)
                return file.read(size)
    return b""


def installed_llama_build() -> str | None:
    """Return the installed build of xllamacpp, such as `cpu` or `cu128`, or None if it is missing or damaged.

    This does not import it, because a GPU build would load the driver.
    """
    invalidate_caches()
    try:
        folder = Path(str(metadata.distribution("xllamacpp").locate_file("xllamacpp")))
        strings = b"".join(map(_dynamic_strings, folder.glob("*.so")))
    except (metadata.PackageNotFoundError, OSError, struct.error, IndexError):
        return None
    return next((build for build, pattern in LLAMA_GPU_LIBRARIES.items() if re.search(pattern, strings)), "cpu")


def load_cuda_libraries() -> None:
    """Load the CUDA libraries that xllamacpp links from NVIDIA's Python packages, where the linker does not look.

    Call this before xllamacpp is loaded. Raises OSError if a library is damaged.
    """
    package = util.find_spec("xllamacpp")
    if package is None or package.origin is None:
        return
    strings = b"".join(map(_dynamic_strings, Path(package.origin).parent.glob("*.so"))).decode(errors="replace")
    for library in CUDA_LIBRARIES:
        if name := re.search(rf"lib{library}\.so\.\d+", strings):
            paths = [path for folder in sys.path if folder for path in Path(folder).glob(f"nvidia/*/lib/{name[0]}")]
            if paths:
                ctypes.CDLL(str(paths[0]))


def llama_import_error() -> str:
    """Import xllamacpp in another process. Return why that fails, or an empty string if it works."""
    program = (
        "import runpy, sys\n"
        "try: runpy.run_path(sys.argv[1])['load_cuda_libraries'](); import xllamacpp\n"
        "except (ImportError, OSError) as error: print(error, end='')"
    )
    output = _output([sys.executable, "-P", "-c", program, __file__])
    return "it crashes or hangs when it is imported" if output is None else output


def llama_library_fix(import_error: str) -> str:
    """Return the command that installs the system library which an import error names, or an empty string."""
    if "libgomp" in import_error:
        return system_install_command("libgomp1", "libgomp", "gcc-libs")
    if "libvulkan" in import_error:
        return system_install_command("libvulkan1", "vulkan-loader", "vulkan-icd-loader")
    return ""


def _install_llama_build(build: str, version: str, index: str, *, quiet: bool = False) -> bool:
    """Install one build of xllamacpp unless it is installed, and return whether it is there afterwards."""
    if installed_llama_build() == build and metadata.version("xllamacpp") == version:
        return True
    arguments = ["--no-deps", "--force-reinstall", "--only-binary", ":all:", f"xllamacpp=={version}"]
    if build != "cpu":
        arguments += ["--index-url", f"{index}/{build}", "--retries", "1", "--timeout", str(INDEX_TIMEOUT_S)]
    # An extra index in pip's configuration may supply the CPU build in place of a GPU build.
    return pip_install(*arguments, quiet=quiet) and installed_llama_build() == build


def _has_cuda_packages(build: str) -> bool:
    """Return whether the libraries of a CUDA build are installed, as they are with a PyTorch of the same CUDA major."""
    return installed_versions().keys() >= set(map(package_name, CUDA_PACKAGES[build]))


def install_llama(choice: str, version: str, index: str) -> None:
    """Install xllamacpp, the package of llama.cpp.

    `auto` keeps the kind of an installed GPU build. It falls back to the CPU build if a new GPU build is unavailable or
    does not load.
    """
    previous_build = installed_llama_build()
    if choice != "auto":
        build, reason = choice, "it is installed" if choice == previous_build else "chosen with --llama"
    elif previous_build in LLAMA_GPU_LIBRARIES:
        build, reason = str(previous_build), "it is installed"
    else:
        build, reason = choose_llama_build(find_nvidia_gpus(), installed_torch_build())
    print(f"llama.cpp: the {build} build ({reason}).", flush=True)
    has_fallback = choice == "auto" and build != "cpu"
    if _install_llama_build(build, version, index, quiet=has_fallback):
        import_error = llama_import_error()
        if build in CUDA_PACKAGES and import_error and not _has_cuda_packages(build):
            pip_install("--no-deps", "--only-binary", ":all:", *CUDA_PACKAGES[build])
            import_error = llama_import_error()
        if not import_error:
            return
        problem = f"the {build} build of llama.cpp does not load here: {import_error}"
        fix = llama_library_fix(import_error)
        # The driver may be missing only for now, as it is while an image is built.
        if fix or not has_fallback or build == previous_build:
            print(f"warning: {problem}" + (fix and f" (fix: {fix})"), file=sys.stderr)
            return
    elif build == "cpu":
        raise InstallError(f"pip could not install xllamacpp {version}", fix="see its message above")
    else:
        problem = f"the {build} build of xllamacpp {version}, which needs glibc 2.35, is not available from {index}"
        if not has_fallback:
            raise InstallError(problem, fix="choose another --llama, or give a mirror with --llama-index URL")
    retry = shell_line(sys.executable, "-m", "cyxnode.install", "--llama", build)
    print(f"warning: {problem}. Models will run on the CPU. To try again: {retry}", file=sys.stderr)
    if not _install_llama_build("cpu", version, index):
        raise InstallError(f"pip could not install xllamacpp {version}", fix="see its message above")


def wants_llama(options: argparse.Namespace) -> bool:
    """Return whether to choose a build of llama.cpp and install the extra `llama`.

    A machine that can sell its GPU gets it by default, so that it can serve the adapters that it trains.
    """
    if options.llama == "none" or sys.platform != "linux":
        return False
    if options.llama != "auto" or "llama" in options.extras:
        return True
    if options.torch == "none":
        return False
    return installed_llama_build() is not None or (options.torch != "cpu" and find_nvidia_gpus() is not None)


# Completing the current environment


def check_extras(extras: Sequence[str], valid_extras: Sequence[str]) -> None:
    if unknown := [extra for extra in extras if extra not in valid_extras]:
        raise InstallError(f"--extras: there is no extra {unknown[0]!r}", fix=f"choose from {', '.join(valid_extras)}")


def ensure_pip() -> None:
    if util.find_spec("pip") is None and _output([sys.executable, "-m", "ensurepip"]) is None:
        raise InstallError("this environment has no pip", fix=f"uv pip install --python {sys.executable} pip")


def unsupported_packages(dependencies: Sequence[str]) -> dict[str, str]:
    """Describe each installed package that is outside the bounds of a requirement, by normalized name."""
    versions = installed_versions()
    return {
        name: f"{name} {versions[name]} is installed, but cyxnode needs {text.partition(';')[0]}"
        for text in dependencies
        if (name := package_name(text)) in versions and not satisfies(versions[name], text)
    }


def complete_environment(options: argparse.Namespace) -> None:
    """Install the dependencies of the installed cyxnode, and prepare its web page.

    Missing and unsupported dependencies get their tested versions.
    """
    check_extras(options.extras, metadata.metadata("cyxnode").get_all("Provides-Extra") or [])
    ensure_pip()
    dependencies = [text for extra in ("", *options.extras) for text in requirements("cyxnode", extra)]
    pins = pinned_versions()
    unsupported = unsupported_packages(dependencies)
    if "torch" in unsupported and options.torch == "none":
        raise InstallError(f"--torch none: {unsupported['torch']}", fix="leave out --torch none to replace it")
    for problem in unsupported.values():
        print(f"{problem}, so it will be replaced.", flush=True)
    if options.torch == "none":
        dependencies = [text for text in dependencies if package_name(text) != "torch"]
    else:
        index = options.torch_index.rstrip("/")
        install_torch(options.torch, pins["torch"], index, exact=options.exact, must_replace="torch" in unsupported)
    llama_version = pins["xllamacpp"] if wants_llama(options) else ""
    if llama_version:
        dependencies += requirements("cyxnode", "llama")
        dependencies = [text for text in dependencies if package_name(text) != "xllamacpp"]
    if not options.exact:
        for name in installed_versions().keys() - unsupported.keys():
            pins.pop(name, None)
    install_dependencies(dependencies, pins)
    compile_checkout()
    prepare_page()
    if llama_version:  # This comes last, because a CUDA build loads only with PyTorch's dependencies.
        install_llama(options.llama, llama_version, options.llama_index.rstrip("/"))


def install_dependencies(dependencies: Sequence[str], pins: dict[str, str]) -> None:
    """Install py-libp2p without its requirements, and then all else, with those of them that cyxnode needs."""
    print("Installing the dependencies. The first time, this takes a few minutes.", flush=True)
    libp2p = [text for text in dependencies if package_name(text) == "libp2p"]
    with tempfile.TemporaryDirectory() as folder:
        constraints = Path(folder) / "constraints.txt"
        constraints.write_text("".join(f"{name}=={version}\n" for name, version in pins.items()))
        common = ("--constraint", str(constraints), "--no-warn-conflicts", "--no-warn-script-location")
        if not pip_install(*common, "--no-deps", *libp2p):
            raise InstallError("pip could not install py-libp2p", fix="see its message above")
        invalidate_caches()
        rest = [text for text in dependencies if text not in libp2p]
        rest += [text for text in requirements("libp2p") if package_name(text) not in SKIPPED_REQUIREMENTS]
        if not pip_install(*common, *rest):
            raise InstallError("pip could not install the dependencies", fix="see its message above")


def prepare_page() -> None:
    """Build the web page of a checkout, or check that a wheel brought it. All else works without it, so this warns."""
    if (HERE / "web").is_dir() and util.find_spec("deno") is None:
        pip_install("--only-binary", ":all:", f"deno=={pinned_versions()['deno']}", quiet=True)
    command = [sys.executable, "-P", "-m", "cyxnode.node.status.page.bundle"]
    process = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if process.returncode:
        print(f"warning: {process.stderr.strip()}. Only the studio and the dashboard need it.", file=sys.stderr)


# Installing into a virtual environment


def _version(python: str) -> str | None:
    """Return a version such as `3.14`, or `3.14t` for a free-threaded build. None if the interpreter does not run."""
    program = "import sys; print('%d.%d' % sys.version_info[:2] + 't' * ('t' in getattr(sys, 'abiflags', '')))"
    output = _output([python, "-c", program])
    return output.strip() if output else None


def choose_python(chosen: str | None) -> str:
    """Return the interpreter of a new environment: the chosen one, this one, or the newest supported one on PATH."""
    candidates = [chosen] if chosen else [sys.executable, *(f"python{version}" for version in reversed(PYTHONS))]
    for python in candidates:
        if _version(python) in PYTHONS:
            return python
    supported = f"Python {PYTHONS[0]} to {PYTHONS[-1]}"
    version = _version(candidates[0])
    if version is None:
        raise InstallError(f"--python: {candidates[0]} does not run", fix=f"give the name or path of {supported}")
    if version.endswith("t"):
        problem = "is a free-threaded build"
    else:
        problem = "is too old" if tuple(map(int, version.split("."))) < PYTHON_MIN else "is too new"
    fix = f"install one, for example with `uv python install {PYTHONS[-1]}`, and run this again"
    if chosen:
        fix += " with that one"
    raise InstallError(f"Python {version} {problem}: cyxnode needs a standard build of {supported}", fix=fix)


def _interpreter_of(folder: Path) -> str:
    return str(folder.absolute() / ("Scripts/python.exe" if sys.platform == "win32" else "bin/python"))


def mark_environment(folder: Path) -> None:
    (folder / ENVIRONMENT_MARKER).write_text("cyxnode's installer created this environment. --uninstall deletes it.\n")


def create_environment(folder: Path, chosen: str | None) -> str:
    """Create the virtual environment in `folder` if necessary, and return the path of its interpreter."""
    interpreter = _interpreter_of(folder)
    if _output([interpreter, "-m", "pip", "--version"]) is not None:
        if chosen and _version(choose_python(chosen)) != _version(interpreter):
            raise InstallError(
                f"--python: {folder} has Python {_version(interpreter)}", fix="delete it, or give --venv NEW"
            )
        return interpreter
    is_new = not (folder / "pyvenv.cfg").exists()
    if is_new and folder.exists() and (folder.is_file() or any(folder.iterdir())):
        raise InstallError(f"--venv: {folder} is not a virtual environment", fix="give a new or empty folder")
    python = choose_python(chosen)
    has_ensurepip = _output([python, "-c", "import ensurepip"]) is not None
    # Colab and Debian's plain Python lack ensurepip. From version 22.3 on, another pip can install pip instead.
    if not has_ensurepip and "--python " not in (_output([sys.executable, "-m", "pip", "--help"]) or ""):
        command = "install Python from python.org"
        if sys.platform == "linux":
            command = system_install_command(f"python{_version(python)}-venv", "python3-pip", "python-pip")
        raise InstallError(f"{python} cannot create virtual environments", fix=command)
    venv_options = [] if has_ensurepip else ["--without-pip"]
    if subprocess.run([python, "-m", "venv", *venv_options, str(folder)], check=False).returncode:
        raise InstallError(f"--venv: {folder} could not be created", fix="give a folder that you can write to")
    if is_new:
        mark_environment(folder)
    install_pip = [
        sys.executable,
        "-m",
        "pip",
        "--python",
        interpreter,
        "install",
        "--quiet",
        "--ignore-installed",
        "pip",
    ]
    if not has_ensurepip and subprocess.run(install_pip, check=False).returncode:
        raise InstallError(f"pip could not be installed into {folder}", fix="see its message above")
    return interpreter


def pip_source(source: str) -> str:
    """Convert a checkout, wheel or URL to pip's argument. A bare name is refused, as pip would search PyPI."""
    if re.match(r"https?://.*\.git(@[^/]+)?$|ssh://", source):
        return f"git+{source}"
    if re.match(r"(git\+\w+|https?|file)://", source):
        return source
    path = Path(source).expanduser().resolve()
    if (path / "pyproject.toml").is_file() or (path.is_file() and path.name.endswith((".whl", ".tar.gz"))):
        return str(path)
    raise InstallError(f"{source} is not a checkout, a wheel or a URL", fix="give one, e.g. git+https://HOST/PATH.git")


def install_source(options: argparse.Namespace) -> None:
    """Install cyxnode without dependencies, then run its own installer for them and exit with its code."""
    source = pip_source(options.source or str(HERE))
    python = create_environment(options.venv or Path(".venv"), options.python)
    print("Installing cyxnode.", flush=True)
    editable = ["--editable"] if options.editable else []
    # The build hook would install Deno only to build a checkout's page, which `prepare_page` does later.
    environment = os.environ | {"HATCH_BUILD_NO_HOOKS": "1"} if options.editable else None
    if not pip_install("--no-deps", "--force-reinstall", *editable, source, python=python, environment=environment):
        raise InstallError(f"pip could not install {source}", fix="see its message above")
    arguments = ["--torch", options.torch, "--torch-index", options.torch_index, "--extras", ",".join(options.extras)]
    arguments += ["--llama", options.llama, "--llama-index", options.llama_index]
    command = [python, "-P", "-m", "cyxnode.install", *arguments, *(["--exact"] if options.exact else [])]
    sys.exit(subprocess.run(command, check=False).returncode)


def hand_over(options: argparse.Namespace) -> None:
    """Continue an update or a removal in `cyxnode.cli.installation`, under the interpreter of the installation."""
    python = sys.executable if __package__ and not options.venv else _interpreter_of(options.venv or Path(".venv"))
    if not os.path.exists(python):
        raise InstallError(f"--venv: {python} does not exist", fix="give the environment that cyxnode is installed in")
    if not (HERE / "cli" / "installation").is_dir():
        fix = f"run install.py of a clone, or {shell_line(python, '-m', 'cyxnode.install', *sys.argv[1:])}"
        raise InstallError("this file alone can only install", fix=fix)
    command = [python, "-P", "-c", HANDOVER_PROGRAM, str(HERE / "__init__.py"), *sys.argv[1:]]
    if sys.platform == "win32":  # There, the shell would not wait for a process that replaces this one.
        sys.exit(subprocess.run(command, check=False).returncode)
    os.execv(python, command)


def _torch_choice(text: str) -> str:
    if not re.fullmatch(r"auto|none|cpu|cuda|cu\d{3}|rocm\d+\.\d+", text):
        raise argparse.ArgumentTypeError(f"{text!r} is not auto, cpu, cuda, none or a build such as cu126 or cu130")
    return text


def parse_arguments(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("source", nargs="?", metavar="SOURCE", help="a checkout, a wheel or a git URL")
    add("--venv", type=Path, metavar="FOLDER", help="the virtual environment, created if needed (default: .venv)")
    add("--python", help="the interpreter of a new environment (default: this one, if it is supported)")
    add("--extras", type=lambda text: text.replace(",", " ").split(), default=[], help="such as data,finetune")
    add("--torch", type=_torch_choice, default="auto", help="auto (default), cpu, cuda, a build such as cu126, or none")
    add("--torch-index", default=TORCH_INDEX, metavar="URL", help="a mirror of PyTorch's package index")
    llama_choices = ("auto", "cpu", *LLAMA_GPU_LIBRARIES, "none")
    add("--llama", choices=llama_choices, default="auto", help="the build of llama.cpp on Linux (default: auto)")
    add("--llama-index", default=LLAMA_INDEX, metavar="URL", help="a mirror of xllamacpp's index of GPU builds")
    add("--editable", action="store_true", help="run the checkout's files in place")
    add("--exact", action="store_true", help="also move packages that are already installed to the tested versions")
    add("--force", action="store_true", help="with --update or --uninstall: even if that stops a member's script")
    add("--update", action="store_true", help="update from SOURCE, or from where the installation came")
    add(
        "--uninstall", action="store_true", help="remove cyxnode, its services, and an environment that was made for it"
    )
    add("--purge", action="store_true", help="with --uninstall: also delete the home, with its keys and their money")
    add("--yes", action="store_true", help="with --purge: do not ask")
    add("--staged", action="store_true", help=argparse.SUPPRESS)  # It leaves out the closing hints.
    options = parser.parse_args(arguments)
    if options.purge and not options.uninstall:
        parser.error("--purge needs --uninstall")
    if options.force and not (options.update or options.uninstall):
        parser.error("--force needs --update or --uninstall")
    if options.uninstall and (options.update or options.source or options.extras):
        parser.error("--uninstall removes all of cyxnode, and takes no SOURCE, --extras or --update")
    if (options.update or options.uninstall) and (options.python or options.editable):
        parser.error("--python and --editable are only for a new installation")
    return options


def main() -> None:
    """Run the installer. An error that the user can correct prints one line and exits with code 2."""
    options = parse_arguments()
    try:
        if options.update or options.uninstall:
            hand_over(options)
        if options.source or not __package__:
            install_source(options)
        if options.venv or options.python or options.editable:
            raise InstallError("--venv, --python and --editable need a SOURCE", fix="give a checkout, wheel or git URL")
        complete_environment(options)
    except InstallError as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
    if options.staged:  # This is only one step of an update or of a make target.
        return
    if sys.platform == "linux" and not shutil.which("bwrap"):
        print(f"To sell compute, install the sandbox for jobs: {system_install_command('bubblewrap')}")
    program = shell_line(str(Path(sys.executable).with_name("cyxnode")))
    print(f"cyxnode is installed. Try: {program} {'demo' if sys.platform == 'linux' else 'network join INVITE'}")


if __name__ == "__main__":
    main()
