package apps

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// All tabs of a browser share one session, and a request does not say which tab has sent it. If a session has moved to a new version
// while a tab still has a WebSocket to the old one, that tab's downloads and uploads are unknown to the new process. They are then
// repeated at the old one.

// maxRepeated is the size of the largest request body that is repeated. Streamlit accepts uploads of 200 MB.
const maxRepeated = 256 << 20

// earlier returns the other processes to which the session has WebSockets, newest first. The caller holds the lock.
func (u *session) earlier(a *app, now time.Time) (all []*process) {
	for _, p := range a.processes {
		// Another kind may trust another header for the user's name.
		if u.sockets[p] > 0 && p != u.process && p.version.Kind == u.process.version.Kind && !p.silent(now, hungAfter) {
			all = append([]*process{p}, all...)
		}
	}
	return all
}

// repeater sends a visit's request to its process, and then to the earlier ones until one of them knows the path.
type repeater struct {
	*Server
	*visit
}

func (r repeater) RoundTrip(req *http.Request) (*http.Response, error) {
	if len(r.earlier) == 0 || r.socket() || req.ContentLength < 0 || req.ContentLength > maxRepeated {
		return r.Server.send(r.process, req)
	}
	if req.Body != nil {
		if err := r.storeBody(req); err != nil {
			return nil, err
		}
	}
	send := func(p *process) (*http.Response, error) {
		out := req.Clone(req.Context())
		r.authenticate(out.Header, p)
		if out.URL.Host = p.addr; r.body != nil {
			out.Body = io.NopCloser(io.NewSectionReader(r.body, 0, req.ContentLength))
		}
		return r.Server.send(p, out)
	}
	unknown := func(resp *http.Response) bool {
		return resp.StatusCode == http.StatusNotFound ||
			resp.StatusCode == http.StatusBadRequest && strings.HasPrefix(r.rest, "/_stcore/upload_file/") // Streamlit
	}
	first, err := send(r.process)
	if err != nil || !unknown(first) {
		return first, err
	}
	for _, p := range r.earlier {
		resp, err := send(p)
		if err == nil && !unknown(resp) {
			_ = first.Body.Close()
			return resp, nil
		} else if err == nil {
			_ = resp.Body.Close()
		}
	}
	return first, nil
}

// storeBody copies the request's body into a file, which release deletes.
func (r repeater) storeBody(req *http.Request) (err error) {
	defer req.Body.Close()
	if r.body, err = os.CreateTemp(filepath.Join(r.o.StateDir, processesDir), "request-"); err == nil {
		_, err = io.CopyN(r.body, req.Body, req.ContentLength)
	}
	return err
}
