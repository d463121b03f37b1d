"""A service and its clients with gRPC's own library, for clients/run.sh. Messages are plain bytes.

    grpc_peer.py serve NAME PORT
    grpc_peer.py call CA DOOR DOOR DOOR    prints results; runs "$DRAIN NODE" to drain a node
"""
import os
import queue
import shlex
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc


def serve(name, port):
    def talk(messages, _):
        for m in messages:
            yield name.encode() + b" " + m

    def fail(_, context):
        context.abort(grpc.StatusCode.NOT_FOUND, "no such thing")

    unary = grpc.unary_unary_rpc_method_handler
    server = grpc.server(ThreadPoolExecutor(32), handlers=[
        grpc.method_handlers_generic_handler("chat.Chat", {
            "Talk": grpc.stream_stream_rpc_method_handler(talk), "Who": unary(lambda *_: name.encode()), "Fail": unary(fail)}),
        grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": unary(lambda *_: b"\x08\x01")}),
    ])
    server.add_insecure_port("127.0.0.1:" + port)
    server.start()
    server.wait_for_termination()


class Talk:
    """A call that streams both ways."""

    def __init__(self, door, key):
        self.out = queue.Queue()
        self.call = door.stream_stream("/chat.Chat/Talk")(iter(self.out.get, None), metadata=[("x-client", key)], timeout=90)

    def say(self, message):
        """Sends a message and returns the name of the engine that echoed it."""
        self.out.put(message)
        name, _, echo = next(self.call).partition(b" ")
        return name.decode() if echo == message else "garbled"

    def end(self):
        self.out.put(None)
        return self.call.code().name


def ask(door, method, key):
    try:
        return door.unary_unary("/chat.Chat/" + method)(b"", metadata=[("x-client", key)], timeout=20).decode()
    except grpc.RpcError as e:
        return e.code().name


def call(ca, *addresses):
    with open(ca, "rb") as f:
        trust = grpc.ssl_channel_credentials(f.read())
    doors = [grpc.secure_channel(a, trust, [("grpc.enable_http_proxy", 0)]) for a in addresses]
    owner = ask(doors[0], "Who", "a")
    print("owner", owner)
    print("sticky", all(ask(d, "Who", "a") == owner for d in doors))
    print("status", *{ask(d, "Fail", "a") for d in doors})
    talks = [Talk(d, "a") for d in doors]
    print("streams", all(t.say(m) == owner for t in talks for m in (b"one", os.urandom(1 << 20))))
    print("many", all(talks[0].say(b"more") == owner for _ in range(3000)))
    subprocess.run(shlex.split(os.environ["DRAIN"]) + [owner], check=True, stdout=sys.stderr)
    time.sleep(2)  # until all doors know
    print("drained", all(t.say(b"two") == owner for t in talks), all(ask(d, "Who", "a") == owner for d in doors))
    print("newcomers", *sorted({ask(doors[n % 3], "Who", f"new{n}") for n in range(12)}))
    print("ends", *{t.end() for t in talks})


{"serve": serve, "call": call}[sys.argv[1]](*sys.argv[2:])
