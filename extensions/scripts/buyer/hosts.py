"""Warns of the hosts that a program seems to need, and that a node does not allow by default."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence

from ..sandbox.settings import DEFAULT_HOSTS
from .sources import Source, argument_values

HOSTS_SHOWN_MAX = 4
_URL = re.compile(r"(?:^|[ =+])https?://(?:[^/@\s]*@)?((?:[a-z0-9-]+\.)+[a-z]{2,})(?=[/:]|$)")
_HOSTS_OF_IMPORTS = {
    "comet_ml": "www.comet.com",
    "clearml": "*.clear.ml",
    "kaggle": "*.kaggle.com",
    "kagglehub": "*.kaggle.com",
    "gdown": "drive.google.com",
    "tiktoken": "openaipublic.blob.core.windows.net",
}
_HOSTS_OF_DATA_SETS = {  # of torchvision
    "MNIST": "ossci-datasets.s3.amazonaws.com",
    "CIFAR10": "www.cs.toronto.edu",
    "CIFAR100": "www.cs.toronto.edu",
}


def host_warnings(
    sources: Sequence[Source], arguments: Sequence[str], requirements: Iterable[str], variables: Mapping[str, str]
) -> Iterator[str]:
    """`requirements` are lines that pip gets, and `variables` include the secrets."""
    script = sources[:1]  # A library has many branches that this job does not take.
    values = list(argument_values(arguments))
    packages = {name.partition(".")[0] for source in script for name in source.imports}
    texts = {text for source in script for text in source.texts}
    is_offline = variables.get("WANDB_MODE") in ("offline", "disabled", "dryrun") or "WANDB_DISABLED" in variables
    if "wandb" in {*packages, *values} and not is_offline and "WANDB_BASE_URL" not in variables:
        key = "" if "WANDB_API_KEY" in variables else ", and --secret WANDB_API_KEY"
        needs = _to_allow(["api.wandb.ai"])
        yield f"if the script logs to wandb, it needs {needs}{key}; or add --env WANDB_MODE=offline"
    urls = [*(text for text in (*texts, *values) if text.startswith("http")), *requirements]
    hosts = {host for url in urls for host in _URL.findall(url) if not _is_default(host)}
    hosts |= {host for package, host in _HOSTS_OF_IMPORTS.items() if package in packages}
    for source in script if "torchvision" in packages else ():
        hosts |= {host for name, host in _HOSTS_OF_DATA_SETS.items() if re.search(rf"\b{name}\(", source.code)}
    if hosts:
        yield f"the job may need {_to_allow(sorted(hosts)[:HOSTS_SHOWN_MAX])}"


def _to_allow(hosts: Sequence[str]) -> str:
    command = shlex.join(["cyxnode", "up", *(word for host in hosts for word in ("--add-script-host", host))])
    return f"{', '.join(hosts)}, which the node's owner must allow with `{command}`"


def _is_default(host: str) -> bool:
    return any(f".{host}".endswith("." + pattern.removeprefix("*.")) for pattern in DEFAULT_HOSTS)
