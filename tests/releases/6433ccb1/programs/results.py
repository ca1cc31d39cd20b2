"""results.py NAME...: waits for the jobs of these names or ids, and prints what the Python API has of them.

With `--open` first, it leaves out what is only decided now. With `NAME+`, a script's checkpoints are fetched too.
"""

import json
import sys
from hashlib import sha256
from pathlib import Path

import cyxnode


def digest(data):
    return None if data is None else sha256(data).hexdigest()


def contents(folder):
    files = sorted(path for path in Path(folder).rglob("*") if path.is_file()) if folder else ()
    return [[str(path.relative_to(folder)), path.read_text()] for path in files]


def script(client, job, result):
    said = {"exit code": result.exit_code, "files": contents(result.files.get("folder"))}
    text = "".join(client.logs(job))
    said["output"] = [
        line for line in text.splitlines() if "words" in line or line in ("over", "a line on standard error")
    ]
    said["left on the node"] = dict(result.remote_checkpoints)
    if not was_open:
        said["log"] = [digest(Path(result.files[kind]).read_bytes()) for kind in ("log", "manifest")]
    return said


def training(client, job, result):
    record = client.record(job)
    settings = record.settings()
    said = {
        "steps": [result.steps_done, result.steps_ordered],
        "losses": len(record.curves()["loss"].steps) if result.weights else 0,
    }
    said["settings"] = [settings.kind, settings.release, dict(settings.spec), sorted(settings.given)]
    if not was_open:
        said["weights"] = digest(result.weights)
        said["checkpoints"] = {step: digest(path.read_bytes()) for step, path in result.checkpoints.items()}
        said["hashes"] = [[name, source.hash] for name, source in settings.data.items()]
        said["curves"] = {
            name: digest(repr([list(one.steps), list(one.values)]).encode()) for name, one in record.curves().items()
        }
        said["events"] = digest(
            " ".join(f"{one.number} {one.kind} {one.name} {one.step}" for one in record.events()).encode()
        )
    return said


was_open = sys.argv[1] == "--open"
with cyxnode.Client(home="laptop") as client:
    summaries = {name: one for one in client.list() for name in (one.name, one.job_id)}
    for name in sys.argv[1 + was_open :]:
        summary = summaries[name.rstrip("+")]
        job = summary.job_id
        result = client.result(job, checkpoints=name.endswith("+"))
        money, receipt = result.money, result.receipt
        said = {"name": name, "job": [job, result.job_state, result.outcome], "verdict": result.verification.verdict}
        said["contracts"] = [[one.job_id, one.worker, one.status] for one in money.contracts]
        said["has a receipt"] = receipt is not None
        if not was_open:
            said["cost"] = [
                result.cost_micro_cyx,
                money.prices_micro_cyx,
                money.juror_fees_micro_cyx,
                money.bids_micro_cyx,
            ]
            said["receipt"] = receipt and [receipt["version"], receipt["verified_by"], receipt["transactions"]]
        print(json.dumps(said | (script if summary.kind == "script" else training)(client, job, result)))
