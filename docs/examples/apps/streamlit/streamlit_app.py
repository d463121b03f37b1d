"""Serves dice.py together with usher's calls for session state."""

import streamlit as st
from starlette.middleware import Middleware

import usher_state

app: st.App = st.App("dice.py", middleware=[Middleware(usher_state.Recovery)])
