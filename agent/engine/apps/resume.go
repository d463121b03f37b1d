package apps

import (
	"net/http"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/wire/resume"
)

// resumes reports whether an app's pages can replace a lost connection; see package resume.
func (s settings) resumes() bool {
	return isShiny(s.Kind) && (s.Resume == nil || *s.Resume)
}

func (v *visit) getsResumeScript() bool {
	return v.process.version.resumes() && resume.WantsScript(v.Request)
}

func (v *visit) owner() resume.Owner {
	return resume.Owner{App: v.name, Session: v.Header.Get(headerSession), User: v.user()}
}

// holdPage opens the app's WebSocket, and returns when the page has ended. So the visit keeps its process during gaps too.
func (s *Server) holdPage(w http.ResponseWriter, v *visit) {
	out := v.Clone(v.Context())
	s.address(out, v)
	out.Header.Del("Sec-WebSocket-Extensions")
	out.URL.RawQuery = ""
	//nolint:bodyclose // Dial closes it.
	socket, resp, err := websocket.Dial(v.Context(), out.URL.String(), &websocket.DialOptions{
		Host: v.Host, HTTPHeader: out.Header, HTTPClient: withoutRedirects(s.transport),
	})
	switch {
	case err == nil:
		s.pages.Hold(s.pagesCtx, w, v.Request, resume.Session{
			Owner: v.owner(), Socket: socket, Texts: resumeTexts(v), Received: func() { v.process.received.Store(true) },
		})
	case resp != nil && resp.StatusCode >= http.StatusBadRequest: // The app has refused this user.
		w.WriteHeader(resp.StatusCode)
	default:
		writePage(w, v, s.whyFailed(v, err))
	}
}

func withoutRedirects(transport http.RoundTripper) *http.Client {
	return &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}
