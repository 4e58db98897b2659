"""Drives `zk shell` and `zk lock` on a pseudo-terminal. Usage: terminal.py ZK CONNECT HISTORY_FILE"""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pexpect

zk, connect, history = sys.argv[1:]


def spawn(command: str, *args: str) -> pexpect.spawn:
    env = {**os.environ, "TERM": "xterm", "ZK_HISTORY": history}
    return pexpect.spawn(zk, [command, "--connect", connect, *args], env=env, timeout=60, encoding="utf-8")


def enter(process: pexpect.spawn, keys: str, *expected: str) -> None:
    process.send(keys)
    for text in expected:
        process.expect_exact(text)


def exit_code(process: pexpect.spawn) -> int:
    process.expect(pexpect.EOF)
    return process.wait()


shell = spawn("shell")
shell.expect_exact("(CONNECTED) 0] ")
enter(shell, "cre\t'/two words' hello\raddauth digest ann:secret\rsync /\r", "Created /two words", "Sync is OK", " 2] ")
enter(shell, "get -w /tw\t\r", "hello", " 3] ")
subprocess.run([zk, "set", "/two words", "\x1b[2J", "--connect", connect], check=True)
shell.expect_exact("NodeDataChanged path:/two words")
enter(shell, "\x04")
assert exit_code(shell) == 0
assert "secret" not in Path(history).read_text()

shell = spawn("shell")
shell.expect_exact(" 0] ")
enter(shell, "\x1b[A\r", r"\u{1b}[2J", " 1] ")
enter(shell, "rmr '/two words'\rquit\r")
assert exit_code(shell) == 0

# The command can read from the terminal and receives Ctrl-C.
lock = spawn("lock", "/terminal", "--json", "--", "sh", "-c", "while read -r line; do echo got $line; done")
lock.expect_exact("started")
enter(lock, "one\r", "got one")
enter(lock, "\x03")
assert exit_code(lock) is None and lock.signalstatus == signal.SIGINT
print("ok terminal")
