package apps

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
)

// apiCall handles a call of the engine API. It returns the response's body, an engine.Problem, a streamedBody, or nil for status 204.
type apiCall func(*http.Request) any

// streamedBody writes a response itself.
type streamedBody func(http.ResponseWriter)

func (s *Server) routes() http.Handler {
	const prefix = engine.DefaultPrefix
	mux, denials := http.NewServeMux(), s.o.Log.Sample(&zerolog.BurstSampler{Burst: 1, Period: time.Minute})
	mux.HandleFunc("GET "+prefix+"health", func(http.ResponseWriter, *http.Request) {})
	for pattern, call := range map[string]apiCall{
		"GET " + prefix + "load":          s.getLoad,
		"GET " + prefix + "documents":     func(*http.Request) any { return s.documents() },
		"GET " + prefix + "versions":      s.getVersions,
		"GET " + prefix + "log":           s.getLog,
		"POST " + prefix + "changed":      func(*http.Request) any { s.requestScan(); return nil },
		"POST " + prefix + "reload":       s.postReload,
		"POST " + prefix + "unload":       s.appCall(s.postUnload),
		"POST " + prefix + "stop":         s.postStop,
		"POST " + prefix + "start":        s.appCall(s.postStart),
		"POST " + prefix + "repair":       s.appCall(s.postRepair),
		"POST " + prefix + "trial":        s.postTrial,
		"POST " + prefix + "refresh":      s.postRefresh,
		"POST " + prefix + "exit":         s.postExit,
		"POST " + prefix + "retire":       s.postRetire,
		"PUT " + prefix + "secrets":       s.putSecrets,
		"GET " + prefix + "sessions":      s.getSessions,
		"PUT " + prefix + "sessions/{id}": s.putSession,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := s.authorize(r); err != nil {
				denials.Warn().Err(err).Str(logs.Addr, r.RemoteAddr).Msg("denied a call of the engine API")
				respond(w, problem(http.StatusUnauthorized, engine.CodeDenied, err.Error()))
				return
			}
			// Limit the time for reading the body. The deadline does not cut off a long call, because net/http clears it once the body has
			// been read.
			if r.Body != http.NoBody {
				_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(10 * time.Second))
				limit := int64(64 << 10)
				if r.URL.Path == prefix+"secrets" {
					limit = engine.MaxSecretsBody
				}
				r.Body = http.MaxBytesReader(w, r.Body, limit)
			}
			respond(w, call(r))
		})
	}
	return mux
}

// agentUser returns the ID of the agent's user, who owns the library's .usher directory. It remembers the last owner that it found,
// because apps keep running if the library is gone.
func (s *Server) agentUser() int {
	owner := engine.FileOwner(filepath.Join(s.o.Dir, fsm.OwnFolder))
	s.mu.Lock()
	defer s.mu.Unlock()
	if owner != engine.UnknownUser {
		s.owner = owner
	}
	return s.owner
}

var errSecret = errors.New("the engine API requires the shared secret")

func (s *Server) authorize(r *http.Request) error {
	if s.o.SecretFile == "" {
		return engine.CheckCaller(r, s.agentUser())
	}
	secret, err := engine.ReadSecret(s.o.SecretFile)
	if err != nil {
		s.o.Log.Error().Err(err).Msg("engine secret unreadable")
		return errSecret
	}
	if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+secret)) != 1 {
		return errSecret
	}
	return nil
}

func problem(status int, code, detail string) engine.Problem {
	return engine.Problem{Status: status, Code: code, Detail: detail}
}

func unknownApp() engine.Problem {
	return problem(http.StatusNotFound, engine.CodeUnknown, errNoApp.Error())
}

func respond(w http.ResponseWriter, body any) {
	switch body := body.(type) {
	case nil:
		w.WriteHeader(http.StatusNoContent)
		return
	case streamedBody:
		body(w)
		return
	case engine.Problem:
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(body.Status)
	default:
		w.Header().Set("Content-Type", "application/json")
	}
	_, _ = w.Write(encode(body))
}

// encode returns v as JSON. It does not escape HTML characters, because that could push a session's state over its size limit.
func encode(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(v) // The API's types cannot fail.
	return b.Bytes()
}

// document finds an app by its key, which document.ignore_case may have converted to lowercase. The caller holds the lock.
func (s *Server) document(key string) *app {
	found := s.apps[key]
	for _, name := range names(s.apps) {
		if found == nil && strings.EqualFold(name, key) {
			found = s.apps[name]
		}
	}
	return found
}

func (s *Server) getLoad(*http.Request) any {
	r := engine.Report{Version: 1, Documents: []engine.DocumentReport{}, Isolation: s.isolation}
	r.ListTag = fmt.Sprintf("%.8x", sha256.Sum256(encode(s.documents())))
	s.mu.Lock()
	defer s.mu.Unlock()
	r.Apps = &engine.AppsReport{Folder: s.o.Dir, SecretsTag: s.secrets.Tag, DataFolder: s.dataDir(), ConfinesSecrets: true}
	r.Apps.StandardKinds, r.Apps.OwnHosts = !s.o.Config.recognizesMore, true
	r.Apps.Refreshes = true
	r.Apps.ReadOnly = true
	if s.retiring {
		r.Apps.Retiring = s.o.Version
	}
	// Scale the load so that 95% is reported as saturated, as the process driver does.
	r.LoadPermille = new(min(int(s.load/0.95*100)*10, 1000))
	for _, a := range s.apps {
		d, users := engine.DocumentReport{Key: a.name, Processes: len(a.processes), CPUPercent: int(a.cores * 100)}, a.users(time.Now())
		for _, p := range a.processes {
			d.Bytes, d.Users = d.Bytes+p.bytes, d.Users+users[p]
		}
		if v := a.candidate(); v != nil && v.Keep > 0 && len(r.Apps.Kept) < engine.MaxReportDocuments {
			r.Apps.Kept = append(r.Apps.Kept, a.name)
		}
		if d.Processes > 0 {
			r.Documents, r.Sessions = append(r.Documents, d), r.Sessions+d.Users
		}
	}
	slices.SortFunc(r.Documents, func(x, y engine.DocumentReport) int { return cmp.Compare(y.Bytes, x.Bytes) })
	r.Documents = r.Documents[:min(len(r.Documents), engine.MaxReportDocuments)]
	return r
}

func (s *Server) getVersions(*http.Request) any {
	s.mu.Lock()
	defer s.mu.Unlock()

	byApp := map[string][]api.AppVersion{}
	for name, a := range s.apps {
		byApp[name] = a.running(time.Now())
	}
	return byApp
}

func (s *Server) documents() engine.DocumentList {
	const maxText = 300
	s.mu.Lock()
	defer s.mu.Unlock()
	list := []engine.ListedDocument{}
	for _, name := range names(s.apps) {
		a := s.apps[name]
		d := engine.ListedDocument{Key: name, Error: a.problem}
		if v := a.candidate(); v != nil {
			d.Title, d.Description, d.Version = oneLine(v.Title, maxText), oneLine(v.Description, maxText), v.id
			d.Error = cmp.Or(d.Error, a.newest().failure, a.crashReport(time.Now()))
			d.Discards = a.wrote && (a.newest().Data == nil || *a.newest().Data) // With data: true, they are from before that line.
		}
		if v := a.serving(); v != nil {
			d.Data = v.output.Began
		}
		if v := a.awaiting; v != nil {
			d.Title = cmp.Or(d.Title, oneLine(v.Title, maxText))
			d.Error = cmp.Or(d.Error, v.failure)
		}

		d.Refused = a.refusalReport(time.Now())
		d.Discards = d.Discards || d.Refused != ""
		d.Error = withRefusal(d.Error, d.Refused, maxText)

		if a.hasFolder && a.cannotStart(time.Now()) {
			d.Version = ""
		}
		if d.Error = oneLine(d.Error, maxText); !a.removed && len(list) < engine.MaxListedDocuments {
			list = append(list, d)
		}
	}
	return engine.DocumentList{Documents: list}
}

func (s *Server) getLog(r *http.Request) any {
	n, err := strconv.Atoi(cmp.Or(r.FormValue("lines"), "100"))
	if err != nil || n < 0 {
		return problem(http.StatusBadRequest, engine.CodeBadRequest, "lines must be a number from 0")
	}
	var a *app
	s.locked(func() { a = s.document(r.FormValue("document")) })
	if a == nil {
		return unknownApp()
	}

	if before, err := time.Parse(time.RFC3339Nano, r.FormValue("before")); err == nil {
		s.saveLog(a)
		return engine.DocumentLog{Lines: s.savedLines(a, min(n, engine.MaxLogLines), before)}
	}
	return engine.DocumentLog{Lines: a.log.last(n)}
}

// postReload starts a process that replaces the app's other processes once it is ready.
func (s *Server) postReload(r *http.Request) (result any) {
	var req engine.ReloadRequest
	err := json.NewDecoder(r.Body).Decode(&req)
	if err := cmp.Or(err, req.Validate()); err != nil {
		return problem(http.StatusBadRequest, engine.CodeBadRequest, err.Error())
	}
	ctx, cancel := context.WithTimeout(r.Context(), req.Timeout())
	defer cancel()
	if req.Task != "" && !s.awaitLull(ctx, req) {
		return problem(http.StatusGatewayTimeout, engine.CodeTimeout, "the reload ended while it was waiting for the app's users")
	}
	var p *process
	began := time.Now()
	s.requestScan() // Scan now, because the previous task of a chain may just have changed the folder.
	done := s.await(ctx, func() bool {
		// Begin only after a scan that started after this call, and once any change that it found has been copied.
		if a := s.document(req.Document); p == nil && s.scanned.After(began) && (a == nil || !a.updating) {
			p, result = s.beginReload(a, req.Fence)
		}
		return result != nil || p != nil && (p.ready || p.ended != nil)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case result != nil:
		return result
	case p != nil && p.ready:
		message := "restarted with version " + p.version.id
		if p.version.isLive() && p.app.outdatedPages(time.Now()) > 0 {
			message += "; open pages no longer follow refresh.live until they are reloaded"
		}
		return engine.ReloadResult{DurationMS: time.Since(began).Milliseconds(), Message: message}
	case !done:
		if p != nil {
			p.app.end(p, errUnused, time.Now())
		}
		return problem(http.StatusGatewayTimeout, engine.CodeTimeout, "the app was not ready in time")
	case errors.Is(p.ended, errUnused):
		return problem(http.StatusConflict, engine.CodeStaleFence, "a later reload or deployment took its place")
	}
	return problem(http.StatusInternalServerError, engine.CodeFailed, "the app did not start: "+p.ended.Error()+"; see usher app log")
}

// awaitLull waits until an app with one process has no work, because a reload would end its pages. It leaves enough of the reload's time
// for the process to stop and the next to start, or half of it. It returns false if ctx or the server ends.
func (s *Server) awaitLull(ctx context.Context, req engine.ReloadRequest) bool {
	began, noted := time.Now(), false
	return s.await(ctx, func() bool {
		a := s.document(req.Document)
		isSingle := func(p *process) bool { return p.ready && p.version.single }
		if a == nil || len(a.versions) == 0 || !slices.ContainsFunc(a.processes, isSingle) {
			return true
		}
		limit := req.Timeout() - min(busyGrace+time.Duration(a.newest().StartTimeout), req.Timeout()/2)
		if !a.hasWork(time.Now()) || time.Since(began) >= limit {
			return true
		}
		if !noted {
			noted = true
			a.log.add(fmt.Sprintf("usher: a reload by task %q waits for up to %s until the app is not in use", req.Task, limit))
		}
		return false
	})
}

// beginReload starts a process of the app's newest version and returns it. If the reload is refused, or the app is merely idle, it
// instead returns nil and the response to the reload call. The caller holds the lock.
func (s *Server) beginReload(a *app, fence uint64) (*process, any) {
	if a == nil || a.removed {
		return nil, unknownApp()
	}
	running := a.reload != nil && !a.reload.ready && a.reload.ended == nil
	switch {
	case fence != 0 && fence < a.fence:
		return nil, problem(http.StatusConflict, engine.CodeStaleFence, "a higher fencing token was seen for this app")
	case running && fence <= a.fence:
		return nil, problem(http.StatusConflict, engine.CodeRunning, "the app is already being reloaded")
	case a.problem != "" || len(a.versions) == 0:
		return nil, problem(http.StatusInternalServerError, engine.CodeFailed, a.problem)
	}
	switch a.fence = max(a.fence, fence); {
	case len(a.processes) > 0:
	case a.newest().failure == "":
		return nil, engine.ReloadResult{Message: "the app is not running, and will read its data when it starts"}
	case !s.mayStart(a): // Another node may be writing the app's data, so only a request can start it here.
		a.newest().retryAt = time.Time{}
		return nil, problem(http.StatusInternalServerError, engine.CodeFailed, a.newest().failure+"; its next user starts it again")
	}
	if running {
		a.end(a.reload, errUnused, time.Now())
	}
	a.reload = s.start(a, a.newest())
	a.reload.isReload = true
	return a.reload, nil
}
