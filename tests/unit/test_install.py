"""The installer's choices, with real pip where it matters, and the commands that hints print."""

import hashlib
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import venv
import zipfile
from importlib.util import cache_from_source
from pathlib import Path
from types import SimpleNamespace

import pip
import pytest
from packaging.requirements import Requirement

from cyxnode import install
from cyxnode.common import hints
from cyxnode.install import InstallError, NvidiaGpus
from support.harness.patience import HANG_S
from support.programs.stand_in_installation import StandInInstallation, write_wheel


def program(folder, name, script):
    (folder / name).write_text(f"#!/bin/sh\n{script}\n")
    (folder / name).chmod(0o755)


@pytest.mark.parametrize(
    ("script", "gpus"),
    [
        ("echo '580.65.06, 8.9'; echo '580.65.06, 6.1'", NvidiaGpus(580, (8.9, 6.1))),
        ("echo '591.44, [N/A]'", NvidiaGpus(591)),
        ('case "$1" in *compute_cap) exit 2;; *) echo 470.256.02;; esac', NvidiaGpus(470)),
        ("echo 'Failed to initialize NVML: Driver/library version mismatch'; exit 18", None),
        ("echo 'No devices were found'", None),
    ],
)
def test_what_nvidia_smi_answers_is_read(tmp_path, monkeypatch, script, gpus):
    program(tmp_path, "nvidia-smi", script)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert install.find_nvidia_gpus() == gpus


@pytest.mark.parametrize(
    ("choice", "gpus", "present", "build"),
    [
        ("auto", None, None, "cpu"),
        ("auto", NvidiaGpus(580, (7.5, 12.0)), None, "cu130"),
        ("auto", NvidiaGpus(579, (8.6,)), "cpu", "cu126"),
        ("auto", NvidiaGpus(580, (8.6, 6.1)), None, "cu126"),
        ("auto", NvidiaGpus(570, (12.0,)), None, "cu129"),
        ("cuda", NvidiaGpus(575, (8.6, 12.0)), "cu130", "cu129"),
        ("auto", NvidiaGpus(580, (6.1, 12.0)), None, "cu130"),
        ("auto", NvidiaGpus(524, (8.6,)), None, "cpu"),
        ("auto", NvidiaGpus(535, (3.7,)), None, "cpu"),
        ("auto", NvidiaGpus(580, (8.6,)), "cu128", "cu128"),
        ("auto", None, "rocm7.1", "rocm7.1"),
        ("cuda", NvidiaGpus(550, (8.6,)), "cu130", "cu126"),
        ("cuda", None, "cpu", "cu130"),
        ("cpu", NvidiaGpus(580, (8.6,)), "cu130", "cpu"),
    ],
)
def test_the_build_of_pytorch_suits_driver_and_gpus(choice, gpus, present, build):
    assert install.resolve_torch_choice(choice, gpus, present)[0] == build


def test_cuda_is_refused_for_a_driver_that_no_build_supports():
    with pytest.raises(InstallError, match=r"driver 470 is too old.*update it to 580"):
        install.resolve_torch_choice("cuda", NvidiaGpus(470), "cpu")


def write_torch_wheel(folder, version, cuda):
    folder.mkdir(parents=True, exist_ok=True)
    name = f"torch-{version}-py3-none-any.whl"
    info = f"torch-{version}.dist-info"
    with zipfile.ZipFile(folder / name, "w") as wheel:
        wheel.writestr("torch/version.py", f"cuda: Optional[str] = {cuda!r}\n")
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: torch\nVersion: {version}\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "")
    with (folder / "index.html").open("a") as index:
        index.write(f'<!DOCTYPE html><a href="{name}">{name}</a>')


def create_environment(tmp_path):
    """Create a virtual environment with pip and the installer. Return variables that give it a local index."""
    venv.create(tmp_path / "venv", symlinks=True)
    packages = Path(sysconfig.get_path("purelib", vars={"base": str(tmp_path / "venv")}))
    (packages / "pip").symlink_to(Path(pip.__file__).parent)
    (packages / "install.py").symlink_to(install.__file__)
    return {"PATH": str(tmp_path), "PIP_CONFIG_FILE": os.devnull, "PIP_INDEX_URL": (tmp_path / "pypi").as_uri()}


@pytest.mark.slow
@pytest.mark.long
def test_pip_installs_the_chosen_build_and_an_index_without_it_leaves_the_old_one(tmp_path):
    write_torch_wheel(tmp_path / "pypi" / "torch", "2.13.0", "13.0")
    write_torch_wheel(tmp_path / "pytorch" / "cpu" / "torch", "2.13.0+cpu", None)
    write_torch_wheel(tmp_path / "pytorch" / "cu126" / "torch", "2.13.0+cu126", "12.6")
    variables = create_environment(tmp_path)

    def installed(choice, driver, index="pytorch"):
        program(tmp_path, "nvidia-smi", f"echo '{driver}.1, 8.6'" if driver else "exit 9")
        call = f"i.install_torch({choice!r}, '2.13.0', {(tmp_path / index).as_uri()!r}, exact=True)"
        command = [tmp_path / "venv/bin/python", "-c", f"import install as i; {call}; print(i.installed_torch_build())"]
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=HANG_S)
        return done.stdout.splitlines()[-1] if done.returncode == 0 else None, done.stderr

    build, output = installed("auto", None, "unreachable")
    assert build == "None" and "PyPI's default build is installed instead" in output
    assert installed("auto", None)[0] == "cpu"
    build, output = installed("auto", 550, "unreachable")
    assert build == "cpu" and "the installed cpu build stays" in output
    assert installed("auto", 580)[0] == "cu130"
    assert installed("cuda", 550)[0] == "cu126"
    build, output = installed("cu999", 550)
    assert build is None and "the cu999 build of PyTorch 2.13.0 is not available" in output


@pytest.mark.parametrize(
    ("gpus", "build"),
    [
        (None, "cpu"),
        (NvidiaGpus(580, (7.5, 12.0)), "cu132"),
        (NvidiaGpus(580, (8.0,)), "cu128"),  # this driver cannot compile the PTX of CUDA 13.2
        (NvidiaGpus(595, (8.0,)), "cu132"),
        (NvidiaGpus(580, (8.6, 6.1)), "cu128"),
        (NvidiaGpus(591), "cu128"),
        (NvidiaGpus(570, (12.0,)), "cu128"),
        (NvidiaGpus(525, (8.6, 8.9)), "cu128"),
        (NvidiaGpus(565, (7.5,)), "cpu"),
        (NvidiaGpus(520, (8.6,)), "cpu"),
        (NvidiaGpus(570, (3.7,)), "cpu"),
    ],
)
def test_the_build_of_llama_cpp_suits_driver_and_gpus(gpus, build):
    assert install.choose_llama_build(gpus, "cu130")[0] == build
    assert install.choose_llama_build(gpus, "cu126")[0] == build.replace("cu132", "cu128")


@pytest.mark.parametrize(
    ("arguments", "has_gpu", "installed", "expected"),
    [
        ("--extras finetune", True, None, True),
        ("--extras finetune", False, None, False),
        ("--extras finetune,llama", False, None, True),
        ("--llama vulkan", False, None, True),
        ("", False, "cpu", True),
        ("--llama none", True, None, False),
        ("--torch cpu", True, None, False),
        ("--torch none", True, None, False),
    ],
)
def test_a_machine_with_a_gpu_gets_llama_cpp_by_default(monkeypatch, arguments, has_gpu, installed, expected):
    monkeypatch.setattr(install, "find_nvidia_gpus", lambda: NvidiaGpus(580) if has_gpu else None)
    monkeypatch.setattr(install, "installed_llama_build", lambda: installed)
    assert install.wants_llama(install.parse_arguments(arguments.split())) == expected


def write_llama_wheel(index, library, *, version="1.0", import_error=""):
    """Publish a wheel whose extension links `library`, with its hash in the index. Return the wheel's path."""
    folder = index / "xllamacpp"
    folder.mkdir(parents=True, exist_ok=True)
    link = ["cc", "-shared", "-nostdlib", "-Wl,--no-as-needed"]
    subprocess.run([*link, f"-Wl,-soname,{library}", "-x", "c", os.devnull, "-o", library], cwd=folder, check=True)
    subprocess.run([*link, library, "-o", "extension"], cwd=folder, check=True)
    path = folder / f"xllamacpp-{version}-py3-none-any.whl"
    info = f"xllamacpp-{version}.dist-info"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.write(folder / "extension", "xllamacpp/xllamacpp.abi3.so")
        wheel.writestr("xllamacpp/__init__.py", import_error and f"raise ImportError({import_error!r})")
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: xllamacpp\nVersion: {version}\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "".join(f"{name},,\n" for name in [*wheel.namelist(), f"{info}/RECORD"]))
    with (folder / "index.html").open("a") as page:
        page.write(f'<!DOCTYPE html><a href="{path.name}#sha256={hashlib.sha256(path.read_bytes()).hexdigest()}">w</a>')
    return path


@pytest.mark.long
def test_a_cuda_build_of_llama_cpp_loads_with_the_libraries_of_pytorch(tmp_path, monkeypatch):
    library = "libcublas.so.99"  # no installed toolkit has this version
    wheel = write_llama_wheel(tmp_path / "index", library)
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    (tmp_path / "xllamacpp/__init__.py").write_text("import ctypes; ctypes.CDLL(__path__[0] + '/xllamacpp.abi3.so')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    assert library in install.llama_import_error()
    os.renames(wheel.with_name(library), tmp_path / "nvidia/cu99/lib" / library)
    assert install.llama_import_error() == ""
    script = "from cyxnode.extensions.serving.backends.llama_cpp.startup import import_library; import_library()"
    subprocess.run([sys.executable, "-c", script], check=True, timeout=HANG_S)


@pytest.mark.slow
@pytest.mark.long
def test_pip_installs_a_gpu_build_of_llama_cpp_or_falls_back_to_the_cpu_build(tmp_path):
    write_llama_wheel(tmp_path / "pypi", "libgomp.so.1")
    write_llama_wheel(tmp_path / "gpu/cu128", "libcudart-c3a75b33.so.12.8.90", import_error="no libcuda.so.1")
    for version in "1.0", "2.0":
        write_llama_wheel(tmp_path / "gpu/cu132", "libcudart.so.13", version=version)
    write_llama_wheel(tmp_path / "gpu/vulkan", "libvulkan.so.1", import_error="no libvulkan.so.1")
    altered = write_llama_wheel(tmp_path / "altered/cu132", "libcudart.so.13")
    altered.write_bytes(altered.read_bytes() + b" ")
    variables = create_environment(tmp_path)

    def installed(choice, driver, index="gpu", version="1.0"):
        program(tmp_path, "nvidia-smi", f"echo '{driver}.1, 8.6'" if driver else "exit 9")
        call = f"i.install_llama({choice!r}, {version!r}, {(tmp_path / index).as_uri()!r})"
        script = f"import install as i; {call}; print(i.installed_llama_build(), i.metadata.version('xllamacpp'))"
        command = [tmp_path / "venv/bin/python", "-c", script]
        process = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=HANG_S)
        return process.stdout.splitlines()[-1] if process.returncode == 0 else None, process.stderr

    for index in "unreachable", "altered":
        build, errors = installed("auto", 580, index)
        assert build == "cpu 1.0" and "Models will run on the CPU" in errors and "--llama cu132" in errors
    build, errors = installed("auto", 550)
    assert build == "cpu 1.0" and "does not load here: no libcuda.so.1" in errors
    assert installed("auto", 580) == ("cu132 1.0", "")
    assert installed("auto", None, "unreachable") == ("cu132 1.0", "")
    assert installed("auto", None, version="2.0") == ("cu132 2.0", "")
    assert installed("cu128", None)[0] == "cu128 1.0"
    build, errors = installed("vulkan", None)
    assert build == "vulkan 1.0" and "install -y libvulkan1" in errors
    variables["PIP_EXTRA_INDEX_URL"] = variables["PIP_INDEX_URL"]
    build, errors = installed("cu132", 580, "unreachable")
    assert build is None and "--llama-index URL" in errors


@pytest.mark.parametrize("code", [0, 1])
def test_pip_shows_its_long_steps_and_why_it_failed(tmp_path, capfd, code):
    pip_lines = [
        "Requirement already satisfied: trio",
        "  Downloading msgpack-1.1.whl (426 kB)",
        "  Downloading cudnn-9.whl (706.8 MB)",
        "Installing collected packages: msgpack, cudnn",
        "The conflict is caused by:",
    ]
    program(tmp_path, "python", "".join(f"echo '{line}'\n" for line in pip_lines) + f"exit {code}")
    assert install.pip_install("cudnn", python=str(tmp_path / "python")) == (not code)
    progress_lines = ["  Downloading cudnn-9.whl (706.8 MB)", "  Installing 2 packages"]
    assert capfd.readouterr().out.splitlines() == progress_lines + [pip_lines[1], pip_lines[4]] * code


def test_sources_are_paths_and_urls_and_never_names(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "clone").mkdir()
    (tmp_path / "clone" / "pyproject.toml").touch()
    assert install.pip_source("clone") == str(tmp_path / "clone")
    assert install.pip_source("https://example.org/a.git@v1") == "git+https://example.org/a.git@v1"
    assert install.pip_source("git+file:///a") == "git+file:///a"
    for source in "cyxnode", "missing.whl", ".":
        with pytest.raises(InstallError, match="is not a checkout, a wheel or a URL"):
            install.pip_source(source)


def test_a_folder_of_other_files_does_not_become_an_environment(tmp_path):
    (tmp_path / "notes.txt").touch()
    with pytest.raises(InstallError, match="is not a virtual environment"):
        install.create_environment(tmp_path, None)
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]


def test_on_windows_the_environment_is_found_and_commands_are_quoted_for_its_shell(tmp_path, monkeypatch):
    (tmp_path / "Scripts").mkdir()
    program(tmp_path / "Scripts", "python.exe", "echo 3.13")
    monkeypatch.setattr(install, "sys", SimpleNamespace(platform="win32"))
    assert install.create_environment(tmp_path, None) == str(tmp_path / "Scripts" / "python.exe")
    assert install.shell_line(r"C:\My Files\python.exe", r"C:\a") == r'"C:\My Files\python.exe" C:\a'


def test_an_environment_of_another_python_is_not_used_in_place_of_the_chosen_one(tmp_path):
    (tmp_path / "bin").mkdir()
    program(tmp_path / "bin", "python", "echo 3.13")
    program(tmp_path, "python3.12", "echo 3.12")
    with pytest.raises(InstallError, match=r"has Python 3\.13"):
        install.create_environment(tmp_path, str(tmp_path / "python3.12"))


@pytest.mark.parametrize(("running", "expected"), [("3.12", "3.12"), ("3.15", "3.14"), ("3.10", "3.14")])
def test_another_python_is_taken_only_if_this_one_is_unsupported(tmp_path, monkeypatch, running, expected):
    for version in "3.10", "3.12", "3.14", "3.15":
        program(tmp_path, f"python{version}", f"echo {version}")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "executable", f"python{running}")
    assert install.choose_python(None) == f"python{expected}"


@pytest.mark.parametrize("chosen", [None, "python3"])
@pytest.mark.parametrize(
    ("script", "problem"),
    [
        ("echo 3.9", "3.9 is too old"),
        ("echo 3.15", "3.15 is too new"),
        ("echo 3.14t", "free-threaded"),
        ("exit 1", "does not run"),
    ],
)
def test_an_unsupported_python_is_refused_before_anything_is_created(tmp_path, monkeypatch, chosen, script, problem):
    program(tmp_path, "python3", script)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "executable", "python3")
    with pytest.raises(InstallError, match=rf"{problem}.*Python 3\.11 to 3\.14"):
        install.create_environment(tmp_path / "venv", chosen)
    assert not (tmp_path / "venv").exists()


@pytest.mark.parametrize(
    ("manager", "user", "command"),
    [
        ("apt-get", 0, "apt-get update && apt-get install -y a"),
        ("apt-get", 1000, "sudo apt-get update && sudo apt-get install -y a"),
        ("dnf", 1000, "sudo dnf install -y b"),
        ("pacman", 1000, "sudo pacman -S --needed a"),
    ],
)
def test_system_packages_are_installed_with_the_manager_that_is_here(tmp_path, monkeypatch, manager, user, command):
    program(tmp_path, manager, "")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert install.system_install_command("a", "b") == command


def test_the_hint_for_an_extra_runs_this_installer_and_leaves_pytorch_alone():
    words = shlex.split(hints.extra_command("llama"))
    assert words[:3] == [sys.executable, "-m", "cyxnode.install"]
    options = install.parse_arguments(words[3:])
    assert (options.extras, options.torch) == (["llama"], "none") and install.wants_llama(options)


@pytest.mark.parametrize("version", ["2.7.1", "2.12", "2.12.0+cpu", "2.13.0.dev20260101", "2.20.0", "3.0.0"])
def test_bounds_are_read_as_pip_reads_them(version):
    for text in "a>=2.12", "a<3,>=2.12.0", "a==2.12", "a>=2.8; python_version < '2'":
        assert install.satisfies(version, text) == Requirement(text).specifier.contains(version, prereleases=True)


@pytest.mark.slow
def test_a_pytorch_that_is_too_old_is_replaced_by_the_tested_one_or_the_installer_fails(tmp_path):
    installation = StandInInstallation(tmp_path)
    files = {"torch/version.py": "cuda = '12.6'"}
    installation.unpack(write_wheel(tmp_path, "torch", "2.7.1+cu126", files))
    write_wheel(tmp_path / "index", "torch", "2.16.0")
    assert "cyxnode needs torch>=2.12" in installation.run("--torch", "none", code=2)
    assert "choose another --torch" in installation.run("--torch-index", tmp_path.as_uri(), code=2)
    write_wheel(tmp_path / "index", "torch", "2.13.0+cu126", files)
    installation.run("--torch-index", tmp_path.as_uri(), "--llama", "none")
    assert installation.versions()["torch"] == "2.13.0+cu126"


@pytest.mark.slow
@pytest.mark.parametrize(("setting", "expected"), [("", {"torch/version", "beta/module"}), ("compile = false", set())])
def test_new_packages_have_bytecode_unless_pip_is_told_otherwise(tmp_path, setting, expected):
    installation = StandInInstallation(tmp_path / "tests")
    del installation.variables["PIP_COMPILE"]
    installation.variables["PIP_CONFIG_FILE"] = tmp_path / "pip.conf"
    (tmp_path / "pip.conf").write_text(f"[install]\n{setting}\n")
    shutil.rmtree(installation.packages / "beta-1.0.dist-info")
    index = installation.variables["PIP_FIND_LINKS"]
    write_wheel(index, "torch", "2.13.0+cpu", {"torch/version.py": "cuda = None"})
    write_wheel(index, "beta", "1.0", {"beta/broken.py": "(", "beta/module.py": ""})
    installation.run("--torch", "cpu", "--extras", "data")
    modules = ("torch/version", "beta/broken", "beta/module")
    assert {name for name in modules if has_bytecode(installation.packages / f"{name}.py")} == expected


def has_bytecode(source):
    return os.path.exists(cache_from_source(source))


@pytest.mark.parametrize(
    "line", ["--purge", "--uninstall --update", "--uninstall --extras data", "--update --editable"]
)
def test_options_that_contradict_each_other_are_refused(line):
    with pytest.raises(SystemExit, match="2"):
        install.parse_arguments(line.split())


def test_markers_of_an_extra_survive():
    assert "nvidia-cuda-nvrtc>=13; (sys_platform == 'linux')" in install.requirements("cyxnode", "dev")


@pytest.mark.slow
def test_an_environment_gets_pip_without_ensurepip(tmp_path, monkeypatch):
    (tmp_path / "ensurepip.py").write_text("raise ImportError")
    with zipfile.ZipFile(tmp_path / "pip-99-py3-none-any.whl", "w") as wheel:
        wheel.writestr("pip/__main__.py", "print('pip 99')")
        wheel.writestr("pip-99.dist-info/METADATA", "Metadata-Version: 2.1\nName: pip\nVersion: 99\n")
        wheel.writestr("pip-99.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("pip-99.dist-info/RECORD", "")
    variables = {"PYTHONPATH": tmp_path, "PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": 1, "PIP_FIND_LINKS": tmp_path}
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    python = install.create_environment(tmp_path / "env", None)
    assert subprocess.check_output([python, "-m", "pip"], text=True) == "pip 99\n"
    assert (tmp_path / "env" / install.ENVIRONMENT_MARKER).exists()

    (tmp_path / "pip.py").write_text("raise ImportError")
    with pytest.raises(InstallError, match="cannot create virtual environments"):
        install.create_environment(tmp_path / "other", None)


def test_make_studio_prints_the_closing_hint_once(monkeypatch, capsys):
    command = ["make", "--dry-run", "--always-make", "studio"]
    recipe = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True)
    (extras_line,) = (line for line in recipe.splitlines() if "cyxnode.install" in line)
    monkeypatch.setattr(install, "complete_environment", lambda _: None)
    for arguments in ([], extras_line.partition("cyxnode.install")[2].split()):
        monkeypatch.setattr("sys.argv", ["install.py", *arguments])
        install.main()
    assert capsys.readouterr().out.count("Try:") == 1
