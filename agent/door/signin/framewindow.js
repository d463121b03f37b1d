// Script of the pop-up window that signs in for a frame. See frame.go. It sends the result only to the same-origin page
// that requested it.
(() => {
	if (!opener) return;
	const {answer} = JSON.parse(document.getElementById("note").dataset.frame);
	addEventListener("message", e => {
		if (e.origin === location.origin && e.source === opener && e.data.asked === location.origin + location.pathname + location.search) {
			opener.postMessage({answer}, location.origin);
		}
	});
	opener.postMessage({}, location.origin);
})();
