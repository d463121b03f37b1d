//go:build linux

package main

import "fmt"

// execute runs Python in the page's kernel, and resolves to "ok" or to an error.
const execute = `new Promise(resolve => {
	const socket = new WebSocket('ws://' + location.host + '/api/kernels/' + kernel + '/channels');
	socket.onopen = () => socket.send(JSON.stringify({channel: 'shell', parent_header: {}, metadata: {}, content: {code: %q, silent: true},
		header: {msg_id: String(Math.random()), msg_type: 'execute_request', session: 's', username: '', version: '5.3'}}));
	socket.onclose = () => resolve('closed');
	socket.onmessage = event => {
		const message = JSON.parse(event.data);
		if (message.msg_type === 'execute_reply') { resolve(message.content.status); socket.close(); }
	};
})`

// others checks servers that usher does not start. They run on two nodes, so that a user who is moved loses their work.
func (t *trial) others() {
	for machine := 1; machine <= 2; machine++ {
		t.on(machine, `start() { systemd-run -E HOME=/root -E PATH=/opt/frameworks/bin /opt/frameworks/bin/python3 "$@"; }
			start -m streamlit run /root/counter.py --server.address=127.0.0.1 --server.headless=true --browser.gatherUsageStats=false
			start /root/job.py
			start -m jupyter_server --allow-root --ip=127.0.0.1 --IdentityProvider.token= --ServerApp.allow_remote_access=True \
				--ServerApp.disable_check_xsrf=True
			for port in 8501 7860 8888; do until bash -c ": </dev/tcp/127.0.0.1/$port" 2>/dev/null; do sleep 1; done; done`)
	}
	t.on(3, `add() { usher application add $1 --host $1.example --engine http://127.0.0.1:$2 --node n1 --node n2 $3; }
		add streamlit 8501 --preset=streamlit; add gradio 7860; add jupyter 8888 --preset=jupyter
		usher application set jupyter --setting session.idle_timeout=10s
		usher central move n3`)
	t.await(`[ "$(usher node list --output json | grep -c '"health": "healthy"')" = 9 ]`)
	button := func(text string) string {
		return fmt.Sprintf("[...document.querySelectorAll('button')].find(b => b.innerText === %q && !b.disabled)", text)
	}
	shows := func(text string) string { return fmt.Sprintf("document.body.innerText.includes(%q)", text) }
	var streamlit, gradio, jupyter tab
	t.useDoor(2)
	t.onlyOn(1, func() { // n1 restarts first, while the job runs.
		jupyter = t.open("jupyter.example", "/", shows("Jupyter"))
		jupyter.do("fetch('/api/kernels', {method: 'POST', body: '{}'}).then(r => r.json()).then(k => window.kernel = k.id)")
		jupyter.want(fmt.Sprintf(execute, "answer = 42"), `"ok"`)
		streamlit = t.open("streamlit.example", "/", button("Count"))
		gradio = t.open("gradio.example", "/", button("Generate"))
	})
	streamlit.do(button("Count") + ".click()")
	streamlit.until(shows("clicks: 1"))
	t.await("! usher session list --output json | grep -q jupyter")
	gradio.do(button("Generate") + ".click()")
	t.on(3, "usher node restart --all --yes --deadline 45s")

	gradio.until(shows("The job is done."))
	t.passed("a Gradio job survives a restart of all nodes")
	streamlit.until(button("Count"))
	streamlit.do(button("Count") + ".click()")
	streamlit.until(shows("clicks: 2"))
	t.passed("a Streamlit page keeps its state")
	jupyter.want(fmt.Sprintf(execute, "assert answer == 42"), `"ok"`)
	t.passed("an absent user of Jupyter returns to their kernel")
}
