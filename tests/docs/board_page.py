"""Uses the web page of the services tutorial in headless Chromium, as Alice and Bob on different nodes.

    board_page.py notes          tests the first version of the page
    board_page.py votes [FILE]   tests the second version, and saves a screenshot in FILE

The tutorial runs this from hidden blocks, while its `zraft dev` is up. It talks to Chromium by the DevTools protocol.
"""

import base64
import json
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from websockets.sync.client import connect

TIMEOUT_S = 120
CHROMIUM = [
    "chromium",
    "--headless",
    "--no-sandbox",  # The sandbox does not work for root.
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-dev-shm-usage",
    "--disable-gpu",
    "--disable-sync",
    "--remote-debugging-port=0",
]


def wait_for(what, condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.05)
    return result


class Browser:
    def __init__(self, socket):
        self.socket = socket
        self.last_id = 0

    def send(self, method, session=None, **params):
        self.last_id += 1
        target = {"sessionId": session} if session else {}
        self.socket.send(json.dumps({"id": self.last_id, "method": method, "params": params, **target}))
        while (message := json.loads(self.socket.recv(TIMEOUT_S))).get("id") != self.last_id:
            pass
        assert "result" in message, message
        return message["result"]


@contextmanager
def chromium():
    with ExitStack() as stack:
        profile = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        process = stack.enter_context(
            subprocess.Popen([*CHROMIUM, f"--user-data-dir={profile}"], stderr=subprocess.DEVNULL)
        )
        stack.callback(process.terminate)
        address = Path(profile, "DevToolsActivePort")
        wait_for("Chromium to start", lambda: address.exists() and "/devtools/" in address.read_text())
        port, path = address.read_text().split()
        yield Browser(stack.enter_context(connect(f"ws://127.0.0.1:{port}{path}", open_timeout=TIMEOUT_S)))


def note(text):
    """Returns a JavaScript expression for the list item with this text."""
    return f"[...document.querySelectorAll('li')].find((li) => li.firstElementChild.textContent === {json.dumps(text)})"


class Window:
    def __init__(self, browser, user, port):
        token = subprocess.check_output(["zraft", "token", user], text=True).strip()
        target = browser.send("Target.createTarget", url="about:blank", newWindow=True)
        self.browser = browser
        self.session = browser.send("Target.attachToTarget", flatten=True, **target)["sessionId"]
        self.send("Page.navigate", url=f"http://127.0.0.1:{port}/app/#token={token}")
        self.expect(note("Buy tea"))

    def send(self, method, **params):
        return self.browser.send(method, self.session, **params)

    def run(self, script):
        result = self.send("Runtime.evaluate", expression=script)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def expect(self, condition):
        wait_for(condition, lambda: self.run(f"Boolean({condition})"))

    def add(self, text):
        self.run(f"document.querySelector('input').value = {json.dumps(text)}")
        self.run("document.querySelector('form button').click()")
        self.expect(f"{note(text)} && document.querySelector('input').value === ''")

    def click(self, text, button):
        self.expect(note(text))
        self.run(f"{note(text)}.querySelector('.{button}').click()")


def notes(alice, bob):
    text = "<b>Markup</b> stays text"
    alice.add(text)
    bob.click(text, "remove")
    bob.expect("document.querySelector('#status').textContent === 'this note belongs to alice'")
    alice.click(text, "remind")
    bob.expect(f"getComputedStyle({note(text)}).backgroundColor === 'rgb(249, 208, 220)'")
    alice.click(text, "remove")
    bob.expect(f"!{note(text)}")


def votes(alice, bob, screenshot=None):
    text = "Lunch at the market on Thursday?"
    bob.add(text)
    bob.click(text, "vote")
    alice.click(text, "vote")
    for window in alice, bob:
        window.expect(f"{note(text)}.querySelector('.vote').textContent === 'Vote (2)'")
    if screenshot:
        alice.send("Emulation.setDeviceMetricsOverride", width=760, height=460, deviceScaleFactor=1, mobile=False)
        Path(screenshot).write_bytes(base64.b64decode(alice.send("Page.captureScreenshot")["data"]))


if __name__ == "__main__":
    test = {"notes": notes, "votes": votes}[sys.argv[1]]
    with chromium() as browser:
        test(Window(browser, "alice", 7400), Window(browser, "bob", 7401), *sys.argv[2:])
