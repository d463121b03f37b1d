"""Rolls a die. The rolls exist only on the server, and usher_state keeps them when the session moves."""

import random

import streamlit as st

import usher_state

rolls: list[int] = usher_state.get(st.context.headers).setdefault("rolls", [])

st.title("Dice")
st.text(f"Hello, {st.context.headers.get('X-User', 'guest')}.")
if st.button("Roll"):
    rolls.append(random.randint(1, 6))
st.text(f"Rolls: {rolls}")
