"""Lists the options that `-h` shows, for each command that has more than a dozen."""

_NETWORK = "--name --host --out --service --min-jurors --faucet --rpc-port --peer-port --rpc --payer --home"
_SIMULATION = "--peers --minutes --jobs --buyers --faults --cheaters --json"
_SUBMISSION = "--estimate --max-cost --detach --output"

ESSENTIAL_OPTIONS = {
    "studio": "--local --port --browser --daily-budget --node --invite --home",
    "finetune": f"--config --validation --max-length --rank --quantize --epochs --lr --dry-run {_SUBMISSION}",
    "submit train": f"--config --epochs --lr --precision --gpus --required-device --dry-run --json {_SUBMISSION}",
    "submit predict": f"--weights --data --precision --required-device --dry-run --json {_SUBMISSION}",
    "submit infer": f"--model --prompt --batch --system --temperature --num-predict --json {_SUBMISSION}",
    "submit script": "--with --env --secret --folder --include --vram --timeout --restart --node --detach --output",
    "job rerun": f"--lr --epochs --rank --data --continue --allow-changed --json {_SUBMISSION}",
    "gateway": "--local --from --no-key --listen --daily-budget --prefer --node --home",
    "up": "--local --service --yes --rate --stake --device --hours --when-idle --max-memory --display-name --home",
    "run": "--rate --stake --device --slots --judge-only --hours --max-memory --invite --bootstrap --listen "
    "--home --name",
    "network create": f"{_NETWORK} --open",
    "network run": f"{_NETWORK} --new-invite",
    "chain deploy": "--payer --rpc --program-key --upgrade --initialise --mint --create-mint --treasury --json",
    "sim run": f"--seed --html {_SIMULATION}",
    "sim sweep": f"--seeds --vary --table --html {_SIMULATION}",
}
"""Maps a command's path to its essential flags, separated by spaces."""
