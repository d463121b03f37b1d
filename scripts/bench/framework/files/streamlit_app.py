# The same app as app.py. Streamlit runs each session in a thread, so a lock stands in for the one core that computing scripts would share.
import os
import sys
import threading
import time

import streamlit as st

# Each run of the script has new globals, and st.cache_resource would add to the CPU time of every run.
lock: threading.Lock = vars(sys).setdefault("bench_lock", threading.Lock())

question: str = st.query_params.get("question", "0 0")
with lock:
    time.sleep(float(question.split()[1]))
st.text(f"<answer>{question}{os.environ.get('BENCH_SIGNATURE', '')}</answer>")
