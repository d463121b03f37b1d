"""Makes the files in this directory with the real SQLite.

a.db and little.wal are a database with three committed transactions, which grow and shrink it, and an unfinished one. big.wal is the same
log with big-endian checksums. Each line of commits.txt has the length of the log at a commit, and the SHA-256 of the database after SQLite
has checkpointed that much.
"""

import hashlib
import pathlib
import sqlite3
import struct
import tempfile

here: pathlib.Path = pathlib.Path(__file__).parent
FRAME: int = 24 + 512


def big_endian(log: bytes) -> bytes:
    out = bytearray(log)
    out[3] |= 1
    a = b = 0
    parts = [(bytes(out[:24]), 24)] + [(log[at : at + 8] + log[at + 24 : at + FRAME], at + 16) for at in range(32, len(log), FRAME)]
    for data, at in parts:
        for x, y in struct.iter_unpack(">II", data):
            a = (a + x + b) % 2**32
            b = (b + y + a) % 2**32
        out[at : at + 8] = struct.pack(">II", a, b)
    return bytes(out)


def checkpoint(main: bytes, log: bytes) -> str:
    with tempfile.TemporaryDirectory() as folder:
        name = pathlib.Path(folder, "a.db")
        name.write_bytes(main)
        pathlib.Path(folder, "a.db-wal").write_bytes(log)
        db = sqlite3.connect(name)
        assert db.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        db.close()
        return hashlib.sha256(name.read_bytes()).hexdigest()


with tempfile.TemporaryDirectory() as folder:
    name = pathlib.Path(folder, "a.db")
    wal = pathlib.Path(folder, "a.db-wal")
    db = sqlite3.connect(name, isolation_level=None)
    db.executescript("""PRAGMA page_size=512; PRAGMA auto_vacuum=FULL; CREATE TABLE t(x); INSERT INTO t VALUES (zeroblob(900));
        PRAGMA journal_mode=WAL; PRAGMA cache_size=1""")
    ends: list[int] = [32]
    for statement in ["INSERT INTO t VALUES ('row')", "INSERT INTO t VALUES (zeroblob(1500))", "DELETE FROM t WHERE length(x) > 9"]:
        db.execute(statement)
        ends.append(wal.stat().st_size)
    db.executescript("BEGIN; INSERT INTO t VALUES (zeroblob(4000))")
    main, log = name.read_bytes(), wal.read_bytes()
    assert len(log) > ends[-1] and checkpoint(main, big_endian(log)) == checkpoint(main, log[: ends[-1]]) != checkpoint(main, b"")
    (here / "a.db").write_bytes(main)
    (here / "little.wal").write_bytes(log)
    (here / "big.wal").write_bytes(big_endian(log))
    (here / "commits.txt").write_text("".join(f"{end} {checkpoint(main, log[:end])}\n" for end in ends))
