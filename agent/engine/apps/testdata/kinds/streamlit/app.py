import pathlib

import streamlit as st

clicked, file, version = st.button("Add"), st.file_uploader("File"), pathlib.Path("version").read_text()
st.text(f"clicks={int(clicked)} uploaded={file and file.size} {version}")
st.audio(version.encode())
raise ValueError("PASSWORD")
