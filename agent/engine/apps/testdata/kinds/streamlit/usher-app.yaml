kind: streamlit
