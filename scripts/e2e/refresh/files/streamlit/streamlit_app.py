from pathlib import Path

import streamlit as st

st.write("Data: " + Path("output/data.txt").read_text())
