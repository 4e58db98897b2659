"""Finds a flooding client and frees a stuck lock, on a terminal and in the console. `check` starts this script."""

import argparse
import json
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack

import pexpect
from kazoo.client import KazooClient
from playwright.sync_api import Locator, Page, expect, sync_playwright

parser = argparse.ArgumentParser()
parser.add_argument("--zk", required=True)
parser.add_argument("--port", type=int, required=True)
parser.add_argument("--second-pid", type=int, required=True)
args = parser.parse_args()
FIRST, SECOND, APACHE = (f"127.0.0.1:{args.port + index}" for index in range(3))
MARKUP = "/<img src=x onerror=alert(1)>"
os.environ["ZK_AUTH"] = "digest:super:test"
cleanup = ExitStack()


def connect(server: str, user: str) -> tuple[KazooClient, str]:
    client = KazooClient(server, timeout=120, auth_data=[("digest", f"{user}:secret")])
    client.start(60)
    cleanup.callback(client.stop)
    return client, hex(client.client_id[0])


def zk(*words: str, server: str = FIRST, code: int = 0) -> str:
    argv = [args.zk, *words, "--connect", server, "--connect-timeout", "60s", "--probe-timeout", "60s"]
    result = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert result.returncode == code, result
    return result.stdout + result.stderr


def eventually(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


def flood(client: KazooClient, path: str, batch: int) -> None:
    stop = threading.Event()

    def run() -> None:
        while not stop.wait(0.2):
            for reply in [client.get_async(path) for _ in range(batch)]:
                reply.wait(60)

    threading.Thread(target=run, daemon=True).start()
    cleanup.callback(stop.set)


def hold_lock(server: str, path: str) -> tuple[str, Callable[[], bool]]:
    """Returns the holder's session, and whether the lock has passed to a waiter."""
    holder, session = connect(server, "billing")
    holder.Lock(path, "stuck").acquire()
    holder.get("/orders/config", watch=lambda _: None)
    successor = connect(FIRST, "billing")[0].Lock(path, "next")
    return session, lambda: successor.is_acquired or successor.acquire(blocking=False)


def command_line(flooder: str, on_apache: str) -> None:
    def ranked() -> bool:
        report = json.loads(zk("top", "--json"))
        assert [member["server"] for member in report["members"]] == ["1", "2", "3"], report
        assert len(report["notes"]) == 1 and report["notes"][0].startswith("server 3: only request rates"), report
        return [row["session"] for row in report["sessions"][:2]] == [flooder, on_apache]

    eventually(ranked)
    print(zk("top"), zk("session", "list"), sep="\n")
    assert on_apache in zk("top", "--no-discover", server=APACHE, code=4)

    session, has_passed = hold_lock(APACHE, "/locks/on-apache")
    shown = zk("session", "show", session)
    print(shown)
    assert "/locks/on-apache/" in shown and "/orders/config (data)" in shown, shown
    assert "/locks/on-apache/" in zk("session", "show", session, "--no-discover", server=APACHE, code=4)
    assert "needs a member that runs zk-server" in zk("session", "close", session, "--no-discover", server=APACHE, code=1)
    assert not has_passed()
    print(zk("session", "close", session, server=APACHE))
    assert has_passed()


def terminal(flooder: str) -> None:
    top = pexpect.spawn(args.zk, ["top", "--connect", FIRST], dimensions=(24, 80), timeout=60, encoding="utf-8")
    for _ in range(2):
        top.expect_exact("\x1b[H")
        top.expect_exact("\x1b[J")
        lines = top.before.replace("\x1b[K", "").splitlines()
        assert len(lines) < 24 and max(map(len, lines)) < 80 and flooder in top.before, lines
    print("\n".join(lines))
    top.sendintr()
    top.expect(pexpect.EOF)
    assert top.wait() == 0


def open_console(page: Page, *options: str) -> None:
    argv = [args.zk, "ui", "--json", "--connect", FIRST, "--session-timeout", "2m", *options]
    console = subprocess.Popen(argv, stdout=subprocess.PIPE, text=True)
    cleanup.callback(console.kill)
    page.goto(json.loads(console.stdout.readline())["url"])
    expect(page.locator("#connection")).to_contain_text("Connected to")


def rows(page: Page, region: str) -> Locator:
    return page.get_by_role("region", name=region, exact=True).locator("tbody tr")


def inspect_layout(page: Page, name: str) -> None:
    clipped = "[document.documentElement, ...document.querySelectorAll('.scroll, .card')].filter(e => e.scrollWidth > e.clientWidth).length"
    for width in (390, 1280):
        page.set_viewport_size({"width": width, "height": 800})
        if directory := os.environ.get("ZK_SCREENSHOTS"):
            page.screenshot(path=f"{directory}/{name}-{width}.png", full_page=True)
        assert page.evaluate(clipped) == 0, f"{name} is clipped at {width} pixels"


def console(page: Page, flooder: str) -> None:
    session, has_passed = hold_lock(SECOND, "/locks/billing-run")
    open_console(page)
    page.get_by_role("link", name="Activity").click()
    expect(rows(page, "Busiest sessions").first).to_contain_text(flooder)
    expect(rows(page, "Busiest paths").first).to_contain_text("/orders/config")
    expect(rows(page, "Large requests").first).to_contain_text("/reports/daily")
    inspect_layout(page, "activity")
    page.get_by_role("button", name="Watches", exact=True).click()
    page.get_by_role("button", name="1", exact=True).click()
    expect(rows(page, "Busiest paths").first).to_contain_text(MARKUP)
    page.reload()
    expect(rows(page, "Busiest paths").first).to_contain_text(MARKUP)
    rows(page, "Busiest sessions").first.get_by_role("link").first.click()
    expect(rows(page, "Watches")).to_have_count(50)
    page.get_by_role("button", name="Next page").click()
    expect(rows(page, "Watches")).to_have_count(10)
    expect(page.get_by_role("button", name="Close session…")).to_be_hidden()
    close = """id => fetch(`/api/sessions/close?id=${id}`,
        { method: "POST", headers: { Authorization: `Bearer ${localStorage[Object.keys(localStorage).find(key => key.includes("token"))]}` } }).then(reply => reply.status)"""
    assert page.evaluate(close, session) == 403

    open_console(page, "--write")
    page.get_by_role("link", name="Sessions").click()
    expect(rows(page, "Sessions").filter(has_text=flooder)).to_contain_text("digest:orders")
    inspect_layout(page, "sessions")
    page.get_by_role("searchbox").fill(session)
    expect(rows(page, "Sessions")).to_have_count(1)
    page.get_by_role("link", name=session).click()
    expect(rows(page, "Ephemeral nodes")).to_contain_text(["/locks/billing-run/"])
    inspect_layout(page, "session")
    page.get_by_role("button", name="Close session…").click()
    expect(page.get_by_role("dialog")).to_contain_text("fencing tokens")
    inspect_layout(page, "close-session")
    assert not has_passed()
    page.get_by_role("button", name="Close session", exact=True).click()
    expect(page.locator("main")).to_contain_text("Closed the session and deleted 1 ephemeral node.")
    assert has_passed()
    page.reload()
    expect(page.locator("main")).to_contain_text("was not found")

    page.get_by_role("link", name="Activity").click()
    os.kill(args.second_pid, signal.SIGSTOP)
    expect(page.locator("main")).to_contain_text(f"Incomplete: server 2 is missing: {SECOND} is unreachable")
    os.kill(args.second_pid, signal.SIGCONT)
    expect(page.locator("main")).not_to_contain_text("Incomplete")


def main() -> None:
    orders, flooder = connect(SECOND, "orders")
    orders.create("/orders/config", b"x" * 900, makepath=True)
    orders.create("/reports/daily", b"x" * 600_000, makepath=True)
    legacy, on_apache = connect(APACHE, "legacy")
    assert "Mode: leader" in legacy.command(b"srvr")
    watcher, _ = connect(FIRST, "gateway")
    for index in range(60):
        watcher.exists(f"{MARKUP}/{index}", watch=lambda _: None)
    flood(orders, "/orders/config", 100)
    flood(legacy, "/orders/config", 10)
    command_line(flooder, on_apache)
    terminal(flooder)
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu", "--disable-quic"])
        page = browser.new_page()
        page.set_default_timeout(60_000)
        errors = []
        page.on("pageerror", lambda error: errors.append(error))
        console(page, flooder)
        assert not errors, errors


with cleanup:
    main()
