"""Tests docs/examples/apps/*/usher_state.py, which must be on PYTHONPATH."""

import datetime
import unittest
from unittest import mock

from starlette.responses import Response
from starlette.testclient import TestClient

import usher_state

PATH = "/.well-known/usher/sessions"


def state(key):
    return usher_state.get({"x-usher-session": key})


class RecoveryTest(unittest.TestCase):
    def setUp(self):
        usher_state._sessions.clear()
        self.client = TestClient(usher_state.Recovery(Response("app")), headers={"User-Agent": "usher"})
        self.cursor = ""

    def poll(self):
        page = self.client.get(PATH, params={"since": self.cursor}).json()
        self.cursor, self.more = page["cursor"], page["more"]
        self.problems = {s["id"]: s["problem"] for s in page["sessions"] if "problem" in s}
        return {s["id"]: s["state"] for s in page["sessions"]}

    def test_only_changes_are_listed(self):
        state("a")["list"], state("b")["text"] = [], "ü"
        self.assertEqual(self.poll(), {"a": {"list": []}, "b": {"text": "ü"}})
        state("a")["list"].append(1)
        self.assertEqual(self.poll(), {"a": {"list": [1]}})
        self.assertEqual(self.poll(), {})
        self.cursor = "earlier-99"
        self.assertEqual(len(self.poll()), 2)

    def test_pages(self):
        for i in range(150):
            state(str(i))["n"] = i
        self.assertEqual([(len(self.poll()), self.more) for _ in range(2)], [(100, True), (50, False)])

    def test_one_bad_state_affects_no_other(self):
        for key, value in {"set": {"private"}, "nan": float("nan"), "surrogate": "\ud800", "huge": "x" * 5_000_000, "good": 1}.items():
            state(key)["v"] = value
        with self.assertLogs() as logs:
            got = self.poll()
        self.assertEqual(got, {"set": {}, "nan": {}, "surrogate": {}, "huge": " " * 32768, "good": {"v": 1}})
        self.assertNotIn("private", str(logs.output))

    def test_bad_value_costs_only_its_key_and_is_reported(self):
        state("a")["n"] = 1
        self.poll()
        state("a").update({"day": datetime.date(2030, 1, 2), "mean": [float("nan")], (1, 2): 3})
        with self.assertLogs(level="WARNING") as logs:
            self.assertEqual((self.poll(), self.problems), ({"a": {"n": 1}}, {"a": "incomplete"}))
            self.assertEqual(self.poll(), {})
        self.assertEqual(len(logs.output), 3)
        self.assertIn("'day' is not saved", logs.output[0])
        state("a").clear()
        self.assertEqual((self.poll(), self.problems), ({"a": {}}, {}))

    def test_check_returns_the_cursor_and_loses_no_change(self):
        self.poll()
        state("a")["n"] = 1
        self.assertEqual(self.client.get(PATH, params={"since": self.cursor, "check": 1}).json()["cursor"], self.cursor)
        self.assertEqual(self.poll(), {"a": {"n": 1}})

    def test_restore(self):
        held = state("a")
        held["old"] = 1
        for key, body, status in [
            ("a", '{"state": {"new": 2}}', 204),
            ("b", '{"state": {}}', 404),
            ("a", '{"state": []}', 422),
            ("a", "[", 400),
            ("a", " " * 70_000, 413),
        ]:
            self.assertEqual(self.client.put(f"{PATH}/{key}", content=body, headers={"X-Usher-Session": "a"}).status_code, status)
        self.assertEqual(held, {"new": 2})
        self.assertEqual(self.poll(), {"a": {"new": 2}})

    def test_secret(self):
        client = TestClient(usher_state.Recovery(Response("app"), secret="right"))
        self.assertEqual([client.get(PATH, headers={"Authorization": f"Bearer {s}"}).status_code for s in ("wrong", "right")], [401, 200])
        self.assertEqual(client.get("/").text, "app")

    def test_states_are_protected_by_default(self):
        self.assertEqual(self.client.get(PATH, headers={"User-Agent": "python-requests/2"}).status_code, 401)
        with mock.patch.dict("os.environ", USHER_APP_SECRET="right"):
            client = TestClient(usher_state.Recovery(Response("app")), headers={"User-Agent": "usher"})
        self.assertEqual([client.get(PATH, headers={"Authorization": f"Bearer {s}"}).status_code for s in ("wrong", "right")], [401, 200])

    def test_users_without_usher_share_nothing(self):
        usher_state.get({})["n"] = usher_state.get({"sec-websocket-key": "a"})["n"] = 1
        self.assertEqual([usher_state.get({"sec-websocket-key": key}) for key in ("", "a", "b")], [{}, {"n": 1}, {}])

    def test_only_unconnected_sessions_are_forgotten(self):
        state("gone")["n"] = state("connected")["n"] = 1
        with mock.patch.object(usher_state, "time", mock.Mock(monotonic=lambda: 1e12)):
            self.client.get("/", headers={"X-Usher-Session": "connected"})
        self.assertEqual(self.poll(), {"connected": {"n": 1}})


unittest.main()
