"""The Group screen under `cyxnode dashboard`, where it has nothing but the status report."""

from datetime import date, timedelta
from urllib.parse import quote

import msgspec
import pytest
from msgspec.structs import replace

from cyxnode.client.network.roster import DeviceRow
from cyxnode.client.record.activity import JobActivity
from cyxnode.client.requester.queue import ProviderQueue, QueuedJob
from cyxnode.node.status.page.key import key_link, read_key
from cyxnode.node.status.status import (
    Amounts,
    Balances,
    Diagnosis,
    Earnings,
    EarningsDay,
    IdentityStatus,
    JobRow,
    MemberRow,
    NetworkStatus,
    NodeReport,
    SlotRow,
    Spending,
    Status,
    WaitingJob,
)
from support.gateway.browsers import assert_readable
from support.processes.commands import ready_line, started

pytestmark = pytest.mark.long
MARKUP = "<img src=x onerror=alert(1)>"
NOW_MS = 1_800_000_000_000
JOB = "J" * 44
GIB = 2**30


def provider(letter, name, state, *devices, release="0.5.0"):
    return MemberRow(
        node=letter * 44,
        short_id=letter * 8,
        name=name,
        state=state,
        last_seen_ms=NOW_MS,
        juror=True,
        judge_only=False,
        devices=devices,
        release=release,
    )


def troubled_network():
    gpus = DeviceRow(kind="cuda", name="NVIDIA GeForce RTX 4090", slots=2, memory_mb=23_000, busy=1, paused=1)
    queued_job = QueuedJob("Q" * 44, "laptop", "train", JobActivity("queued", "starts in 5 min"))
    return NetworkStatus(
        name="friends",
        checked_at_ms=NOW_MS,
        problems=(Diagnosis("bootstrap", "The bootstrap node is silent.", "Run `cyxnode network run`."),),
        warnings=(Diagnosis("release", "Providers run another release.", "Update them."),),
        members=(
            provider("B", MARKUP, "missing", release="0.4.0"),
            provider("A", "desktop", "busy", gpus),
            provider("C", "W" * 64, "incompatible"),
        ),
        jobs=(WaitingJob(job_id=JOB, role="worked", name="tuning", status="", waits_for="a juror", nodes=("B" * 44,)),),
        queues=(ProviderQueue("A" * 44, "desktop", "", "RTX 4090", "busy", jobs=(queued_job,)),),
    )


def working_node():
    busy_slot = SlotRow(
        id="gpu0",
        kind="cuda",
        name="RTX 4090",
        jobs=(JOB,),
        utilization=0.93,
        memory_used_bytes=18 * GIB,
        memory_total_bytes=24 * GIB,
        temperature_celsius=71,
        power_watts=380,
        gflops=41_500,
    )
    return NodeReport(
        node="A" * 44,
        state="working",
        started_at_ms=NOW_MS - 7_200_000,
        peers=3,
        rate_micro_cyx_per_s=38_000,
        slots=(busy_slot, SlotRow(id="gpu1", kind="cuda", name="RTX 4090", paused="a game is running")),
        utilization_history={"gpu0": (0, 0.1, 0.9, 1, 0.93)},
        history_step_s=60,
        bids={"bid": 7, "won": 4},
    )


def full_status():
    """Return a report with what no test machine has: GPUs, a month of earnings and members in trouble."""
    days = tuple(
        EarningsDay(
            str(date(2027, 1, 1) + timedelta(day)), Amounts(60_000 * day, 30_000 * day, 20_000 * day, 10_000 * day)
        )
        for day in range(30)
    )
    costs = Amounts(lost_micro_cyx=250_000, fee_lamports=5_000_000, refund_lamports=2_000_000)
    earnings = Earnings(days=days, today=days[-1].amounts, lifetime=sum((day.amounts for day in days), costs))
    balances = Balances(
        read_at_ms=NOW_MS,
        wallet_micro_cyx=11_000_000,
        escrow_micro_cyx=12_000_000,
        stake_micro_cyx=13_000_000,
        free_stake_micro_cyx=9_000_000,
        at_risk_micro_cyx=4_000_000,
        wallet_lamports=500_000_000,
    )
    stopped = Diagnosis("offline", "This node is not running.", "Start it with `cyxnode up`.")
    return Status(
        at_ms=NOW_MS,
        identities=(
            IdentityStatus(
                name="node",
                address="A" * 44,
                is_node=True,
                running=working_node(),
                balances=balances,
                earnings=earnings,
            ),
            IdentityStatus(name="spare", address="D" * 44, is_node=True, findings=(stopped,)),
        ),
        earnings=earnings,
        spending=Spending(5, 8_000_000, 3_000_000, 1_500_000, 1),
        jobs=(JobRow(job_id=JOB, role="worked", identity="node", what="training", active=True, progress=0.4),),
        notes=("3 transactions are still to be read.",),
        network=troubled_network(),
    )


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    home = tmp_path_factory.mktemp("dashboard")
    with started(home, "dashboard", "--port", "0", "--json") as process:
        yield ready_line(process)["url"], read_key(home)


@pytest.fixture
def dashboard(server, page):
    """The dashboard's URL, after the page has signed in there."""
    page.goto(key_link(*server))
    page.wait_for_selector(".app-access", state="attached")
    page.goto("about:blank")
    return server[0]


def test_the_page_asks_for_the_key(server, page):
    url, key = server
    page.goto(url)
    page.get_by_label("API key").fill(key)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_selector(".app-access", state="attached")


@pytest.fixture
def full_page(page):
    page.route("**/dashboard/status*", lambda route: route.fulfill(json=msgspec.to_builtins(full_status())))
    return page


def assert_shows(page, *phrases):
    """Check that the screen has the phrases, and is readable in both themes and on a phone."""
    text = " ".join(page.inner_text("main").split())
    assert not [phrase for phrase in phrases if phrase not in text], text
    for scheme, width in (("dark", 360), ("light", 1_280)):
        page.emulate_media(color_scheme=scheme)
        page.wait_for_selector(f"html[data-theme={scheme}]")
        page.set_viewport_size({"width": width, "height": 800})
        assert_readable(page)


def test_an_unused_home_shows_how_to_begin(dashboard, page):
    page.goto(dashboard)
    page.get_by_text("Nothing has run here yet").wait_for()
    assert_shows(page, "cyxnode studio --local", "cyxnode up INVITE")


def test_the_overview_shows_the_whole_report_and_no_control(dashboard, full_page):
    full_page.goto(f"{dashboard}/#/group/members")
    full_page.wait_for_selector(".group-slot")
    assert_shows(
        full_page,
        "This port is read-only.",
        "3 transactions are still to be read.",
        "The bootstrap node is silent. Run cyxnode network run.",
        "Providers run another release. Update them.",
        "Earned today 1.74 CYX 10.92 in 7 days Earned in total 26.1 CYX 12 in escrow",
        "Slots in use 1 of 2 1 of 2 nodes running Stake 13 CYX 9 free",
        "Spent today 3 CYX 1.5 locked Spent in total 8 CYX 5 jobs, 1 of unknown cost",
        f"{MARKUP} BBBBBBBB missing last seen",
        "Hardware unknown juror · release 0.4.0",
        "NVIDIA GeForce RTX 4090 · 21.4 GiB · 1 busy · 1 paused worker · juror · release 0.5.0",
        "queued laptop QQQQQQQQ starts in 5 min",
        f"Waits for a juror. missing {MARKUP}",
        "working 1.74 CYX today · asks 0.038 CYX/s · won 4 of 7 bids · 3 peers · up 2 h",
        "93% training JJJJJJJJ, 40% VRAM 18 GiB of 24 GiB 71 °C · 380 W · 41.5 TFLOP/s",
        "offline This node is not running. Start it with cyxnode up.",
    )
    assert full_page.locator("main button").all_inner_texts() == ["Overview", "Earnings"]
    assert full_page.get_by_title("a game is running").inner_text() == "Paused"
    assert not full_page.locator("main img").count()


def test_earnings_show_each_source_and_day(dashboard, full_page):
    full_page.goto(f"{dashboard}/#/group/balances")
    full_page.get_by_role("radio", name="30 Jan: 1.74 CYX").press("ArrowLeft")
    assert_shows(
        full_page,
        "29 Jan: 1.68 CYX Work 0.84 Inference 0.56 Judging 0.28",
        "Work 0.870000 13.050000 Inference 0.580000 8.700000 Judging 0.290000 4.350000 Earned 1.740000 26.100000",
        "Lost 0.000000 0.250000 Fees paid 0 SOL 0.005 SOL Fees refunded 0 SOL 0.002 SOL",
        "node AAAAAAAA 11 12 13 4 0.5 SOL",
    )


def test_a_job_keeps_its_row_and_its_page_when_it_gets_its_id(dashboard, page):
    """A draft has another id and an earlier time than the job that it becomes."""
    draft = JobRow(job_id="draft-3", role="bought", identity="buyer", what="a draft", started_at_ms=NOW_MS, number=3)
    jobs = [draft]
    page.route(
        "**/dashboard/status*",
        lambda route: route.fulfill(json=msgspec.to_builtins(replace(full_status(), jobs=tuple(jobs)))),
    )
    page.goto(f"{dashboard}/#/runs?tab=jobs")
    page.get_by_role("link", name="a draft").focus()
    jobs[0] = replace(draft, job_id=JOB, what="announced", started_at_ms=NOW_MS + 200)
    page.get_by_role("link", name="announced").wait_for()
    assert page.evaluate("document.activeElement.textContent") == "announced"
    page.keyboard.press("Enter")
    page.get_by_role("heading", name="announced").wait_for()
    jobs[0] = replace(draft, job_id="B" * 44, what="sold again", started_at_ms=NOW_MS + 400)
    page.get_by_role("heading", name="sold again").wait_for()
    page.goto(f"{dashboard}/#/runs/{quote(f'buyer/bought/{JOB}/{NOW_MS + 400}', safe='')}")  # as 0.7.0 linked to it
    page.reload()
    page.get_by_role("heading", name="sold again").wait_for()
