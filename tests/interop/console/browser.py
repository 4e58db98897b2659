"""Scenarios for `zk ui` in Chromium. They run in order and share their nodes; `check` starts this script."""

import argparse
import json
import os
import shlex
import shutil
import signal
import subprocess
import time
from contextlib import ExitStack
from urllib.parse import quote

from kazoo.client import KazooClient
from kazoo.security import make_digest_acl
from peers import Peer
from playwright.sync_api import Locator, Page, expect, sync_playwright

parser = argparse.ArgumentParser()
for option in ("--zk", "--connect", "--curator"):
    parser.add_argument(option, required=True)
parser.add_argument("--children", type=int, required=True)
parser.add_argument("--server-pids", type=int, nargs=3, required=True)
args = parser.parse_args()
cleanup = ExitStack()
kazoo = KazooClient(args.connect, timeout=120)


def start(command: str, *child: str) -> subprocess.Popen[str]:
    argv = [args.zk, *command.split(), "--connect", args.connect, "--session-timeout", "2m"]
    argv += ["--", *child] if child else []
    process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    cleanup.callback(process.kill)
    return process


def open_console(page: Page, options: str = "") -> subprocess.Popen[str]:
    console = start(f"ui --json {options}")
    page.goto(json.loads(console.stdout.readline())["url"])
    expect(page.locator("#connection")).to_contain_text("Connected to")
    assert "token" not in page.url
    return console


def visit(page: Page, tab: str, path: str = "") -> None:
    page.goto(f"{page.url.partition('#')[0]}#{tab}?path={quote(path)}")


def click(page: Page, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).click()


def rows(page: Page, path: str) -> Locator:
    return page.get_by_role("region", name=path, exact=True).locator("tbody tr")


def screenshot(page: Page, name: str) -> None:
    if directory := os.environ.get("ZK_SCREENSHOTS"):
        page.screenshot(path=f"{directory}/{name}.png", full_page=True)


def services_and_jobs(page: Page) -> None:
    visit(page, "coordination")
    service = "/dubbo/com.example.OrderService"
    for host in range(11, 15):
        url = f"tri://10.0.4.{host}:50051/com.example.OrderService?application=orders"
        kazoo.create(f"{service}/providers/{quote(url, safe='')}", ephemeral=True, makepath=True)
    start("job work --name worker-1", "sh", "-c", "grep -q ok || { echo disk full >&2; exit 1; }; exec sleep 600")
    assert start("job submit --id export-0412 --max-attempts 1 bad").wait() == 0
    assert start("job submit --id export-0413 ok").wait() == 0
    expect(rows(page, service).first).to_contain_text("tri://10.0.4.11:50051")
    expect(rows(page, "/jobs")).to_contain_text(["workerworker-1", "failedexport-0412", "runningexport-0413"])


def first_page_lists_what_needs_attention(page: Page) -> None:
    visit(page, "ensemble")
    # Other notices depend on how full this machine's disk is.
    notices = page.locator(".attention .notice:has(a)")
    expect(notices).to_have_text(["/jobs: 1 job failed"])
    service = "/dubbo/com.example.Stranded"
    url = "consumer://10.0.4.9/com.example.Stranded?application=shop&category=consumers&side=consumer"
    kazoo.create(f"{service}/consumers/{quote(url, safe='')}", ephemeral=True, makepath=True)
    kazoo.ensure_path(f"{service}/providers")
    expect(notices).to_have_text(["/jobs: 1 job failed", f"{service}: no provider is registered for 1 consumer"])
    expect(page.locator(".tile").first).to_have_text(f"Needs attention{page.locator('.attention .notice').count()}")
    is_ours = "zk-server" in kazoo.command(b"srvr")
    expect(page.get_by_role("meter", name="Disk")).to_have_count(3 if is_ours else 0)
    screenshot(page, "attention")
    kazoo.delete(service, recursive=True)
    expect(notices).to_have_count(1)
    notices.get_by_role("link").click()
    expect(page.get_by_role("link", name="export-0412")).to_be_visible()
    visit(page, "coordination")


def handover_from_curator(page: Page) -> None:
    curator = Peer("Curator", shlex.split(args.curator), args.connect, 120_000)
    cleanup.callback(curator.kill)
    curator.ready.result(60)
    path = "/locks/billing-run"
    lock = curator.new("lock", path)
    assert lock("acquire", 60_000)
    session = kazoo.exists(f"{path}/{kazoo.get_children(path)[0]}").ephemeralOwner
    waiters = []
    for number in (1, 2, 3):
        start(f"elect /elections/scheduler --id scheduler-{number}", "cat")
        expect(rows(page, "/elections/scheduler")).to_have_count(number)
    for number in (1, 2):
        waiters.append(start(f"lock {path} --id billing-{number}", "cat"))
        expect(rows(page, path)).to_have_count(number + 1)
    expect(rows(page, "/elections/scheduler").first).to_contain_text("leaderscheduler-1")
    expect(rows(page, path)).to_contain_text(["holder", "waiter 1billing-1", "waiter 2billing-2"])
    expect(rows(page, path).first).to_contain_text(f"{session:x}")
    screenshot(page, "coordination")
    page.evaluate("window.sameDocument = true")
    lock("release")
    expect(rows(page, path)).to_contain_text(["holderbilling-1", "waiter 1billing-2"])
    waiters[0].stdin.close()
    expect(rows(page, path)).to_contain_text(["holderbilling-2"])
    assert page.evaluate("window.sameDocument")


def kazoo_recipes(page: Page) -> None:
    kazoo.ReadLock("/kazoo/lock", "ann").acquire()
    kazoo.ReadLock("/kazoo/lock", "bob").acquire()
    kazoo.Lock("/kazoo/mutex", "al").acquire()
    start("lock /kazoo/mutex --layout kazoo --id cy", "cat")
    kazoo.Semaphore("/kazoo/semaphore", "di", 2).acquire()
    kazoo.Party("/kazoo/party", "ed").join()
    queue = kazoo.LockingQueue("/kazoo/queue")
    queue.put_all([b"first", b"second"])
    queue.get()
    visit(page, "coordination", "/kazoo")
    expect(rows(page, "/kazoo/lock")).to_contain_text(["holderann", "holderbob"])
    expect(rows(page, "/kazoo/mutex")).to_contain_text(["holderal", "waiter 1cy"])
    expect(rows(page, "/kazoo/semaphore")).to_contain_text(["leasedi"])
    expect(rows(page, "/kazoo/party")).to_contain_text(["membered"])
    expect(rows(page, "/kazoo/queue")).to_contain_text(["claimed", "second"])


def markup_stays_text(page: Page) -> None:
    markup = "\"'><img src=x onerror=alert(1)>&amp;?#%41"
    kazoo.create(f"/markup/{markup}\u202e", markup.encode(), ephemeral=True, makepath=True)
    for tab in ("coordination", "tree"):
        visit(page, tab, "/markup")
        page.locator(".recipe, .children").get_by_text(markup + r"\u{202e}").click()
        expect(page.locator("pre.data")).to_have_text(markup)
        expect(page.locator("main img")).to_have_count(0)
    expect(page.get_by_role("button", name="Edit")).to_have_count(0)
    kazoo.create("/secret", b"hidden", acl=[make_digest_acl("ann", "password", all=True)])
    visit(page, "tree", "/secret")
    expect(page.locator("main .notice")).to_contain_text("permission denied")


def jobs_in_order_and_in_shards(page: Page) -> None:
    page = page.context.new_page()
    console = open_console(page, "--write")
    markup = "<img src=x onerror=alert(1)>"

    def job(*words: str) -> None:
        argv = [args.zk, "job", *words, "--queue", "/reports", "--connect", args.connect]
        subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)

    trace = f"Error: {markup}\\n    at parse (report.js:12:7)\\nNode.js v20\\n"
    script = f'[ "$ZK_JOB_SHARD_INDEX" != 1 ] || {{ printf "{trace}" >&2; exit 1; }}'
    start("job work --queue /reports --name worker-2", "sh", "-c", script)
    job("submit", "count", "--id", "march", "--shards", "3", "--final", "sum", "--max-attempts", "2", "--backoff", "0s")
    job("submit", "debit", "--id", markup, "--key", markup, "--delay", "1h")
    job("submit", "credit", "--id", "credit", "--key", markup)
    cron = "0 15 10 ? * MON-FRI 2999"
    job("schedule", "add", markup, "count", "--cron", cron, "--shards", "2", "--final", "sum")
    queue = f"{page.url.partition('#')[0]}#/jobs?queue=/reports"
    page.goto(queue)
    expect(rows(page, "Jobs").filter(has_text="credit")).to_contain_text(f"key {markup}")
    expect(rows(page, "Jobs").filter(has_text="failedmarch.1")).to_contain_text(f"Error: {markup}")
    expect(page.get_by_text("2 shards and a final job")).to_be_visible()
    click(page, "Suspend")
    click(page, "Suspend schedule")
    expect(page.locator(".badge", has_text="suspended")).to_be_visible()
    screenshot(page, "jobs")
    expect(page.locator("main img")).to_have_count(0)
    click(page, "Run")
    click(page, "Run schedule")
    expect(rows(page, "Jobs").filter(has_text="-now-")).to_have_count(3)

    page.get_by_role("link", name="march.1", exact=True).click()
    # Once for each attempt, and once in the log.
    expect(page.locator("pre", has_text=f"Error: {markup}")).to_have_count(3)
    expect(page.get_by_text("index 1 of 3 shards")).to_be_visible()
    expect(page.locator("main img")).to_have_count(0)
    screenshot(page, "job-history")
    page.goto(queue)
    page.get_by_role("link", name="credit", exact=True).click()
    expect(page.locator("main .notice")).to_contain_text(f'job "{markup}" holds its key')
    expect(page.locator("main img")).to_have_count(0)
    screenshot(page, "job-waiting")
    page.get_by_role("link", name="Show that job").click()
    click(page, "Start now")
    click(page, "Start job")
    expect(page.locator(".badge").first).to_have_text("succeeded")

    steps = '"$0" job step "$1" -- echo "$1" && "$0" job sleep nap 3d'
    start("job work --queue /orders --name worker-3", "sh", "-c", steps, args.zk, markup)
    assert start("job submit --queue /orders --id order-7 x").wait() == 0
    page.goto(queue.replace("/reports", "/orders"))
    expect(rows(page, "Jobs")).to_contain_text(["snoozes until"])
    page.get_by_role("link", name="order-7", exact=True).click()
    # In the timeline and in the checkpoint.
    expect(page.get_by_text(f"Step {markup}")).to_have_count(2)
    expect(page.locator("main img")).to_have_count(0)
    screenshot(page, "job-checkpoint")
    click(page, "Start now")
    click(page, "Start job")
    expect(page.locator(".badge").first).to_have_text("succeeded")
    page.goto(queue.replace("/reports", "/orders"))
    expect(page.get_by_text("in total 1 succeeded")).to_be_visible(timeout=30_000)
    assert start("job delete --queue /orders order-7").wait() == 0
    expect(rows(page, "Jobs")).to_have_count(0)
    expect(page.get_by_text("Succeeded in this hour: 1")).to_be_visible()
    screenshot(page, "job-activity")
    console.kill()
    page.close()


def jobs_by_kind(page: Page) -> None:
    page = page.context.new_page()
    console = open_console(page, "--write")
    for name, kind in (("a", "email"), ("b", "email"), ("c", "invoice")):
        assert start(f"job submit --queue /kinds --kind {kind} --id {kind}-{name} x").wait() == 0
    start("job work --queue /kinds --name worker-4 --kind report", "true")
    page.goto(f"{page.url.partition('#')[0]}#/jobs?queue=/kinds")
    expect(rows(page, "Jobs")).to_have_count(3)
    expect(page.get_by_text("worker-4 report")).to_be_visible()
    page.get_by_role("button", name="email").click()
    expect(rows(page, "Jobs")).to_contain_text(["email-", "email-"])
    expect(rows(page, "Jobs")).to_have_count(2)
    screenshot(page, "job-kinds")
    page.get_by_role("button", name="Pending 2").click()
    click(page, "Cancel 2 pending")
    click(page, "Cancel jobs")
    expect(page.get_by_role("button", name="Cancelled 2")).to_be_visible()
    page.get_by_role("button", name="invoice").click()
    expect(rows(page, "Jobs")).to_contain_text(["pendinginvoice-c"])
    console.kill()
    page.close()


def shards_without_a_replica(page: Page) -> None:
    kazoo.ensure_path("/shop/tenants/plan")
    assert start("shards add /shop/tenants acme globex").wait() == 0
    visit(page, "coordination", "/shop")
    expect(rows(page, "/shop/tenants")).to_contain_text(["unservedacme", "unservedglobex"])
    screenshot(page, "shards")


def many_children(page: Page) -> None:
    kazoo.create("/events", b'{"retention":"7d","cursor":9007199254740993,"regions":["eu-west","us-east"]}')
    names = [f"event-{number:07}" for number in range(args.children)]
    for offset in range(0, len(names), 1000):
        with kazoo.transaction() as transaction:
            for name in names[offset : offset + 1000]:
                transaction.create(f"/events/{name}")
    children = page.locator(".children a")
    begun = time.monotonic()
    visit(page, "tree", "/events")
    expect(page.get_by_text(f"{len(names):,} nodes")).to_be_visible()
    print(f"{len(names):,} children shown after {time.monotonic() - begun:.1f} s")
    expect(children).to_have_count(100)
    expect(page.locator("pre.data")).to_contain_text('"cursor": 9007199254740993')
    screenshot(page, "tree")
    click(page, "Last page")
    expect(children.last).to_have_text(names[-1])
    page.get_by_label("Filter").fill(names[-500].upper())
    expect(children).to_have_text([names[-500]])
    page.get_by_role("link", name="Root").click()
    expect(children).to_contain_text(["zookeeper"])
    page.get_by_label("Filter").fill("taken")
    click(page, "Search subtree")
    expect(children).to_have_text(["/kazoo/queue/taken"])


def edits_check_the_version(page: Page) -> None:
    page = page.context.new_page()
    console = open_console(page, "--write")
    visit(page, "tree")
    click(page, "Add child")
    page.get_by_label("Name").fill("setting")
    page.get_by_label("Data").fill("één")
    click(page, "Create")
    expect(page.locator("pre.data")).to_have_text("één")
    click(page, "Edit")
    kazoo.set("/setting", b"\xff\r\n")
    expect(page.locator("pre.data")).to_contain_text("ff 0d 0a")
    click(page, "Save")
    expect(page.locator("dialog")).to_contain_text("Another client has changed")
    screenshot(page, "conflict")
    click(page, "Cancel")
    expect(page.locator("dialog")).to_have_count(0)
    click(page, "Edit")
    page.get_by_label("Data").fill("fe 00")
    click(page, "Save")
    expect(page.locator("dialog")).to_have_count(0)
    assert kazoo.get("/setting")[0] == b"\xfe\x00"
    click(page, "Delete")
    click(page, "Delete node")
    expect(page.locator("h1")).to_have_text("Root")
    assert not kazoo.exists("/setting")
    console.kill()
    expect(page.locator("#offline")).to_contain_text("No connection to `zk ui`")
    page.close()


def failures_are_visible(page: Page) -> None:
    visit(page, "ensemble")
    expect(page.locator(".tiles")).to_contain_text("3 of 3")
    expect(page.locator(".members").get_by_text("leader")).to_have_count(1)
    expect(page.locator(".plot path[d*=L]")).to_have_count(5)
    screenshot(page, "ensemble")
    kazoo.stop()
    os.kill(args.server_pids[2], signal.SIGKILL)
    expect(page.locator(".tiles")).to_contain_text("degraded")
    for pid in args.server_pids[:2]:
        os.kill(pid, signal.SIGKILL)
    expect(page.locator("#offline")).to_contain_text("No connection to ZooKeeper")
    expect(page.locator(".tiles")).to_contain_text("0 of 3")
    page.emulate_media(color_scheme="dark")
    screenshot(page, "outage")


def main() -> None:
    kazoo.start(60)
    expect.set_options(timeout=60_000)
    # Playwright itself turns off background networking, sync and component updates.
    chromium = cleanup.enter_context(sync_playwright()).chromium
    browser = chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu", "--disable-quic"])
    context = browser.new_context(viewport={"width": 1280, "height": 720})
    context.set_default_timeout(60_000)
    errors: list[str] = []
    context.on("weberror", lambda event: errors.append(str(event.error)))
    page = context.new_page()
    open_console(page)
    for scenario in (
        services_and_jobs,
        first_page_lists_what_needs_attention,
        handover_from_curator,
        kazoo_recipes,
        markup_stays_text,
        jobs_in_order_and_in_shards,
        jobs_by_kind,
        shards_without_a_replica,
        many_children,
        edits_check_the_version,
        failures_are_visible,
    ):
        try:
            scenario(page)
        finally:
            assert not errors, errors
        print("ok", scenario.__name__, flush=True)


with cleanup:
    main()
