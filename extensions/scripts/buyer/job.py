"""`ScriptJob`, which describes a program and its folder, and the request that is made from it."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from datetime import timedelta
from os import PathLike
from pathlib import Path
from typing import ClassVar

from msgspec import UNSET, structs

from ....client.requester.extension import ExtensionJob
from ....common.files import default_home, make_home
from ....common.screen import print_notes
from ....common.text import plain, size_text
from ....protocol import stored
from ....protocol.envelope import codec
from ....protocol.envelope.cid import cid_of
from ....protocol.errors import LocalError, file_errors
from ....protocol.lent_mounts import LentMount
from ....protocol.limits import scripts as limits
from ....protocol.limits.compute import GPUS_MAX
from ....protocol.limits.data import STORED_MAX_BYTES
from ....protocol.limits.shared import SPEC_MAX_BYTES
from ....protocol.order import ScriptOrder, encode_order
from ....protocol.scripts import Continuation, UploadDetails
from ....scheduler.buyer.request import JobRequest, in_mb
from ....scheduler.buyer.terms import JobTerms, parse_duration
from .dependencies import (
    add_lock_files,
    check_dependencies,
    check_dependencies_are_sent,
    dependency_files,
    requirement_lines,
)
from .edits import times_by_content
from .entry_point import entry_point
from .git_snapshot import git_snapshot
from .hosts import host_warnings
from .ignoring import parse_patterns
from .keys import has_home_key, is_identity
from .leaks import check_command, check_files
from .lent_paths import add_mount_points, hiding_patterns, lent_mounts
from .packing import PackedFolder, pack_folder
from .place import Place, current_folder, is_personal
from .preflight import check_inputs, check_program, input_values, missing_files
from .program import Program, find_program
from .recipe import EarlierJob, Recipe
from .request import script_request
from .script_command import COMMIT_VARIABLE
from .selection import IGNORED, SECRETS, UNNAMED, Selection, exclude_option
from .sources import read_sources
from .tokens import is_secret
from .typed_paths import excluded_patterns, included_path, package_from_top
from .unprovided import unprovided_warnings
from .variables import Variables, check_text, read_variables, separate_secrets

PATHS_SHOWN_MAX = 5
_HOW_TO_SEND = dict.fromkeys((IGNORED, SECRETS, UNNAMED), "; to send one, name it with --include")
_SIZE = re.compile(r"(?i)([0-9]{1,6}(?:\.[0-9]{1,3})?) ?([MG])(I?)B?")


@dataclass(frozen=True, slots=True)
class ScriptJob(ExtensionJob):
    """A script, a notebook or a command that runs with its folder on a member's node. It is not verified.

    `script` is a path or a program's name, and `args` are its arguments. `folder` is uploaded, by default the script's
    git repository or else its folder; `include` adds ignored paths and `exclude` takes patterns as in
    .gitignore. `lent` names folders that a node lends, as "NAME" for /lent/NAME or as "NAME=PATH".
    `packages` are installed first. `env` and `secrets` are a dict, or a list of names whose values come
    from this process's environment. A variable that holds a token is a secret too, and a job with secrets runs only at
    a member whom you have accepted or name with `node`. `timeout` is a duration such as "2h", and `vram` a size such as
    "12G". With `restart`, the script is started again after a pause or a crash of the node. An upload above 1 GB or
    20,000 files needs `allow_large_upload`.
    """

    _COMMAND: ClassVar[tuple[str, ...]] = ("submit", "script")

    script: str | PathLike[str]
    args: Sequence[str | PathLike[str]] = ()
    _: KW_ONLY
    folder: str | PathLike[str] | None = None
    include: Sequence[str] = ()
    exclude: Sequence[str] = ()
    lent: Sequence[str] = ()
    packages: Sequence[str] = ()
    env: Variables = field(default=(), repr=False)
    env_file: str | PathLike[str] | None = None
    secrets: Variables = field(default=(), repr=False)
    secrets_file: str | PathLike[str] | None = None
    timeout: str | timedelta | None = None
    restart: bool = False
    vram: str | None = None
    gpus: int | None = None
    allow_large_upload: bool = False

    def _request(self, terms: JobTerms, identity: Path, *, is_estimate: bool = False) -> JobRequest:
        return script_job_request(self, terms, identity, is_estimate=is_estimate)


@dataclass(frozen=True, slots=True)
class CheckedScript:
    """A script job whose settings are valid and whose files are chosen, but not read yet."""

    program: Program
    order: ScriptOrder  # without its blobs
    terms: JobTerms
    secrets: dict[str, str] = field(repr=False)
    selection: Selection
    warnings: tuple[str, ...] = ()  # of what may fail on the worker
    recipe: Recipe | None = None
    continues: EarlierJob | None = None

    @property
    def commit(self) -> str | None:
        return dict(self.order.variables).get(COMMIT_VARIABLE)

    @property
    def package_sources(self) -> list[str]:
        """The places in the upload that name packages."""
        files = dependency_files(self.program, self.order.command[len(self.program.words) :], self.selection)
        return ["inline metadata"] * self.program.has_metadata + files

    @property
    def upload_bytes(self) -> int:
        return sum(self.selection.sizes.values())

    @property
    def is_large(self) -> bool:
        return self.selection.is_large

    def upload_text(self) -> str:
        """Say how much is sent, and which of the folder's entries are the largest."""
        count = len(self.selection.sizes)
        totals = dict[str, int]()
        for path, size in self.selection.sizes.items():
            name = "".join(path.partition("/")[:2])
            totals[name] = totals.get(name, 0) + size
        largest = [f"{name} ({size_text(totals[name])})" for name in sorted(totals, key=lambda name: -totals[name])]
        text = f"{count:,} file{'s' * (count != 1)}, {size_text(self.upload_bytes)}, from {self.program.folder}"
        return plain(f"{text}: {shortened_list(largest)}" if largest else text)

    def notes(self) -> list[str]:
        """Say where the job starts, what is left out, and what may fail on the worker."""
        paths_by_reason = dict[str, list[str]]()
        sent_folders = self.selection.sent_folders()
        for path, reason in self.selection.left_out.items():
            is_partly_sent = path in sent_folders
            paths_by_reason.setdefault(reason, []).append(f"the rest of {path}" if is_partly_sent else path)
        start = self.program.start
        notes = [f"the job starts in {start}/, and its result's paths begin at the top of the upload"] if start else []
        notes += [
            f"the job asks for the lent folder {mount.name}, to read it at {mount.place}"
            + "; nothing there is sent" * bool(mount.path)
            for mount in self.order.lent or ()
        ]
        if self.selection.named_inputs:
            notes.append(f"sent because the command names it: {shortened_list(self.selection.named_inputs)}")
        notes += [
            f"not sent ({reason}): {shortened_list(paths)}{_HOW_TO_SEND.get(reason, '')}"
            for reason, paths in sorted(paths_by_reason.items())
        ]
        return [plain(note) for note in (*notes, *self.warnings)]

    def large_upload_error(self, fix: str) -> LocalError:
        return LocalError(f"the upload is large: {self.upload_text()}", field="folder", fix=fix)

    def request(self, identity: Path) -> JobRequest:
        """Read the files, and return the job's request. `identity` is the buyer's folder. Raises LocalError."""
        with file_errors(identity, field="home", fix="make it writable"):
            make_home(identity.parent)
            identity.mkdir(mode=0o700, exist_ok=True)
        executables = [self.program.executable] if self.program.executable else []
        submitted_ns = time.time_ns()
        packed = pack_folder(self.selection, identity, executables)
        digests = b"".join(packed.digests)
        recipe = self.recipe and structs.replace(self.recipe, submitted_ns=submitted_ns, file_digests=digests)
        details = codec.encode(_upload_details(packed, self.continues))
        blobs = {**packed.blobs, cid_of(details): details}
        contents = tuple(cid for cid in blobs if cid != packed.manifest)
        order = structs.replace(self.order, manifest=packed.manifest, contents=contents)
        if len(encode_order(order)) + sum(len(value.encode()) for value in self.secrets.values()) > SPEC_MAX_BYTES:
            raise LocalError("the arguments and variables are too long", field="args", fix="put them into a file")
        request = script_request(order, blobs, self.terms, self.secrets)
        return replace(request, recipe=stored.encode(recipe) if recipe else b"")


def _upload_details(packed: PackedFolder, earlier: EarlierJob | None) -> UploadDetails:
    if earlier is None:
        return UploadDetails(modified_ns=packed.modified_ns)
    times = packed.modified_ns
    if earlier.file_digests is not None:
        times = times_by_content(times, packed.digests, earlier.file_digests, earlier.submitted_ns)
    return UploadDetails(modified_ns=times, continues=Continuation(job=earlier.job, submitted_ns=earlier.submitted_ns))


def shortened_list(texts: Sequence[str]) -> str:
    more = f" and {len(texts) - PATHS_SHOWN_MAX:,} more" if len(texts) > PATHS_SHOWN_MAX else ""
    return ", ".join(texts[:PATHS_SHOWN_MAX]) + more


def check_script(
    job: ScriptJob,
    terms: JobTerms,
    home: Path,
    *,
    secret_env_file: Path | None = None,
    place: Place | None = None,
    continues: bool = False,
) -> CheckedScript:
    """Check a job's settings, and choose its files. `home` is the cyxnode home. Raises LocalError.

    `secret_env_file` is the file of variables from which a rerun has read secrets, and `place` that of the job which it
    repeats. A job that `continues` another also has that one's files.
    """
    if isinstance(job.args, str):
        raise LocalError("is one string", field="args", fix='give a list, such as ["--lr", "1e-4"]')
    arguments = _texts(job.args, "args")
    packages = _texts(job.packages, "packages", limits.VARIABLES_MAX)
    file_variables = read_variables((), _path_of(job.env_file), "env")
    if any(map(is_secret, file_variables, file_variables.values())):
        secret_env_file = _path_of(job.env_file)
    variables, secrets = separate_secrets(
        read_variables(file_variables | read_variables(job.env, None, "env"), None, "env"),
        read_variables(job.secrets, _path_of(job.secrets_file), "secret"),
    )
    check_command((os.fspath(job.script), *arguments), packages, secrets)  # before any error quotes one of them
    program = find_program(os.fspath(job.script), _path_of(job.folder), place)
    if arguments and program.runs == "notebook":
        raise LocalError("a notebook takes none", field="args", fix="pass values with --env, and read os.environ")
    for package in packages:
        if not package.strip() or package.lstrip().startswith("-") or not package.isprintable():
            fix = "give one requirement, such as trl or 'transformers<5'; options belong in requirements.txt"
            raise LocalError(f"{package!r:.80} is not a package", field="packages", fix=fix)
    if job.gpus is not None and not (type(job.gpus) is int and 1 <= job.gpus <= GPUS_MAX):
        raise LocalError(f"{job.gpus!r:.60} is not allowed", field="gpus", fix=f"a whole number from 1 to {GPUS_MAX}")
    time_limit_s = limits.TIME_LIMIT_DEFAULT_S
    if job.timeout is not None:
        examples = f"{limits.TIME_LIMIT_MAX_S // 86_400}d, such as 30m or 2h"
        time_limit_s = parse_duration(limits.TIME_LIMIT_MAX_S, examples, "timeout", job.timeout)
    recipe = Recipe(
        directory=os.fsencode(current_folder()),
        upload=os.fsencode(program.folder),
        start=program.start,
        script=os.fsencode(job.script),
        args=arguments,
        folder=None if job.folder is None else os.fsencode(job.folder),
        include=_texts(job.include, "include"),
        exclude=_texts(job.exclude, "exclude"),
        lent=_texts(job.lent, "lent"),
        packages=packages,
        variables=dict(variables),
        secret_names=tuple(secrets),
        secrets_file=None if job.secrets_file is None else os.fsencode(job.secrets_file),
        secret_env_file=None if secret_env_file is None else os.fsencode(secret_env_file),
        timeout_s=None if job.timeout is None else time_limit_s,
        restart=bool(job.restart),
        vram=None if job.vram is None else str(job.vram),
        gpus=job.gpus,
        terms=terms,
    )
    terms = _with_device(terms, job)
    packages = tuple(package_from_top(package, program) for package in packages)
    mounts = lent_mounts(recipe.lent, program)
    selection = _select(job, program, arguments, mounts, home)
    if secret_env_file is not None:
        selection.withhold(secret_env_file)
    selection.check_whole()
    _check_file_sizes(selection)
    check_files(selection)
    _texts(arguments, "args", limits.ARGUMENTS_MAX - len(program.words))
    warnings = _find_mistakes(program, arguments, packages, variables | secrets, selection)
    if not continues:
        check_inputs(arguments, selection, program.start)
    commit = _add_git_snapshot(selection)
    if commit and COMMIT_VARIABLE not in variables | secrets and len(variables) < limits.VARIABLES_MAX:
        variables[COMMIT_VARIABLE] = commit
    order = ScriptOrder(
        runs=program.runs,
        command=(*program.words, *arguments),
        start=program.start or UNSET,
        manifest="",
        contents=(),
        packages=packages,
        variables=tuple(variables.items()),
        secret_names=tuple(secrets),
        time_limit_s=time_limit_s,
        restart=bool(job.restart),
        secret=os.urandom(32),
        gpus=job.gpus if job.gpus is not None and job.gpus > 1 else UNSET,
        lent=mounts or UNSET,
    )
    return CheckedScript(program, order, terms, secrets, selection, warnings, recipe)


def script_job_request(job: ScriptJob, terms: JobTerms, identity: Path, *, is_estimate: bool = False) -> JobRequest:
    """Return the request for a job of a Python program, and say on standard error what it sends."""
    checked = check_script(job, terms, identity.parent)
    if checked.is_large and not (job.allow_large_upload or is_estimate):
        raise checked.large_upload_error("pass allow_large_upload=True, or leave files out with exclude")
    if not is_estimate:
        print_notes([f"sending {checked.upload_text()}", *checked.notes()])
    return checked.request(identity)


def _select(
    job: ScriptJob, program: Program, arguments: Sequence[str], mounts: Sequence[LentMount], home: Path
) -> Selection:
    folder = program.folder
    private_paths = {Path(path).resolve() for path in (home, default_home(), job.secrets_file) if path is not None}
    if folder in private_paths or is_identity(folder) or has_home_key(folder):
        raise LocalError(f"{folder} holds your keys", field="folder", fix="move the script into a folder of its own")
    patterns = (*excluded_patterns(_texts(job.exclude, "exclude"), program), *hiding_patterns(mounts))
    selection = Selection(folder, private_paths, parse_patterns(patterns, "exclude"))
    selection.lent_paths = [mount.path for mount in mounts if mount.path]
    if job.folder is None and is_personal(folder):
        selection.wanted_paths = _named_paths(program, arguments)
    selection.add_folder()
    for pattern in _texts(job.include, "include"):
        selection.include(included_path(pattern, program))
    if program.file is not None:
        selection.add_file(program.file)
    for value in input_values(arguments):
        selection.add_input(os.path.join(program.start, value))
    add_lock_files(selection)
    selection.add_inner_links()
    add_mount_points(selection)
    if program.start and not selection.has(program.start):
        selection.add_empty_folder(folder / program.start)
    return selection


def _named_paths(program: Program, arguments: Sequence[str]) -> set[str]:
    """Return the files below a personal folder that the arguments name, and the package that `-m` runs.

    Any other folder needs --include, since a word such as "work" may name one by chance.
    """
    start = program.folder / program.start
    paths = [start / value for value in input_values(arguments) if os.path.isfile(start / value)]
    if (entry := entry_point(program.runs, (*program.words, *arguments))) is not None and entry.kind == "module":
        paths += [start / f"{entry.name}.py", start / entry.name.partition(".")[0]]
    return {
        path.relative_to(program.folder).as_posix()
        for path in map(Path, map(os.path.abspath, paths))
        if program.folder in path.parents and os.path.exists(path) and not is_personal(path)
    }


def _check_file_sizes(selection: Selection) -> None:
    for path in (path for path, size in selection.sizes.items() if size > STORED_MAX_BYTES):
        problem = f"{path} has {size_text(selection.sizes[path])}, and a file may have {size_text(STORED_MAX_BYTES)}"
        fix = f"split it, or leave it out with {exclude_option(path)} and read it from a lent folder"
        raise LocalError(plain(problem), field="folder", fix=plain(fix))


def _find_mistakes(
    program: Program, arguments: Sequence[str], packages: Sequence[str], variables: dict[str, str], selection: Selection
) -> tuple[str, ...]:
    """Return the warnings of a job. Raises LocalError if it is certain to fail."""
    entry = entry_point(program.runs, (*program.words, *arguments), program.start)
    sources = read_sources(entry, program.folder)
    check_dependencies_are_sent(program, arguments, selection)
    paths = dependency_files(program, arguments, selection)
    files = [program.folder / path for path in paths if path.endswith(".txt")]
    requirements = [*packages, *(line for file in files for _, line in requirement_lines(file))]
    return (
        *check_program(entry, sources, selection),
        *check_dependencies(program, paths, selection),
        *unprovided_warnings(program, arguments, packages, sources, selection),
        *host_warnings(sources, arguments, requirements, variables),
        *missing_files(sources, arguments, selection, program.start),
    )


def _add_git_snapshot(selection: Selection) -> str:
    """Add a generated `.git` unless the user has included or excluded the real one. Return the commit, if any."""
    if selection.wanted_paths is not None:  # Git's trees would name every file of a personal folder.
        return ""
    if (snapshot := git_snapshot(selection.folder, selection.sizes)) is None:
        return ""
    fits = len(selection.sizes) + len(selection.empty_folders) + len(snapshot.files) <= limits.INPUT_FILES_MAX
    if fits and not selection.has(".git") and not selection.excluded.match_file(".git/"):
        selection.generated = snapshot.files
        selection.left_out.pop(".git", None)
    return snapshot.commit


def _with_device(terms: JobTerms, job: ScriptJob) -> JobTerms:
    """Return the terms with the GPU that `vram` or `gpus` asks for."""
    if job.vram is None and job.gpus is None:
        return terms
    if terms.device == "cpu":
        raise LocalError("conflicts with vram and gpus", field="required_device", fix="give only one of them")
    if job.vram is None:
        return replace(terms, device="cuda")
    match = _SIZE.fullmatch(str(job.vram).strip())
    if match is None or not float(match[1]):
        raise LocalError(f"{job.vram!r:.60} is not a size", field="vram", fix="give it with its unit, such as 12G")
    unit_bytes = (1_024 if match[3] else 1_000) ** (3 if match[2] in "gG" else 2)
    return replace(terms, device="cuda", min_memory_mb=in_mb(round(float(match[1]) * unit_bytes)))


def _texts(values: Sequence[str | PathLike[str]], field: str, count_max: int = limits.ARGUMENTS_MAX) -> tuple[str, ...]:
    items = [values] if isinstance(values, str | PathLike) else values
    texts = tuple(os.fspath(item) if isinstance(item, PathLike) else item for item in items)
    for number, text in enumerate(texts, 1):
        check_text(text, field, f"the item at position {number}")
    if len(texts) > count_max:
        raise LocalError(f"there are more than {count_max:,}", field=field, fix="put them into a file")
    return texts


def _path_of(path: str | PathLike[str] | None) -> Path | None:
    return None if path is None else Path(path)
