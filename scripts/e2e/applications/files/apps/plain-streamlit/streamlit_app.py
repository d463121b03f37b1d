"""An app that knows nothing about usher. It counts clicks on the server and in the URL."""

import streamlit as st

tick: bool = st.checkbox("Tick")
if st.button("Roll"):
    st.session_state["clicks"] = st.session_state.get("clicks", 0) + 1
    st.query_params["clicks"] = int(st.query_params.get("clicks", 0)) + 1
st.text(f"input={int(tick)} server={st.session_state.get('clicks', 0)} url={st.query_params.get('clicks', 0)}")
if upload := st.file_uploader("File"):
    st.text(f"uploaded={upload.size}")
