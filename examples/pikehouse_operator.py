"""Runs the monitor and the agent of github.com/pikehouse/operator for one trial.

Each ticket that the monitor opens is reported to the session as a detection. Use the Python of an environment with
that project's packages operator-protocols, operator-core and tikv-observer (operator-tikv in v3.0). Its agent runs any
shell command that its model chooses, with your permissions.

export ANTHROPIC_API_KEY=...
./yard drill run store-lost --runtime compose --grade outcome --prometheus \
    --operator "exec:PYTHON examples/pikehouse_operator.py {pd_url} {prometheus_url}"
"""

import json
import os
import re
import sqlite3
import subprocess
import sys
import time
import urllib.request
from contextlib import closing
from pathlib import Path

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
DATABASE = Path(os.environ["DRILLYARD_TASK_FILE"]).with_name("tickets.db")  # the folder is deleted after the trial
CHECK_INTERVAL_S = 5
PROVIDER_UNAVAILABLE = 75
OUTAGE = re.compile(r"ESCALATED: Error: (Error code: (408|429|5\d\d)|Connection error|Request timed out)")


def read_tickets():
    """Return the tickets, or None while the monitor has not created its database."""
    try:
        with closing(sqlite3.connect(f"{DATABASE.as_uri()}?mode=ro", uri=True)) as database:
            return database.execute("SELECT id, invariant_name, message, diagnosis FROM tickets").fetchall()
    except sqlite3.OperationalError:
        return None


def report_detection(text):
    url = os.environ["DRILLYARD_SESSION"] + "report-detection"
    DIRECT.open(url, json.dumps({"text": text}).encode(), timeout=30).close()


def main(pd_url, prometheus_url):
    os.environ["PYTHONUNBUFFERED"] = "1"
    options = ["--pd", pd_url, "--prometheus", prometheus_url, "--db", DATABASE, "--interval", str(CHECK_INTERVAL_S)]
    cli = Path(sys.executable).with_name("operator")
    # Drillyard stops both processes when the trial ends or this program exits.
    monitor = subprocess.Popen([cli, "monitor", "run", "--subject", "tikv", *options])
    while read_tickets() is None and monitor.poll() is None:
        time.sleep(0.2)
    agent = subprocess.Popen([sys.executable, "-m", "operator_core.agent_lab", DATABASE])
    reported = set()
    while monitor.poll() is None and agent.poll() is None:
        for number, invariant, message, diagnosis in read_tickets() or ():
            if number not in reported:
                report_detection(f"{invariant}: {message}")
                reported.add(number)
            if OUTAGE.match(diagnosis or ""):  # the agent never returns to such a ticket
                print(diagnosis, file=sys.stderr)
                sys.exit(PROVIDER_UNAVAILABLE)
        time.sleep(0.2)
    sys.exit(f"the {'agent' if monitor.poll() is None else 'monitor'} has exited")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: pikehouse_operator.py PD_URL PROMETHEUS_URL")
    main(*sys.argv[1:])
