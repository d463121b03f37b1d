import gradio as gr


def fail() -> str:
    raise ValueError("PASSWORD")


with gr.Blocks() as demo:
    clicks, count = gr.State(0), gr.Markdown("clicks=0")
    gr.Button("Add").click(lambda n: (n + 1, f"clicks={n + 1}"), clicks, [clicks, count])
    demo.load(fail, None, gr.Textbox())
demo.launch(server_port=1, show_error=True)
