"""The published figures of networks, auctions and shared PCs."""

from __future__ import annotations

from dataclasses import replace

from . import derived
from .formats import PERCENT, SECONDS, TIMES
from .markdown import Figure

AUCTION_PRICE = Figure("Mean price, against the matcher", "auction", "price_of_prompt_central", TIMES, at_most=1.03)
AUCTION_WAIT = Figure("Added wait until a job starts", "auction", "wait_beyond_central_s", SECONDS, at_most=2)

TABLES = {
    "auction": [
        replace(AUCTION_PRICE, margin_path="price_of_prompt_central_margin"),
        replace(AUCTION_WAIT, margin_path="wait_beyond_central_s_margin"),
        Figure(
            "Mean price if a tenth of the bidders lie, against none",
            "auction",
            "price_with_liars",
            TIMES,
            at_most=1.03,
            margin_path="price_with_liars_margin",
        ),
    ],
    "peers": [
        Figure("Transfer at 50 ms and 400 Mbit/s, as a share of plain TCP", "network", "blob_of_tcp", at_least=0.8),
        Figure("An idle provider's traffic per day", "network", "idle_mb_per_day", "{:.0f} MB", at_most=40),
        Figure("An idle provider's disk writes per day", "network", "idle_written_mb_per_day", "{:.0f} MB", at_most=10),
        Figure("An idle provider's share of one CPU core", "network", "idle_cpu_percent", "{:.2f}%", at_most=0.4),
        Figure("CPU time of simulating 1,000 nodes", "network", "cpu_s_of_1000_peers", "{:,.0f} s"),
        Figure("CPU time per message, against py-libp2p's own GossipSub", "network", "gossip_cpu_of_libp2p", TIMES),
    ],
    "simulation": [
        Figure(
            "Cheats with significantly more profit than honest work",
            "promises",
            "cheats",
            derive=derived.profiting_cheats,
            at_most=0,
        ),
        Figure(
            "Half-faked jobs that are delivered as verified",
            "private_networks",
            "redraws",
            derive=derived.count_of("false_verified", "jobs"),
        ),
        Figure(
            "Jobs on shared PCs that end without a second command",
            "shared_pcs",
            "jobs",
            derive=derived.count_of("ended", "fit"),
        ),
        Figure("Longest use of a GPU during a game", "shared_pcs", "longest_use_in_a_game_s", "{} s"),
    ],
}

OTHER_TARGETS = [
    Figure(
        "Simulated gossip bytes among 16 nodes, as a share of the real TCP payload",
        "network",
        "simulated_of_real_bytes",
        at_least=0.7,
        at_most=1.4,
    ),
    Figure("One auction among 300 simulated nodes, per node", "network", "job_kb_per_node", "{:.1f} kB", at_most=40),
    Figure(
        "Share of 200 jobs that settle among 1,000 simulated nodes, with churn",
        "network",
        "settled_of_1000_peers",
        at_least=1,
    ),
    Figure("Time of `make demo`, against release 0.7.0", "first_run", "demo_of_release", TIMES, at_most=0.67),
    Figure("Jobs that are not paid exactly once", "public_endpoint", "", derive=derived.wrongly_paid_jobs, at_most=0),
    Figure("HTTP 429 responses", "public_endpoint", "http_429", "{}", at_most=0),
    Figure(
        "Commands from installation to weights, for two homes behind NAT",
        "groups",
        "commands/commands",
        "{}",
        derive=len,
        at_most=4,
    ),
    Figure(
        "Time from the founder's change of address to a settled job",
        "groups",
        "move/settled_s",
        SECONDS,
        at_most=120,
    ),
    Figure("Added time after one of four providers is switched off", "groups", "off/longer_s", SECONDS, at_most=60),
    Figure(
        "Chance of a share at least as high as measured, at the promised 12.1 %",
        "private_networks",
        "redraws/p_value",
        PERCENT,
        at_least=0.01,
    ),
    Figure("Most draws for one job", "private_networks", "redraws/most_draws", "{}", at_most=2),
    Figure(
        "Runs that violate an invariant",
        "private_networks",
        "hostile",
        derive=derived.runs_with_violations,
        at_most=0,
    ),
    Figure("Incomplete jobs without a known cause", "private_networks", "hostile/unexplained", "{}", at_most=0),
    Figure(
        "Runs with machine faults that violate an invariant",
        "private_networks",
        "faulty",
        derive=derived.runs_with_violations,
        at_most=0,
    ),
    Figure("Time that a free GPU idles with a ready job", "shared_pcs", "idle_share", PERCENT, at_most=0.05),
    Figure("Most jobs of one home ahead of a job", "shared_pcs", "most_jobs_of_one_home_ahead", "{}", at_most=1),
    Figure(
        "Time that a running node's free GPU idles with a ready job",
        "shared_pcs_faults",
        "idle_share",
        PERCENT,
        at_most=0.05,
    ),
    Figure(
        "Hostile runs that violate an invariant",
        "promises",
        "hostile",
        derive=derived.runs_with_violations,
        at_most=0,
    ),
    Figure(
        "Workers' cheats with significantly more pay for work",
        "promises",
        "cheats",
        derive=derived.gaining_cheats,
        at_most=0,
    ),
    Figure(
        "Pay that honest workers lose when a tenth of the jurors is absent",
        "promises",
        "absent/lost_share",
        PERCENT,
        at_most=0.005,
    ),
    Figure("Auction traffic per job and node", "auction", "worst_job_kb_per_node", "{:.0f} kB", at_most=60),
    Figure("Mean price against a matcher that runs every 5 s", "auction", "price_of_central", TIMES, at_most=1.03),
    Figure("Time to the start against a matcher that runs every 5 s", "auction", "wait_of_central", TIMES, at_most=1),
    Figure("Jobs sold against a matcher that runs every 5 s", "auction", "sold_of_central", TIMES, at_least=1),
]
