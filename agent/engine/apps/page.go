package apps

import (
	"errors"
	"fmt"
	"html"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/base/look"
	"github.com/ushercluster/usher/agent/wire/resume"
)

// pageHTML is the template of the engine's own pages, which look like those of the door.
const pageHTML = `<!doctype html>
<html lang="%s">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<link rel="icon" href="data:,">
<title>%[2]s</title>
<style>%[5]s</style>
<h1>%[2]s</h1>
<p>%[3]s</p>
%[4]s
</html>
`

// reloadHTML makes a page reload itself. It prefers a script, because a meta refresh does not reload a URL that has a fragment.
const reloadHTML = `<script>setTimeout(() => location.reload(), 500)</script><noscript><meta http-equiv="refresh" content="1"></noscript>`

// writePage tells a user why the app does not respond. It never shows the app's output, which may contain secrets.
func writePage(w http.ResponseWriter, v *visit, why error) {
	l, h := locale.InLanguageOf(v.Request, time.Now()), w.Header()
	status, heading := http.StatusBadGateway, l.T("%s has stopped", v.title)
	text := l.T("Your administrator can find the reason in its log.")
	foot := `<p><a href="">` + html.EscapeString(l.T("Open the app again")) + `</a></p>`
	switch {
	case errors.Is(why, errNoApp):
		status, heading, text, foot = http.StatusNotFound, l.T("App not found"), l.T("There is no app at this address."), ""
		if v.Referer() != "" {
			text += " " + l.T("If a link in an app led here, your administrator can deploy that app with --own-host.")
		}
	case errors.Is(why, errStarting), errors.Is(why, errBusy), errors.Is(why, errNoOutput):
		status, text, foot = http.StatusServiceUnavailable, l.T("The app will open as soon as it is ready."), reloadHTML
		if heading = l.T("Starting %s", v.title); errors.Is(why, errBusy) {
			heading = l.T("%s is busy", v.title)
		} else if errors.Is(why, errNoOutput) {
			heading = l.T("%s has no data yet", v.title)
		}
		h.Set("Retry-After", "1")
		h.Set("X-Usher-Waiting", "1") // The door must not take this status for a failure of the engine.
	case errors.Is(why, errNoStart):
		heading = l.T("%s could not start", v.title)
	case errors.Is(why, errMemory):
		text = l.T("The app used more memory than it is allowed.")
	}
	h.Set("Cache-Control", "no-store")
	if !v.page {
		http.Error(w, heading+". "+text, status)
		return
	}
	h.Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	fmt.Fprintf(w, pageHTML, l.Language, html.EscapeString(heading), html.EscapeString(text), foot, look.Page())
}

// resumeTexts returns the notices of a page that has lost its connection.
func resumeTexts(v *visit) resume.Texts {
	l := locale.InLanguageOf(v.Request, time.Now())
	return resume.Texts{
		Reconnecting: l.T("Reconnecting…"), Ended: l.T("This page's session has ended."), Reload: l.T("Reload and start over"),
	}
}
