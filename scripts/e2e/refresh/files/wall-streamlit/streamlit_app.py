from pathlib import Path

import streamlit as st

region: str = st.radio("Region", ["north", "south"])


@st.fragment(run_every=5)
def show() -> None:
    rows: list[str] = Path("output/rows.txt").read_text().split()
    st.write(f"Data: {len(rows)} {rows[-1]} {region}")


show()
