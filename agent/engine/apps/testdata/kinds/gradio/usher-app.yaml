kind: gradio
