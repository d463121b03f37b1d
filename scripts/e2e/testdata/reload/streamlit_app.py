# The same app as shiny_app.py, except that its pages never die. A lock stands in for a database with one connection.
from __future__ import annotations

import os
import threading
import time

import streamlit as st


@st.cache_resource
def lock() -> threading.Lock:
    return threading.Lock()


name: str = os.environ["SERVER"]
st.text(f"server {name}")

if st.button("Work"):
    with lock():
        time.sleep(0.6)
    st.session_state.runs = st.session_state.get("runs", 0) + 1
st.text(f"runs {st.session_state.get('runs', 0)}.")

if upload := st.file_uploader("File"):
    st.text(f"uploaded {upload.size}")
st.download_button("Save", name, "saved.txt", on_click="ignore")
