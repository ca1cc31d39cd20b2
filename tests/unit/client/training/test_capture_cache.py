"""The cache of captures has a hit only if nothing has changed, is bounded, and survives damage and a full disk."""

import errno
import os
import shutil
import stat
import subprocess
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from datetime import date, timedelta
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest

from cyxnode.client.record.describing import prepared_settings
from cyxnode.client.record.repeating import Rerun
from cyxnode.client.training.captures import inputs, store
from cyxnode.client.training.captures.capture import CapturedFinetuning
from cyxnode.client.training.captures.reuse import Captures
from cyxnode.client.training.captures.store import CACHE_FOLDER, CaptureStore
from cyxnode.client.training.finetuning import Finetuning
from cyxnode.common.screen import print_notes
from cyxnode.prepare.datasets.notes import DataWarning, warn
from cyxnode.prepare.finetuning import batches, lora
from cyxnode.prepare.finetuning.adapter_files import SOURCE_KEY, TRAINED_KEY
from cyxnode.prepare.finetuning.settings import TEMPLATE_KEY
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.prepare.spec.late_settings import shaping_settings
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.setting_examples import EXAMPLES
from support.hubs import hub_server
from support.models.tiny_model import conversations, save_tiny_model

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
SPEC = FinetuneSpec(model="tiny", data="chats.jsonl", validation="checks.jsonl", adapter="start")
HUB_SPEC = FinetuneSpec(model="me/tiny", data="chats.jsonl", target_modules="q_proj")
HOME = Path("home")
TODAY = date.today()


class Miss(Exception):
    pass


def refuse_capture():
    raise Miss


def is_hit(spec=SPEC, **options):
    try:
        Finetuning(spec, captures=Captures(HOME, before_capture=refuse_capture), **options)
    except Miss:
        return False
    return True


@pytest.fixture(scope="module")
def first_run(tmp_path_factory):
    """Fill a cache, with the warnings switched off, and return the working directory, its copy and the run."""
    folder = tmp_path_factory.mktemp("inputs")
    tokenize = lora.tokenize_source

    def tokenize_with_messages(source, *arguments):
        warn(source, ["is odd"])
        print_notes([f"{source} is read"])
        return tokenize(source, *arguments)

    with chdir(folder), patch.dict(os.environ, CYXNODE_HOME=str(folder / HOME)):
        save_tiny_model(Path("tiny"), layers=1)
        shutil.copytree("tiny", "hub/me/tiny")
        lines = conversations(12).splitlines(keepends=True)
        Path("chats.jsonl").write_bytes(b"".join(lines[:8]))
        Path("checks.jsonl").write_bytes(b"".join(lines[8:]))
        lora.lora_job("tiny", "chats.jsonl", FinetuneSpec(target_modules="k_proj"), {})[0].model.save_pretrained(
            "start"
        )
        with patch.object(lora, "tokenize_source", tokenize_with_messages), warnings.catch_warnings(action="ignore"):
            finetuning = Finetuning(SPEC, captures=Captures(HOME))
    return folder, shutil.copytree(folder, tmp_path_factory.mktemp("copy") / "inputs"), finetuning


@pytest.fixture(autouse=True)
def _as_after_the_first_run(first_run, monkeypatch):
    folder, copy, _ = first_run
    shutil.rmtree(folder)
    shutil.copytree(copy, folder)
    monkeypatch.chdir(folder)
    monkeypatch.setenv("CYXNODE_HOME", str(folder / HOME))


def cached_files():
    return sorted((HOME / CACHE_FOLDER).iterdir())


def change_one_byte(path):
    """Change a file's content, and keep its size and its times."""
    status = path.stat()
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def test_the_same_command_and_its_rerun_from_another_directory_are_hits(first_run, monkeypatch):
    os.utime("chats.jsonl", (0, 0))
    assert is_hit(SPEC.updated({"lr": 0.5, "run_name": "second", "max_cost": "1", "output": "out"}))
    rerun = Rerun.of(prepared_settings(first_run[2].job, JobTerms()), {"lr": 0.5})
    captures = Captures(HOME.absolute(), before_capture=refuse_capture)
    monkeypatch.chdir("hub")
    assert rerun.differing_inputs(Finetuning(rerun.spec, captures=captures).job.order) == []


def test_a_hit_has_the_notes_and_warnings_of_the_capture(first_run, capsys):
    with pytest.warns(DataWarning) as caught:
        job = Finetuning(SPEC, captures=Captures(HOME, before_capture=refuse_capture)).job
    assert [str(warning.message) for warning in caught] == ["chats.jsonl: is odd", "checks.jsonl: is odd"]
    assert capsys.readouterr().err == "note: chats.jsonl is read\nnote: checks.jsonl is read\n"
    fresh = first_run[2].job
    assert job.notes and job.preview and job.trained_keys
    assert (job.notes, job.preview, job.trained_keys) == (fresh.notes, fresh.preview, fresh.trained_keys)


def test_a_warning_that_is_an_error_stops_a_capture_and_a_hit(monkeypatch):
    monkeypatch.setattr(lora, "tokenize_source", lambda source, *_: warn(source, ["is odd"]))
    for home in (None, HOME):
        with warnings.catch_warnings(action="error", category=DataWarning), pytest.raises(DataWarning):
            Finetuning(SPEC, captures=Captures(home))


@pytest.mark.parametrize(
    "name",
    [
        "chats.jsonl",
        "checks.jsonl",
        "tiny/model.safetensors",
        "tiny/config.json",
        "tiny/tokenizer.json",
        "tiny/chat_template.jinja",
        "start/adapter_model.safetensors",
        "start/adapter_config.json",
    ],
)
def test_one_changed_byte_of_an_input_is_a_miss(name):
    assert is_hit()
    change_one_byte(Path(name))
    assert not is_hit()


def test_each_setting_that_is_not_late_is_a_miss():
    shutil.copytree("tiny", "other")
    shutil.copytree("start", "other_start")
    shutil.copy("chats.jsonl", "chats.json")
    examples = EXAMPLES | {"model": "other", "adapter": "other_start", "data": "chats.json", "validation": 0.5}
    changes = {name: {name: examples[name]} for name in FinetuneSpec.settings()}
    shaping = {name for name in changes if name in shaping_settings(FinetuneSpec(**changes[name]))}
    assert shaping >= {"rank", "seed", "epochs", "max_length", "memory_mb", "required_device", "optimizer", "precision"}
    assert [name for name in shaping if is_hit(SPEC.updated(changes[name]))] == []


@pytest.mark.parametrize("name", ["HF_ENDPOINT", "TORCH_LOGS", "TRANSFORMERS_OFFLINE", "CYXNODE_HOME"])
def test_a_variable_of_the_libraries_is_a_miss(name, monkeypatch):
    monkeypatch.setenv("UNRELATED", "1")
    assert is_hit()
    monkeypatch.setenv(name, "other")
    assert not is_hit()


def test_other_code_and_other_libraries_have_other_keys(tmp_path, monkeypatch):
    def code_hash():
        for path in tmp_path.rglob("*"):
            os.utime(path, (0, 0))
        return inputs._installed_code.__wrapped__()

    (module := tmp_path / "prepare" / "rows.py").parent.mkdir()
    module.write_text("a = 1")
    (package := tmp_path / "peft-1.0.dist-info").mkdir()
    monkeypatch.setattr(inputs, "_PACKAGE", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    hashes = [code_hash(), code_hash()]
    module.write_text("a = 2")
    hashes.append(code_hash())
    package.rename(tmp_path / "peft-1.1.dist-info")
    hashes.append(code_hash())
    assert None not in hashes and hashes[0] == hashes[1] and len(set(hashes)) == 3
    module.write_text("a = 3")  # This process may have imported the earlier code.
    assert inputs._installed_code.__wrapped__() is None
    monkeypatch.setattr(inputs, "_installed_code", lambda: hashes[0])
    assert not is_hit()


def test_a_moved_branch_a_new_gate_an_outage_and_another_precision_are_misses(monkeypatch):
    monkeypatch.setattr(batches, "_is_large", lambda *_: True)
    with hub_server.serving(Path("hub").absolute()) as hub:
        hub_server.use_hub(hub, monkeypatch)
        options = {"gpu_precision": lambda: "float32"}
        resolved = Finetuning(HUB_SPEC, captures=Captures(HOME), **options).resolved
        assert is_hit(HUB_SPEC, **options)
        assert not is_hit(HUB_SPEC, gpu_precision=lambda: "bf16")
        assert is_hit(resolved, gpu_precision=lambda: "bf16")  # A rerun keeps its precision.
        with patch.object(hub_server, "COMMIT", "c1" * 20):
            assert not is_hit(HUB_SPEC, **options)
        with patch.object(hub, "status", 503):
            assert not is_hit(HUB_SPEC, **options)
        with patch.dict(hub.gated, {"me/tiny": "hf_token"}), patch.dict(os.environ, HF_TOKEN="hf_token"):
            assert not is_hit(HUB_SPEC, **options)
        assert is_hit(HUB_SPEC, **options)


@pytest.mark.parametrize("reason", ["changed data", "perplexity", "unplanned upload"])
def test_a_capture_that_a_hit_could_not_replace_is_not_stored(reason, monkeypatch):
    shutil.rmtree(HOME / CACHE_FOLDER)
    spec = HUB_SPEC.updated({"metrics": ["perplexity"], "validation": 0.25} if reason == "perplexity" else {})
    if reason == "changed data":
        with_model = lora.with_lora_model
        monkeypatch.setattr(lora, "with_lora_model", lambda *_: change_one_byte(Path(spec.data)) or with_model(*_))
    with hub_server.serving(Path("hub").absolute()) as hub:
        hub_server.use_hub(hub, monkeypatch)
        if reason != "changed data":
            monkeypatch.setattr(lora.BaseModel, "with_hub_weights", lambda *_: None)
        Finetuning(spec.updated({"upload_base": reason == "perplexity"}), captures=Captures(HOME))
    assert not (HOME / CACHE_FOLDER).exists()


def test_a_caller_that_needs_the_model_captures_again():
    assert not is_hit(SPEC.updated({"nodes": 2}))
    with pytest.raises(Miss):
        Finetuning(SPEC, captures=Captures(HOME, needs_model=True, before_capture=refuse_capture))


def test_a_damaged_or_missing_file_is_a_miss_until_the_next_capture_repairs_it(first_run):
    rerun_spec = first_run[2].resolved
    copied_files = [path for key in (SOURCE_KEY, TRAINED_KEY) for path in Path(first_run[2].config[key]).iterdir()]
    for path in [*cached_files(), *copied_files]:
        content = path.read_bytes()
        for damage in (change_one_byte, lambda path: path.write_bytes(b""), Path.unlink):
            damage(path)
            assert not (is_hit() and is_hit(rerun_spec)), path
        path.write_bytes(content)
    assert is_hit() and is_hit(rerun_spec)
    for path in cached_files():
        change_one_byte(path)
    Finetuning(SPEC, captures=Captures(HOME))
    assert is_hit()


@pytest.fixture
def captured() -> CapturedFinetuning:
    """Return the stored capture, and empty the cache."""
    captured = Captures(HOME).get(SPEC, {}, lambda: "bf16")
    shutil.rmtree(HOME / CACHE_FOLDER)
    return captured


def put(key, captured, day=TODAY):
    """Store a capture whose training data is its key."""
    order = msgspec.structs.replace(captured.capture.order, train=cid_of(key.encode()))
    blobs = {cid: captured.blobs.get(cid, key.encode()) for cid in order.blobs}
    CaptureStore(HOME).put({key: msgspec.structs.replace(captured.capture, order=order)}, blobs, day)


@pytest.mark.parametrize(
    ("template", "hits"),
    [("plain", [True, True]), ("strftime_now('%d %b %Y')", [True, False]), ("strftime_now('%H:%M')", [False, False])],
)
def test_a_template_that_reads_the_clock_is_cached_only_while_its_text_stays(captured, template, hits):
    captured.capture.config[TEMPLATE_KEY] = template
    put("today", captured)
    put("yesterday", captured, TODAY - timedelta(days=1))
    with patch.object(store, "date", wraps=date) as clock:
        clock.today.return_value = TODAY
        assert [CaptureStore(HOME).get(key) is not None for key in ("today", "yesterday")] == hits


def test_the_least_recently_used_capture_leaves_a_full_cache(captured, monkeypatch):
    file_count = len(captured.blobs) - 1 + 3 * 2  # the shared blobs, and three entries with their own data
    monkeypatch.setattr(store, "CACHE_MAX_BYTES", file_count * store.CACHE_FILE_MIN_BYTES)
    for key in "abc":
        put(key, captured)
        for path in cached_files():  # An hour passes.
            os.utime(path, (0, path.stat().st_mtime - 3_600))
    assert CaptureStore(HOME).get("a")
    put("d", captured)
    assert [key for key in "abcd" if CaptureStore(HOME).get(key)] == ["a", "c", "d"]
    assert len(cached_files()) == file_count
    monkeypatch.setattr(store, "CACHED_CAPTURE_MAX_BYTES", store.CACHE_FILE_MIN_BYTES)
    put("large", captured)
    assert [key for key in ("a", "c", "d", "large") if CaptureStore(HOME).get(key)] == ["a", "c", "d"]


def test_eviction_deletes_what_a_killed_writer_has_left_and_no_file_of_the_user(captured, monkeypatch):
    monkeypatch.setattr(store, "CACHE_MAX_BYTES", (len(captured.blobs) + 1) * store.CACHE_FILE_MIN_BYTES)
    (HOME / CACHE_FOLDER).mkdir()
    paths = [HOME / CACHE_FOLDER / name for name in (".a.cached.0123abcd.tmp", "key.json")]
    for path in paths:
        path.touch()
    put("a", captured)
    assert [path.exists() for path in paths] == [False, True]


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")
def test_the_cache_is_private_and_holds_no_secret(captured):
    put("a", captured)
    assert stat.S_IMODE((HOME / CACHE_FOLDER).stat().st_mode) == 0o700
    assert {stat.S_IMODE(path.stat().st_mode) for path in cached_files()} == {0o600}
    assert captured.capture.order.secret != CaptureStore(HOME).get("a").capture.order.secret == bytes(32)


@pytest.mark.parametrize("fault", ["nearly full", "full"])
def test_a_full_disk_only_leaves_the_cache_empty(captured, fault, monkeypatch):
    if fault == "full":
        monkeypatch.setattr(os, "fsync", lambda _: (_ for _ in ()).throw(OSError(errno.ENOSPC, "No space left")))
    else:
        monkeypatch.setattr(store, "CACHE_FREE_DISK_MIN_BYTES", 2**60)
    put("a", captured)
    assert cached_files() == []


def test_concurrent_writers_that_evict_each_other_never_get_another_capture(captured, monkeypatch):
    monkeypatch.setattr(store, "CACHE_MAX_BYTES", (len(captured.blobs) + 5) * store.CACHE_FILE_MIN_BYTES)

    def write_and_read(key):
        put(key, captured)
        found = CaptureStore(HOME).get(key)
        return found and found.blobs[found.capture.order.train]

    keys = list("abcdefgh" * 3)
    with ThreadPoolExecutor(4) as pool:
        assert all(data in (None, key.encode()) for key, data in zip(keys, pool.map(write_and_read, keys), strict=True))
    assert write_and_read("z") == b"z"
    assert len(cached_files()) <= len(captured.blobs) + 5


def test_another_process_gets_a_plan_without_importing_torch():
    program = f"""
import sys
from pathlib import Path
from cyxnode.client.training.captures.reuse import Captures
from cyxnode.client.training.variants import plans_for
from cyxnode.prepare.spec import FinetuneSpec
(plan,) = plans_for(FinetuneSpec(**{SPEC.given()}), [{{"lr": 0.5, "eps": 1e-6}}], captures=Captures(Path("home")))
print(plan.describe().spec["learning_rate"], plan.measure(b""), sys.modules.keys() & {{"torch", "transformers"}})
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "0.5 {} set()\n"
