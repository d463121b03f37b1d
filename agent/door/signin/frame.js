// Script of the page in a frame whose user must sign in. See frame.go.
(() => {
	const note = document.getElementById("note"), data = JSON.parse(note.dataset.frame);
	const say = what => { note.textContent = data[what] ?? "" };
	const home = new URL(data.address).origin, wanted = home + (data.to || location.pathname + location.search + location.hash);
	const goOn = () => {
		history.replaceState(null, "", data.call); // otherwise a URL with a fragment would only scroll
		location.replace(wanted);
	};
	if (data.again || location.origin !== home) {
		document.body.hidden = true;
		return goOn();
	}
	const others = new BroadcastChannel("usher sign-in"); // frames of this host in the same site
	others.onmessage = goOn;

	const call = async form => {
		const answer = await fetch(data.call, {method: "POST", body: new URLSearchParams(form)});
		if (!answer.ok) throw new Error(answer.status);
		return answer.text();
	};
	let popup, asked, watch;
	const fail = () => { clearInterval(watch); popup.close(); say("failed") };
	document.querySelector("button").onclick = () => {
		clearInterval(watch);
		if (popup) popup.close();
		try {
			popup = open("", "_blank", "popup,width=520,height=680"); // open it now, or the pop-up blocker will refuse
		} catch {
			popup = null; // Firefox, in a sandbox
		}
		say(popup ? "" : "blocked");
		if (!popup) return;
		// A provider's page can detach the window, which then appears closed. A second window will not need to visit the provider.
		watch = setInterval(() => { if (popup.closed) { clearInterval(watch); say("closed") } }, 500);
		const own = popup;
		call({}).then(path => { if (own === popup) own.location = asked = home + path }).catch(fail);
	};
	addEventListener("message", e => {
		if (e.origin !== home || !popup || e.source !== popup) return;
		if (!e.data.answer) return popup.postMessage({asked}, home);
		clearInterval(watch);
		popup.close();
		call({answer: e.data.answer}).then(() => { others.postMessage("signed in"); goOn() }, fail);
	});
})();
