"""Finds the modules without which a script cannot start, for projects that name their packages only in a README.

Only an import at the top level of a file counts, in the script and in the project's modules that it imports so. One in
a function, an `if` or a `try` may be optional. A module's name does not tell its package, and a guess could install a
stranger's code, so only those in a fixed list are installed.

The package is first looked for in the nearest `requirements.txt`.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

from .layers import cached_layer
from .sources import SOURCE_MAX_BYTES, source_files

_SAME_NAMES = """
    accelerate albumentations bitsandbytes click datasets diffusers einops evaluate fire flax ftfy gym gymnasium h5py
    imageio jax jaxtyping joblib kornia librosa lightning lmdb loguru lpips matplotlib ml_collections mlflow nltk numba
    omegaconf optax optuna pandas peft plotly polars pyarrow pycocotools pygame pytorch_lightning regex sacrebleu
    safetensors scipy seaborn sentence_transformers sentencepiece soundfile tabulate tensorboard tensorboardX termcolor
    tiktoken timm tokenizers toml torch_geometric torchaudio torchinfo torchmetrics torchvision tqdm transformers trl
    tyro wandb xgboost yacs
"""
WELL_KNOWN_PACKAGES = {name: name for name in _SAME_NAMES.split()} | {
    "mpl_toolkits": "matplotlib",
    "absl": "absl-py",
    "cv2": "opencv-python-headless",
    "dotenv": "python-dotenv",
    "hydra": "hydra-core",
    "PIL": "pillow",
    "pkg_resources": "setuptools<81",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
    "yaml": "pyyaml",
}
"""The package on PyPI for each module."""

_INSTALLS_PACKAGES = re.compile(r"""pip3?["', ]+install\b|uv +(?:run|sync)\b""")
_TENSORBOARD_VALUE = re.compile(r"(\S+=)?tensorboard")
_TENSORBOARD_USE = re.compile(
    r"""Tensor[Bb]oardLogger\(|tensorboard_log=(?!None)|(report_to|log_with|default)=\[?["']tensorboard["']"""
)
_COMMENT_OR_DOCSTRING = re.compile("|".join((r"#.*", r'"""[\s\S]*?"""', r"'''[\s\S]*?'''")))
_TOP_LEVEL_IMPORT = re.compile(r"(?m)^(?:from +(\.*)([\w.]*) +)?import +(\([^)]*\)|[^;\n]*)")


def entry_scripts(runs: str, command: Sequence[str], start_folder: Path = Path()) -> list[Path]:
    """Return the Python files that a command or its shell script starts, unless that installs packages by itself."""
    if runs != "command":
        return [Path(os.path.normpath(start_folder / command[0]))] if runs == "script" else []
    shell_scripts = [_read(start_folder / word) for word in command[:3] if word.endswith(".sh")]
    text = re.sub(r"(?m)^\s*#.*", "", "\n".join([" ".join(command), *shell_scripts]))
    if _INSTALLS_PACKAGES.search(text):
        return []
    names = []
    for line in text.replace("\\\n", " ").splitlines():
        if start := re.search(r"\b(python[\d.]*|torchrun|accelerate|deepspeed) |^\S+\.py\b", line):
            for module, path in re.findall(r" -m +([\w.]+)|([\w./-]+\.py)\b", line[start.start() :]):
                stems = (f"{root}{module.replace('.', '/')}" for root in ("", "src/"))
                choices = [path] if path else [f"{stem}{end}.py" for stem in stems for end in ("", "/__main__")]
                if name := next(filter(os.path.isfile, map(start_folder.joinpath, choices)), None):
                    names.append(os.path.relpath(name))
                    break  # Later files are its arguments.
    return [Path(name) for name in dict.fromkeys(names) if not name.startswith("..")]


def missing_modules(
    scripts: Sequence[Path], layers: Sequence[str], command: Sequence[str] = (), start_folder: Path = Path()
) -> set[str]:
    """Return the top-level modules that the scripts are certain to import, and that no layer and no file provides.

    TensorBoard counts too if the command or the code asks a library for it, as `--report_to tensorboard` does.
    """
    texts, modules = _follow_imports(scripts, start_folder)
    is_named = any(map(_TENSORBOARD_VALUE.fullmatch, command))
    is_used = any(_TENSORBOARD_USE.search(_code(text)) for text in texts.values() if "oard" in text)
    if scripts and (is_named or (is_used and "tensorboardX" not in {*modules, *provided_modules(layers)})):
        modules.add("tensorboard")
    modules -= sys.stdlib_module_names
    modules -= provided_modules(layers)
    if modules and any("sys.path" in text for text in texts.values()):
        for path in source_files(Path()):
            if path.suffix in (".py", ".so"):
                importable = (part for part in (path, *path.parents) if not (part.parent / "__init__.py").exists())
                modules -= {part.name.partition(".")[0] for part in importable}
    return modules


def provided_modules(layers: Sequence[str]) -> set[str]:
    return {entry.partition(".")[0] for layer in layers for entry in os.listdir(layer)}


def needs_pkg_resources(layers: Sequence[str], node_folders: Sequence[str]) -> bool:
    """Return whether a job's own packages import `pkg_resources`, and lack it. It was part of every environment."""

    def imports_it(layer: str) -> bool:
        command = ["grep", "-rqE", "--include=*.py", "^(import|from) pkg_resources", layer]  # It follows no link.
        return cached_layer(["pkg_resources", layer], lambda _: not subprocess.call(command))

    own_layers = [layer for layer in layers if layer not in node_folders]
    return bool(own_layers) and "pkg_resources" not in provided_modules(layers) and any(map(imports_it, own_layers))


def _follow_imports(scripts: Sequence[Path], start_folder: Path) -> tuple[dict[Path, str], set[str]]:
    """Return the text of the scripts and of the project's files that they import, and the other top-level modules."""
    folders = list(dict.fromkeys([*(script.parent for script in scripts), start_folder, Path()]))
    folders += [folder / "src" for folder in folders]
    find_files = cache(lambda folder, name: list(_module_files(folder, name)))
    modules = set[str]()
    texts = dict[Path, str]()
    pending_files = list(scripts)
    while pending_files:
        file = pending_files.pop()
        if file in texts:
            continue
        texts[file] = _read(file)
        for level, name in _imports(texts[file]):
            roots = list(file.parents)[level - 1 : level] if level else folders
            own_files = [path for root in roots for path in find_files(root, name)]
            pending_files += own_files
            if not level and not own_files:
                modules.add(name.removeprefix("torch.utils.tensorboard").partition(".")[0] or "tensorboard")
    return texts, modules


def _code(text: str) -> str:
    return _COMMENT_OR_DOCSTRING.sub("", text)


def _imports(text: str) -> Iterator[tuple[int, str]]:
    """Yield the number of leading dots and the dotted name of each import at a file's top level, until it runs pip.

    Parsing the files of a large project properly would delay every start by seconds.
    """
    code = _INSTALLS_PACKAGES.split(_code(text), maxsplit=1)[0]
    for dots, module, names in _TOP_LEVEL_IMPORT.findall(code):
        for name in re.findall(r"(?:^|[,(])\s*([\w.*]+)", names):
            yield len(dots), f"{module}.{name}".lstrip(".")


def _module_files(folder: Path, name: str) -> Iterator[Path]:
    """Yield the files in a folder that importing a dotted name executes."""
    for part in filter(None, name.split(".")):
        folder /= part
        yield from filter(os.path.isfile, (folder / "__init__.py", folder.with_name(f"{part}.py")))


def _read(file: Path) -> str:
    is_source = os.path.isfile(file) and os.path.getsize(file) <= SOURCE_MAX_BYTES
    return file.read_text(encoding="utf-8-sig", errors="replace") if is_source else ""
