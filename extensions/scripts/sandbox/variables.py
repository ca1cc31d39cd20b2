"""The environment variables of a script. They are built from nothing, so that none of the owner's can leak.

`CUDA_VISIBLE_DEVICES` has indices from 0, because vLLM fails on UUIDs. Under WSL2, a job that has only some of the GPUs
gets UUIDs. If the driver's NCCL needs the device files of all GPUs, it works only in a job that has them all.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

from ....executor.device.gpus import gpu_minors
from ....executor.sandbox.sandbox import gpu_variables
from ..ports import ScriptLaunch
from .inside import CACHE, HOME, JOB_ENVIRONMENT
from .mounts import CERTIFICATES, NODE_PROGRAMS

_SYSTEM_PATH = "/usr/local/cuda/bin:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin:/usr/lib/wsl/lib"
_CERTIFICATE_VARIABLES = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "PIP_CERT", "GIT_SSL_CAINFO")
_FIXED_VARIABLES = {
    "HOME": HOME,
    "USER": "job",
    "LOGNAME": "job",
    "SHELL": "/bin/bash",
    "LANG": "C.UTF-8",
    "TERM": "xterm",
    "PAGER": "cat",  # Nobody could press a key.
    "PATH": f"{JOB_ENVIRONMENT}/bin:{NODE_PROGRAMS}:{HOME}/.local/bin:{_SYSTEM_PATH}",
    "VIRTUAL_ENV": JOB_ENVIRONMENT,
    "PYTHONUNBUFFERED": "1",
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    "PIP_NO_INPUT": "1",
    "UV_LINK_MODE": "copy",  # The cache is another mount.
    "UV_PYTHON_INSTALL_DIR": f"{CACHE}/python",
    # uv would first try a host of its own, which the node does not allow by default.
    "UV_PYTHON_INSTALL_MIRROR": "https://github.com/astral-sh/python-build-standalone/releases/download",
    "XDG_CACHE_HOME": CACHE,  # Hugging Face, torch.hub, pip and uv
    "HF_TOKEN_PATH": f"{HOME}/.huggingface/token",  # A login must not outlive its job in the cache.
    "HF_UPDATE_DOWNLOAD_COUNTS": "0",  # The proxy would refuse this counter of `datasets`, and the log name its host.
    "TRITON_CACHE_DIR": f"{CACHE}/triton",
    "TORCHINDUCTOR_CACHE_DIR": f"{CACHE}/inductor",
    "CUDA_CACHE_PATH": f"{CACHE}/cuda",
    "no_proxy": "localhost,127.0.0.1",
    "NO_PROXY": "localhost,127.0.0.1",
}


def script_variables(launch: ScriptLaunch, cores: Collection[int]) -> dict[str, str]:
    """Return a script's variables, without its secrets and without the proxy's address, which the supervisor adds."""
    variables = _FIXED_VARIABLES | dict.fromkeys(_CERTIFICATE_VARIABLES, CERTIFICATES)
    if gpus := [slot.gpu_id for slot in launch.slots if slot.kind == "cuda"]:
        variables |= gpu_variables()
        variables |= {"CUDA_VISIBLE_DEVICES": _visible_devices(gpus)} if all(gpus) else {}
    if len(cores) < (os.cpu_count() or 0):  # Some libraries would start a thread for each core of the machine.
        variables["OMP_NUM_THREADS"] = str(len({_physical_core(core) for core in cores}))
    return variables | dict(launch.order.variables) | {"CYXNODE_RESTARTS": str(launch.restarts)}


def _visible_devices(gpus: list[str]) -> str:
    """Return indices if the sandbox has only the job's GPUs, because some libraries, such as vLLM, fail on UUIDs.

    CUDA counts the GPUs whose device files it finds, as in a container. Under WSL2 one file serves all GPUs, and only
    a UUID is sure to mean the job's own.
    """
    minors = gpu_minors()
    sees_no_others = set(gpus) == set(minors) or None not in map(minors.get, gpus)
    return ",".join(map(str, range(len(set(gpus)))) if sees_no_others else gpus)


def _physical_core(core: int) -> str:
    try:
        return Path(f"/sys/devices/system/cpu/cpu{core}/topology/thread_siblings_list").read_text()
    except OSError:
        return str(core)
