"""User-facing explanations of why a node declined a job, with advice for the buyer and for the node's owner.

The names of `Reason` are meant for programs. They appear in journals and JSON, but never in a message.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ...common.text import duration_text
from ...protocol.messages.trade import NoBid, Reason

PASSED_OVER = "PASSED OVER"  # The reason logged for an auction winner that did not start.
NO_OWNER_ADVICE = "Only the buyer can change this."
MORE_STAKE = "Run `cyxnode wallet stake AMOUNT --name {name}`, or raise --stake."
_WHEN_FREE = "submit again when `cyxnode network status` shows a free node"
_LOWER_RATE = "The buyer's budget is below this node's price. Lower --rate to bid for such jobs."
_LESS_MEMORY = "lower the batch size, the model's size or --memory-mb"
_NO_SCRIPT = "ask the node's owner, or use a job that is captured and verified"


@dataclass(frozen=True, slots=True)
class DeclineText:
    """A cause for declining, with advice for each side.

    `label` follows a count, as in "2 nodes busy". `owner` may contain {name}, the name of the node's identity.
    """

    label: str
    buyer: str
    owner: str = NO_OWNER_ADVICE


DECLINES: Mapping[Reason, DeclineText] = {
    Reason.BUSY: DeclineText(
        "busy",
        _WHEN_FREE,
        "More slots (--slots) let the node run more jobs at once.",
    ),
    Reason.PRICE: DeclineText(
        "too expensive",
        "raise --budget or --max-cost",
        _LOWER_RATE,
    ),
    Reason.MEMORY: DeclineText(
        "short of memory",
        _LESS_MEMORY,
        "Close other programs, or raise --memory.",
    ),
    Reason.REGION: DeclineText(
        "in another region",
        "leave out --region",
        "The buyer asked for a region. Set --region if this machine is in it.",
    ),
    Reason.STAKE: DeclineText(
        "short of stake",
        "choose a shorter --instalment, or ask the node's owner to run `cyxnode wallet stake`",
        f"A deposit is four juror fees and a third of an instalment's price. {MORE_STAKE}",
    ),
    Reason.DRAINING: DeclineText(
        "paused or out of order",
        "submit again when `cyxnode network status` shows a node online",
        "The node was paused, or its device had failed.",
    ),
    Reason.MODEL: DeclineText(
        "without the model",
        "ask the node's owner to allow the model's hub with --hub, and to check its connection",
        "Allow the model's hub with --hub, and check that this machine reaches it.",
    ),
    Reason.DISK: DeclineText(
        "short of disk space",
        "send less data or save fewer checkpoints, or ask the node's owner to free disk space",
        "Free some disk space, raise --max-disk if it is set, or evict results that `cyxnode status` lists as kept.",
    ),
    Reason.PURSE: DeclineText(
        "asking more than the escrow balance", "add to your escrow balance with `cyxnode wallet deposit`"
    ),
    Reason.FEE: DeclineText(
        "refusing the terms of verification",
        "leave out --memory-mb; if an earlier release packed the job, pack it again",
    ),
    Reason.ROLL: DeclineText(
        "short of jurors",
        "start more nodes, for which --judge-only is enough, or submit again later",
        "`cyxnode network status` shows who is missing. A juror needs the job's memory, precision or model.",
    ),
    Reason.SLOW: DeclineText(
        "too slow",
        "submit again when their machines are idle, or make the job smaller",
        "Close other programs that use the CPU or GPU.",
    ),
    Reason.ORDER: DeclineText("rejecting the job", "correct what the node objects to, and submit again"),
    Reason.CHAIN: DeclineText(
        "unable to start the contract",
        "check the chain with `cyxnode network status`, and submit again",
        "Run `cyxnode doctor` to check the RPC endpoint and the SOL balance.",
    ),
    Reason.DEVICE: DeclineText("with another kind of device", "leave out --required-device"),
    Reason.GPUS: DeclineText(
        "short of GPUs",
        "lower --gpus to what `cyxnode network status` shows",
        "The job needs several equal GPUs, or CPU slots (--slots), in a bubblewrap sandbox.",
    ),
    Reason.GATED: DeclineText(
        "without access to the gated model",
        "ask an owner with access to the model to run the node with --gated-models",
        "Get access to the model on the hub, log in, and run the node with --gated-models.",
    ),
    Reason.CONSENT: DeclineText(
        "not running this script",
        _NO_SCRIPT,
        "If this node should run such scripts, remove that cause. `cyxnode doctor` checks its sandbox.",
    ),
    Reason.STAKE_IN_USE: DeclineText("busy", _WHEN_FREE, MORE_STAKE),
    Reason.JUROR_FEES: DeclineText("too expensive", "raise --max-cost or --budget", _LOWER_RATE),
    Reason.BID_EXPIRED: DeclineText("too expensive", "submit again", "Its price rose after the bid."),
    Reason.RULE_DECLINED: DeclineText(
        "declining by their price rule",
        "submit again later, or ask the node's owner",
        "The function in --price-rule returned None.",
    ),
    Reason.RULE_FAILED: DeclineText(
        "with a broken price rule",
        "ask the node's owner to correct the price rule",
        "The node's log names the error in the file of --price-rule.",
    ),
    Reason.GPU_MEMORY: DeclineText("short of memory", _LESS_MEMORY, "Close other programs that use the GPU."),
    Reason.NO_DATA: DeclineText(
        "unable to download the data",
        "keep this machine online, check it with `cyxnode doctor`, or send less data",
        "The buyer's connection failed or is too slow. If all buyers fail, run `cyxnode doctor`.",
    ),
    Reason.SLOW_UPLINK: DeclineText(
        "too slow",
        "train fewer weights (as with LoRA), or save fewer checkpoints",
        "If the uplink is faster than the node assumes, set --uplink.",
    ),
    Reason.JOB_TOO_LONG: DeclineText(
        "too slow", "make the job smaller, or wait for a faster node", "The job needs faster hardware."
    ),
    Reason.JOB_KIND: DeclineText(
        "without the model",
        "choose a model that `cyxnode market models` lists",
        "Add the model with `cyxnode models add`.",
    ),
    Reason.DOWNLOAD_LIMIT: DeclineText(
        "at the daily download limit",
        "submit again in a few hours, or choose a model that the node already has",
        "Downloads that led to no contract have used up the allowance. It refills over a day.",
    ),
    Reason.IGNORED_BUYER: DeclineText("ignoring this buyer for a while", "submit again after that time"),
    Reason.REFUSED_CLAIM: DeclineText(
        "declining this buyer after a refused claim",
        "submit again after that time or with --no-jury, or ask the node's owner for --allow-buyer",
        "If you trust this buyer, restart the node with --allow-buyer and the buyer's id.",
    ),
    Reason.SCRIPTS_NOT_ALLOWED: DeclineText(
        "not allowing your scripts",
        _NO_SCRIPT,
        "If you trust this member with your machine, run `cyxnode up --scripts-from HOME`.",
    ),
    Reason.SCRIPT_TIME_LIMIT: DeclineText(
        "with a shorter time limit",
        "lower --timeout, or ask the node's owner",
        "To run longer scripts, raise --script-time-limit.",
    ),
    Reason.UNFETCHED_RESULTS: DeclineText(
        "without room for another script",
        "fetch or discard that result, or ask its buyer to, and submit again",
        "Ask that buyer, or raise --max-disk. `cyxnode evict JOB` deletes a result for good.",
    ),
    Reason.FOLDER_NOT_LENT: DeclineText(
        "not lending you the job's folder",
        "take a name from `cyxnode folder ls`, or ask the node's owner",
        "If this member may read that folder, lend it with `cyxnode folder lend`.",
    ),
}
SILENT_WINNER = DeclineText("silent after the award", "check your connection with `cyxnode doctor`, and submit again")
UNKNOWN = DeclineText("declining", "ask the node's owner what `cyxnode status` says")


def decline_text(code: str) -> DeclineText:
    """Return the explanation for the name of a Reason. A stored job log may have other names."""
    if code not in Reason.__members__:
        return SILENT_WINNER if code == PASSED_OVER else UNKNOWN
    return DECLINES[Reason[code]]


def decline_detail(decline: NoBid) -> str:
    """Return a node's own words for a decline, with the wait that it expects."""
    return decline.hint + (f", for about {duration_text(decline.wait_s)}" if decline.wait_s else "")


def counted(count: int, label: str) -> str:
    """Format a node count with a label, as in "2 nodes busy"."""
    return f"{count} node{'s' * (count != 1)} {label}"
