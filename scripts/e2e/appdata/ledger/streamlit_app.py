"""Commits each entry to a SQLite database of 4 MB in WAL mode, which stays open."""

import sqlite3

import streamlit as st


@st.cache_resource
def connect() -> sqlite3.Connection:
    db = sqlite3.connect("ledger.db", check_same_thread=False, isolation_level=None)
    db.executescript("""PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS entries(name);
        CREATE TABLE IF NOT EXISTS archive AS SELECT randomblob(4000000)""")
    return db


if "entry" in st.query_params:
    connect().execute("INSERT INTO entries VALUES (?)", (st.query_params["entry"],))
elif connect().execute("PRAGMA integrity_check").fetchall() != [("ok",)]:
    st.stop()
st.text("entries " + " ".join(name for (name,) in connect().execute("SELECT name FROM entries")))
