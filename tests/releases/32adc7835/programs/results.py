"""results.py [--open] NAME...: waits for the jobs of these names or ids, and prints what the Python API has of them.

With `--open`, it leaves out what is only decided now. A script's checkpoints are fetched too.
"""

import json
import sys
from hashlib import sha256
from pathlib import Path

import cyxnode


def digest(data):
    return None if data is None else sha256(data).hexdigest()


def files(folder):
    return sorted(path for path in Path(folder).rglob("*") if path.is_file()) if folder else ()


def script(client, job, result):
    folder = result.files["folder"]
    said = {
        "exit code": result.exit_code,
        "files": [[str(path.relative_to(folder)), path.read_text()] for path in files(folder)],
    }
    return said | {"output": [line for line in "".join(client.logs(job)).splitlines() if "words" in line]}


def training(client, job, result):
    record = client.record(job)
    settings, curves = record.settings(), record.curves()
    said = {
        "steps": [result.steps_done, result.steps_ordered],
        "losses": len(curves["loss"].steps) if "loss" in curves else 0,
    }
    said["settings"] = [settings.kind, settings.release, dict(settings.spec), sorted(settings.given)]
    said["hashes"] = [[name, source.hash] for name, source in settings.data.items()]
    if not was_open:
        said["weights"] = [digest(result.weights), result.best_step]
        said["checkpoints"] = {step: digest(path.read_bytes()) for step, path in result.checkpoints.items()}
        adapter = result.files.get("adapter")
        said["adapters"] = {
            str(path.relative_to(adapter)): digest(path.read_bytes())
            for path in files(adapter)
            if path.suffix == ".safetensors"
        }
        said["curves"] = {name: repr([list(one.steps), list(one.values)]) for name, one in curves.items()}
        said["events"] = digest(
            " ".join(f"{one.number} {one.kind} {one.name} {one.step}" for one in record.events()).encode()
        )
    return said


def prediction(client, job, result):
    return {"outputs": digest(result.outputs)}


was_open = sys.argv[1] == "--open"
with cyxnode.Client(home="laptop") as client:
    summaries = {name: one for one in client.list() for name in (one.name, one.job_id)}
    for name in sys.argv[1 + was_open :]:
        job, kind = summaries[name].job_id, summaries[name].kind
        result = client.result(job, checkpoints=kind == "script")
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
        print(json.dumps(said | {"script": script, "predict": prediction}.get(kind, training)(client, job, result)))
