import time

import gradio


def work() -> str:
    time.sleep(30)
    return "The job is done."


gradio.Interface(work, [], gradio.Markdown(), flagging_mode="never", analytics_enabled=False).launch(server_port=7860)
