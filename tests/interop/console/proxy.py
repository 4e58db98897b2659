"""Scenarios for a shared console behind nginx. `check-proxy` starts this in a network and a directory of its own."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

from kazoo.client import KazooClient
from playwright.sync_api import expect, sync_playwright

MANUAL, ONLY = Path(sys.argv[1]).read_text(), sys.argv[2]
SERVER_BLOCK, LOGIN_DIRECTIVES = re.findall(r"```nginx\n(.*?)```", MANUAL, re.DOTALL)
WITH_TOKENS, WITH_LOGIN = [block for block in re.findall(r"```sh\n(.*?)```", MANUAL, re.DOTALL) if "--public-url" in block]
(WRONG_PASSWORD,) = re.findall(r"^curl .*", MANUAL, re.MULTILINE)
URL = "https://ops.example.com/zk/"
SERVICE = "/dubbo/shop.Cart"


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


class Scenario(ExitStack):
    """Each has a server, a console and nginx of its own."""

    def __init__(self, browser):
        super().__init__()
        self.browser, self.errors = browser, []

    def start(self, script, port):
        """Returns a function that kills what the script has started."""
        with open(f"{port}.log", "w") as log:
            process = subprocess.Popen(["sh", "-ec", script], stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True)

        def kill():
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
                wait_for(lambda: not is_listening(port))

        self.callback(kill)
        wait_for(lambda: is_listening(port) or process.poll() is not None)
        assert process.poll() is None, Path(f"{port}.log").read_text()
        return kill

    def deploy(self, console=WITH_TOKENS, server_block=SERVER_BLOCK):
        self.kill_server = self.start("zk-server dev --memory", 2181)
        self.kazoo = KazooClient("127.0.0.1:2181", timeout=40)
        self.kazoo.start(60)
        self.callback(self.kazoo.stop)
        self.kill_console = self.start(console, 8181)
        self.kill_nginx = self.nginx(server_block)

    def nginx(self, server_block):
        paths = "".join(f"{name}_temp_path tmp;" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        Path("nginx.conf").write_text(
            f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {paths}\n{server_block}}}"
        )
        return self.start('nginx -e stderr -p "$PWD" -c "$PWD/nginx.conf"', 443)

    def open(self, address=URL, **options):
        context = self.browser.new_context(viewport={"width": 1280, "height": 720}, ignore_https_errors=True, **options)
        self.callback(context.close)
        context.set_default_timeout(60_000)
        context.on("weberror", lambda event: self.errors.append(str(event.error)))
        page = context.new_page()
        page.goto(address)
        return page

    def sign_in(self, file, fragment=""):
        page = self.open(URL + fragment)
        page.get_by_label("Access token").fill(Path(file).read_text().partition(":")[2].strip())
        click(page, "Sign in")
        expect(page.locator("#connection")).to_contain_text("Connected to")
        return page

    def provider(self, address, root="/dubbo", more=""):
        url = f"tri://{address}/shop.Cart?application=shop&methods=add,get,list&side=provider{more}"
        self.kazoo.create(f"{root}/shop.Cart/providers/{quote(url, safe='')}", ephemeral=True, makepath=True)


def zk(command):
    subprocess.run(["zk", *command.split()], check=True, stdout=subprocess.DEVNULL)


def click(page, name):
    page.get_by_role("button", name=name, exact=True).click()


def screenshot(page, name):
    if directory := os.environ.get("ZK_SCREENSHOTS"):
        page.screenshot(path=f"{directory}/{name}.png", full_page=True)


def audit():
    entries = [json.loads(line) for line in Path("8181.log").read_text().splitlines() if line.startswith("{")]
    return [(entry["user"], entry["audit"], entry["outcome"]) for entry in entries if entry["audit"] != "sign-in"]


def status_of_a_write(page, size=0):
    script = """size => import("./api.js")
        .then(({ api }) => api("node", { path: "/direct" }, { method: "POST", body: "x".repeat(size) }))
        .then(() => 200, (error) => error.status)"""
    return page.evaluate(script, size)


def readers_and_writers(s):
    s.deploy()
    for host in (11, 12):
        s.provider(f"10.0.4.{host}:50051")
    stranger = s.open(URL.rstrip("/"))
    expect(stranger.locator("#offline")).to_have_text("Sign in with your access token.")
    screenshot(stranger, "sign-in")
    stranger.get_by_label("Access token").fill("wröng")
    click(stranger, "Sign in")
    expect(stranger.locator("#offline")).to_contain_text("token is wrong")

    bob, ann = (s.sign_in(file, f"#/services/service?path={SERVICE}") for file in ("read-tokens", "write-tokens"))
    expect(bob.locator("header")).to_contain_text(re.compile(r"Read-only\s*bob"))
    expect(bob.locator(".recipe tbody tr")).to_have_count(2)
    expect(bob.locator(".write:visible")).to_have_count(0)
    assert status_of_a_write(bob, 1 << 20) == 403

    ann.get_by_role("button", name="Drain").first.click()
    expect(ann.locator("dialog")).to_contain_text("shop.Cart::.condition-router")
    expect(ann.locator("dialog")).to_contain_text("may have no effect")
    click(ann, "Drain provider")
    expect(bob.locator(".recipe tbody .badge:visible")).to_have_text(["drained", "provider"])
    expect(ann.get_by_role("button", name="Restore")).to_have_count(2)
    screenshot(ann, "drained")
    click(ann, "Drain")
    expect(ann.locator("dialog")).to_contain_text("10.0.4.12:50051 is the last provider of shop.Cart")
    screenshot(ann, "last-provider")
    click(ann, "Cancel")
    ann.get_by_role("button", name="Restore").first.click()
    click(ann, "Restore provider")
    expect(bob.locator(".recipe tbody .badge:visible")).to_have_text(["provider", "provider"])

    ann.goto(f"{URL}#/tree?path=/dubbo/config/dubbo")
    click(ann, "Add child")
    ann.get_by_label("Name").fill("shop.Cart::.configurators")
    ann.get_by_label("Data").fill("configs:\n- side: consumer\n  providerAddress: [a]\n  parameters: {disabled: true}")
    expect(ann.get_by_label("despite")).to_be_hidden()
    click(ann, "Create")
    expect(ann.locator("dialog")).to_contain_text("unknown key `configs.0.providerAddress`")
    screenshot(ann, "rule-check")
    ann.get_by_label("despite").check()
    click(ann, "Create")
    expect(ann.locator("pre.data")).to_contain_text("providerAddress")
    changes = ["POST providers/drain", "POST providers/restore", "POST node", "POST node"]
    expected = [("ann", change, outcome) for change, outcome in zip(changes, ["done", "done", "failed", "done"])]
    assert audit() == [("bob", "POST node", "refused"), *expected], audit()
    assert Path("write-tokens").read_text()[4:-1] not in Path("8181.log").read_text()

    s.kill_console()
    expect(ann.locator("#offline")).to_contain_text("the proxy replied with status 502")
    expect(ann.locator("pre.data")).to_contain_text("providerAddress")
    s.start(WITH_TOKENS[WITH_TOKENS.index("zk ui") :], 8181)
    expect(ann.locator("#offline")).to_be_empty()
    Path("read-tokens").write_text("bob:another-token-0123456789")
    expect(bob.get_by_label("Access token")).to_be_visible()
    click(ann, "Sign out")
    expect(ann.get_by_label("Access token")).to_be_visible()


def a_draft_outlasts_its_token(s):
    s.deploy()
    s.kazoo.create("/setting", b"old")
    page = s.sign_in("write-tokens", "#/tree?path=/setting")
    dialog = page.locator("dialog")
    click(page, "Edit")
    dialog.get_by_label("Data").fill("draft")
    Path("write-tokens").write_text("ann:second-token-0123456789")
    expect(dialog).to_contain_text("token is wrong")
    click(page, "Save")
    expect(dialog).to_contain_text("you were signed out")
    screenshot(page, "sign-in-dialog")
    dialog.get_by_label("Access token").fill("second-token-0123456789")
    click(page, "Sign in")
    expect(page.get_by_label("Access token")).to_be_hidden()
    click(page, "Save")
    expect(page.locator("pre.data")).to_have_text("draft")

    click(page, "Edit")
    Path("write-tokens").write_text("ann:third-token-0123456789")
    expect(dialog.get_by_label("Access token")).to_be_visible()
    click(page, "Cancel")
    expect(dialog).to_have_count(0)
    page.get_by_label("Access token").fill("third-token-0123456789")
    click(page, "Sign in")
    expect(page.locator("pre.data")).to_be_visible()


def a_dialog_reports_an_outage_once(s):
    s.deploy()
    s.provider("10.0.4.11:50051")
    page = s.sign_in("write-tokens", f"#/services/service?path={SERVICE}")
    click(page, "Drain")
    expect(page.locator("dialog")).to_contain_text("last provider")
    s.kill_server()
    expect(page.locator("#connection")).to_have_text("Disconnected")
    click(page, "Drain provider")
    expect(page.locator("dialog [role=alert]")).to_contain_text("not connected")
    expect(page.locator("dialog .notice")).to_have_count(1)


def a_drain_reports_a_denied_copy(s):
    s.deploy()
    for host in (11, 12):
        s.provider(f"10.0.4.{host}:50051", "/staging")
    s.kazoo.ensure_path("/dubbo")
    zk("acl set /dubbo world:anyone:ra")
    page = s.sign_in("write-tokens", "#/services/service?path=/staging/shop.Cart")
    page.get_by_role("button", name="Drain").first.click()
    click(page, "Drain provider")
    expect(page.locator("dialog")).to_contain_text("will keep calling it")


def status_of_a_wrong_password():
    command = f"{WRONG_PASSWORD} --cacert ops.crt --noproxy '*' --resolve ops.example.com:443:127.0.0.1"
    return int(subprocess.check_output(["sh", "-c", command]))


def login_of_the_proxy(s):
    Path("ops.htpasswd").write_text("ann:{PLAIN}a\nbob:{PLAIN}b\n")
    s.deploy(WITH_LOGIN, SERVER_BLOCK.replace("location /zk/ {", "location /zk/ {\n" + LOGIN_DIRECTIVES))
    ann = s.open(http_credentials={"username": "ann", "password": "a"})
    bob = s.open(http_credentials={"username": "bob", "password": "b"}, extra_http_headers={"X-Forwarded-User": "ann"})
    expect(ann.locator("header")).to_contain_text(re.compile(r"Read-write\s*ann"))
    expect(bob.locator("header")).to_contain_text(re.compile(r"Read-only\s*bob"))
    assert [status_of_a_write(bob), status_of_a_write(ann)] == [403, 200]
    assert audit() == [("bob", "POST node", "refused"), ("ann", "POST node", "done")], audit()
    direct = s.open("http://127.0.0.1:8181/", extra_http_headers={"X-Forwarded-User": "ann"})
    expect(direct.locator("#offline")).to_contain_text("X-Console-Proxy-Secret is missing")
    assert status_of_a_wrong_password() == 401
    s.kill_nginx()
    s.nginx(SERVER_BLOCK.replace("location /zk/ {", "location /zk/ {\n" + re.sub("auth_basic.*", "", LOGIN_DIRECTIVES)))
    assert status_of_a_wrong_password() == 200


def other_proxy_settings(s):
    stripping = SERVER_BLOCK.replace("8181;", "8181/;")
    default_host = stripping.replace("proxy_set_header Host $host;", "")
    s.deploy(server_block=stripping)
    s.sign_in("read-tokens")
    for server_block in (default_host, stripping.replace("/zk/", "/zk")):
        s.kill_nginx()
        s.kill_nginx = s.nginx(server_block)
        s.sign_in("read-tokens")
    for console, server_block, address, cause in [
        ("zk ui --port 8181", default_host, URL, "start `zk ui` with --public-url"),
        ("zk ui --port 8181", SERVER_BLOCK, URL, "start `zk ui` with --public-url"),
        (WITH_TOKENS.replace(".com/", ".com:8443/"), SERVER_BLOCK, URL, "--public-url is https://ops.example.com:8443/zk/"),
        (WITH_TOKENS.replace("/zk/", "/other/"), SERVER_BLOCK, URL, "--public-url is https://ops.example.com/other/"),
        (WITH_TOKENS, stripping.replace("/zk/", "/zk"), URL.rstrip("/"), "an address that ends with a slash"),
        (WITH_TOKENS, SERVER_BLOCK.replace("location", "location /zk/api/ { return 404; } location"), URL, "is not from `zk ui`"),
    ]:
        s.kill_console()
        s.kill_nginx()
        s.kill_console, s.kill_nginx = s.start(console, 8181), s.nginx(server_block)
        page = s.open(address)
        expect(page.get_by_text(cause)).to_be_visible()
        if server_block == default_host:
            screenshot(page, "misconfigured")
        page.close()


def every_view_keeps_its_data_in_an_outage(s):
    s.deploy()
    s.provider("10.0.4.11:50051")
    s.kazoo.Lock("/locks/billing", "holder-1").acquire()
    s.kazoo.create("/setting", b"precious")
    zk("job submit --id export-1 payload")
    session = f"{s.kazoo.client_id[0]:x}"
    views = {
        "activity": "Busiest sessions",
        "sessions": session,
        f"sessions/0x{session}": "/locks/billing",
        "coordination": "holder-1",
        "coordination/recipe?path=/locks/billing": "holder-1",
        "jobs?queue=/jobs": "export-1",
        "jobs/export-1?queue=/jobs": "payload",
        "services": "shop.Cart",
        f"services/service?path={SERVICE}": "10.0.4.11",
        "tree?path=/setting": "precious",
        "tree?path=/locks": "billing",
    }
    ensemble = s.sign_in("write-tokens")
    pages = {view: ensemble.context.new_page() for view in views}
    for view, page in pages.items():
        page.goto(f"{URL}#/{view}")
        expect(page.locator("main")).to_contain_text(views[view])
        expect(page.locator("#connection")).to_contain_text("Connected to")
        # Every view then meets the outage before the page has been told of it.
        page.route("**/api/session?*", lambda route: route.fulfill(json={"server": "127.0.0.1:2181", "write": True}))
    s.kill_server()
    for view, page in pages.items():
        expect(page.locator("#offline")).not_to_be_empty()
        expect(page.locator("main .live", has_text=views[view])).to_have_css("opacity", "0.5")
        expect(page.locator("main .notice.bad")).to_have_count(0)
        if view == "coordination":
            screenshot(page, "outage-coordination")
        page.close()
    expect(ensemble.locator(".tiles")).to_contain_text("unavailable")
    s.kill_console()
    expect(ensemble.locator(".stale .members")).to_contain_text("127.0.0.1:2181")


def focus_stays_on_its_item(s):
    s.deploy()
    s.provider("10.0.4.12:50051")
    s.kazoo.Lock("/locks/m", "holder").acquire()
    zk("job submit --id m p")
    zk("job schedule add m p --cron @yearly")
    page = s.sign_in("write-tokens")

    def add_jobs():
        for name in "az":
            zk(f"job submit --id {name} p")

    def add_a_provider_and_a_warning():
        s.provider("10.0.4.11:50051")
        s.kazoo.create("/dubbo/config/dubbo/shop.Cart::.configurators", b"invalid", makepath=True)

    def add_service():
        s.kazoo.create("/dubbo/a.A/providers", makepath=True)
        s.kazoo.create(f"/dubbo/a.A/consumers/{quote('consumer://10.0.0.1/a.A?category=consumers', safe='')}", makepath=True)
        s.kazoo.delete("/dubbo/config", recursive=True)

    for view, items, control, change in [
        ("jobs?queue=/jobs", ".jobs tbody tr", "button", add_jobs),
        ("jobs?queue=/jobs", ".short tbody tr", "button", lambda: zk("job schedule add a p --cron @yearly")),
        ("coordination?kind=lock", ".recipe", "a.mono", s.kazoo.Lock("/locks/a", "other").acquire),
        ("tree?path=/dubbo", ".children a", ":scope", lambda: s.kazoo.create("/dubbo/b")),
        (f"services/service?path={SERVICE}", ".recipe tbody tr", "button", add_a_provider_and_a_warning),
        ("services", ".services tbody tr", "a", add_service),
    ]:
        page.goto(f"{URL}#/{view}")
        expect(page.locator(items)).to_have_count(1)
        name = page.locator(items).locator("a, .grow.mono, td:nth-child(2):not(:has(a))").first.element_handle()
        page.locator(items).locator(control).first.focus()
        selected = name.evaluate("name => { getSelection().selectAllChildren(name); return String(getSelection()); }")
        page.locator(items).locator(control).first.evaluate("control => { window.focused = control; control.focus(); }")
        change()
        expect(page.locator(items).nth(1)).to_be_visible()
        found = name.evaluate(
            """(name, items) => [document.activeElement === focused, name.closest(items).contains(focused),
                String(getSelection()), [...document.querySelectorAll(items)].indexOf(name.closest(items)) > 0]""",
            items,
        )
        assert selected and found == [True, True, selected, True], (view, items, selected, found)


def different_things_look_different(s):
    s.deploy()
    names = ["a b", "a  b", "a b ", "a\u00a0b", "a\u200b b", "\u00e9", "e\u0301", "a\\u{200b} b"]
    for name in names:
        s.kazoo.create(f"/names/{name}", makepath=True)
    for more in ("&timestamp=1700000000001", "&timestamp=1700000000002"):
        s.provider("127.0.0.1:20880", more="&release=3.3.6&service-name-mapping=true" + more)
    s.provider("127.0.0.1:20880", "/staging")
    page = s.sign_in("read-tokens")
    for view, items, count in [
        ("tree?path=/names", ".children a", len(names)),
        ("services", ".services tbody td:last-child", 2),
        (f"services/service?path={SERVICE}", ".recipe tbody td:nth-child(2)", 2),
        (f"tree?path={SERVICE}/providers", ".children .grow", 2),
    ]:
        page.goto(f"{URL}#/{view}")
        expect(page.locator(items)).to_have_count(count)
        texts = page.locator(items).all_inner_texts()
        assert len({" ".join(text.split()) for text in texts}) == count, texts
        assert page.locator(items).evaluate_all("all => all.every((it) => it.scrollWidth <= it.clientWidth)"), view
    screenshot(page, "long-names")
    page.goto(f"{URL}#/tree")
    for text, count in [("127.0.0.1:20880", 3), ("a\\u{a0}b", 1)]:
        page.get_by_label("Filter").fill(text)
        click(page, "Search subtree")
        expect(page.locator(".children a", has_text=text)).to_have_count(count)


def members_are_told_apart(s):
    stop = s.start("zk-server dev --members 3", 2183)
    wait_for(lambda: "commands:" in Path("2183.log").read_text())
    zk("status")
    assert "autopurge" not in Path("2183.log").read_text()
    stop()
    wait_for(lambda: not is_listening(2181) and not is_listening(2182))

    lines = "".join(f"server.{n + 4}=127.0.0.1:288{n}:388{n}\n" for n in (1, 2, 3))
    for n in (1, 2, 3):
        Path(f"m{n}").mkdir()
        Path(f"m{n}/myid").write_text(str(n + 4))
        settings = f"tickTime=2000\ninitLimit=20\nsyncLimit=20\nadmin.enableServer=false\ndataDir=m{n}\nclientPort=218{n}\n"
        Path(f"m{n}.cfg").write_text(settings + lines)
        s.start(f"zk-server m{n}.cfg", 2180 + n)
    s.start(WITH_TOKENS.replace("zk ui", "zk ui --connect 127.0.0.1:2183,127.0.0.1:2181,127.0.0.1:2182"), 8181)
    s.nginx(SERVER_BLOCK)
    page = s.sign_in("read-tokens")
    expect(page.locator(".members tbody td:first-child")).to_have_text(["Server 7", "Server 5", "Server 6"])
    screenshot(page, "members")


def main():
    certificate = "req -x509 -newkey rsa:2048 -nodes -subj /CN=ops.example.com -keyout ops.key -out ops.crt"
    subprocess.run(["openssl", *certificate.split()], check=True, capture_output=True)
    expect.set_options(timeout=60_000)
    scenarios = [
        readers_and_writers,
        a_draft_outlasts_its_token,
        a_dialog_reports_an_outage_once,
        a_drain_reports_a_denied_copy,
        login_of_the_proxy,
        other_proxy_settings,
        every_view_keeps_its_data_in_an_outage,
        focus_stays_on_its_item,
        different_things_look_different,
        members_are_told_apart,
    ]
    scenarios = [scenario for scenario in scenarios if not ONLY or scenario.__name__ in ONLY.split(",")]
    assert scenarios, f"unknown scenario {ONLY}"
    with sync_playwright() as playwright:
        options = ["--disable-gpu", "--disable-quic", "--no-proxy-server", "--host-resolver-rules=MAP ops.example.com 127.0.0.1"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=options)
        for scenario in scenarios:
            with Scenario(browser) as s:
                scenario(s)
            assert not s.errors, s.errors
            print("ok", scenario.__name__, flush=True)


main()
