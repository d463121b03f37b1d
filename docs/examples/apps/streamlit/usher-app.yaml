title: Dice in Streamlit
