"""A command for `zk job work` that logs its attempts, and the check that the jobs of each key ran in order."""

import sys
from collections import defaultdict
from pathlib import Path

# Logs the start and end of each attempt to the file $0. Some first attempts fail, so later jobs must wait for a retry.
SCRIPT = """
read -r n
echo "$ZK_JOB_KEY $n $ZK_FENCING_TOKEN start" >>"$0"
sleep 0.01
[ $((n % 17)) != 5 ] || [ "$ZK_JOB_ATTEMPT" != 1 ] || exit 1
echo "$ZK_JOB_KEY $n $ZK_FENCING_TOKEN end" >>"$0"
"""


def check_order(log: Path, keys: int, length: int) -> int:
    """Returns the number of attempts."""
    events = defaultdict(list)
    for key, number, token, event in map(str.split, log.read_text().splitlines()):
        events[key].append((int(number), int(token), event))
    if len(events) != keys:
        sys.exit(f"only {len(events)} of {keys} keys ran")
    for key, lines in events.items():
        current, newest, has_ended = -1, 0, True
        for number, token, event in lines:
            if event == "end":
                in_order = (number, token) == (current, newest)
            else:
                in_order = token > newest and (number == current or (number == current + 1 and has_ended))
            if not in_order:
                sys.exit(f"{key}: {event} of job {number} ({token}) after job {current} ({newest})")
            current, newest, has_ended = number, token, event == "end"
        if (current, has_ended) != (length - 1, True):
            sys.exit(f"{key} stopped at job {current}")
    return sum(event == "start" for lines in events.values() for _, _, event in lines)
