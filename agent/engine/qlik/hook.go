package qlik

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/rawio"
)

const (
	maxHookBody    = 64 << 10
	maxHookEngines = 256
	hookTimeout    = 10 * time.Second
)

// Hook is a load-balancing module for Qlik Sense's proxy. It serves POST /APPLICATION/loadbalancing/prioritize.
type Hook struct {
	Nodes func() []*fsm.Node
	Rank  func(context.Context, Query) (Ranking, error)
	Log   zerolog.Logger
}

// Query asks on which of some nodes a user should open an app.
type Query struct {
	Application string // the name of usher's application
	App, User   string // Qlik Sense's app and user; either may be empty
	Nodes       []peer.ID
}

// Ranking lists the nodes that accept new sessions, best first, those that do not, and those that a rule excludes.
type Ranking struct{ Open, Closed, RuledOut []peer.ID }

// priorities is the body of both the request and the response.
type priorities struct {
	App     *string  `json:"AppName"` // Qlik's proxy requires the response to repeat this value unchanged.
	Engines []string `json:"QlikSenseEngines"`
}

// Serve serves the hook until ctx ends.
func (h Hook) Serve(ctx context.Context, ln net.Listener) error {
	// Limit the log's rate, because a problem repeats with every user.
	h.Log = h.Log.Sample(&zerolog.BurstSampler{Burst: 5, Period: time.Minute})
	s := &http.Server{
		Handler: h, ReadHeaderTimeout: hookTimeout, ReadTimeout: hookTimeout, WriteTimeout: hookTimeout, IdleTimeout: 5 * time.Minute,
		ErrorLog: logs.Std(h.Log, zerolog.DebugLevel),
	}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	if err := s.Serve(rawio.Tolerant(ln)); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// ServeHTTP implements http.Handler.
func (h Hook) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	base, ok := strings.CutSuffix(path.Clean(r.URL.Path), "/loadbalancing/prioritize")
	if !ok || r.Method != http.MethodPost {
		http.Error(w, "Use POST /APPLICATION/loadbalancing/prioritize.", http.StatusNotFound)
		return
	}
	var p priorities
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxHookBody)).Decode(&p)
	if err != nil || p.Engines == nil || len(p.Engines) > maxHookEngines {
		h.Log.Warn().Err(err).Msg("invalid load-balancing request")
		http.Error(w, "Send at most 64 KiB of JSON with AppName and up to 256 QlikSenseEngines.", http.StatusBadRequest)
		return
	}
	q := Query{Application: cmp.Or(strings.TrimPrefix(base, "/"), fsm.DefaultApplication), User: userOf(r.Header.Get("X-Qlik-User"))}
	// The hub is not treated as an app, or all users' hubs would share one engine.
	if p.App != nil && len(*p.App) <= engine.MaxDocumentKey && *p.App != "__hub" {
		q.App = *p.App
	}
	nodes := h.Nodes()
	for _, uri := range p.Engines {
		q.Nodes = append(q.Nodes, nodeOf(uri, nodes))
	}
	// A failure keeps the given order, because any engine serves users better than an error does.
	if ranking, err := h.Rank(r.Context(), q); err != nil {
		h.Log.Warn().Err(err).Msg("cannot rank the engines; keeping Qlik Sense's order")
	} else {
		var unknown []string
		if p.Engines, unknown = ranking.order(p.Engines, q.Nodes); unknown != nil {
			h.Log.Warn().Strs("engines", unknown).Str("application", q.Application).Msg("offered engines match no node of the application")
		}
	}
	w.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(w).Encode(p); err != nil {
		h.Log.Debug().Err(err).Msg("cannot send the load-balancing response")
	}
}

// order sorts engines by their nodes, where nodes[i] is the node of engines[i]. Nodes that accept new sessions come first, then unknown
// nodes, and those that accept no sessions come last. It drops the engines that a rule excludes.
func (r Ranking) order(engines []string, nodes []peer.ID) (sorted, unknown []string) {
	sorted, rank := []string{}, map[string]int{}
	for i, uri := range engines {
		switch at := slices.Index(r.Open, nodes[i]); {
		case at >= 0:
			rank[uri] = at
		case slices.Contains(r.Closed, nodes[i]):
			rank[uri] = len(r.Open) + 1
		case slices.Contains(r.RuledOut, nodes[i]):
			continue
		default:
			rank[uri], unknown = len(r.Open), append(unknown, uri)
		}
		sorted = append(sorted, uri)
	}
	slices.SortStableFunc(sorted, func(a, b string) int { return cmp.Compare(rank[a], rank[b]) })
	return sorted, unknown
}

// nodeOf returns the node that an engine's URI names, or "". A name without a domain matches if only one node has it.
func nodeOf(uri string, nodes []*fsm.Node) peer.ID {
	if !strings.Contains(uri, "//") {
		uri = "//" + uri
	}
	u, err := url.Parse(strings.ToLower(uri))
	if err != nil || u.Hostname() == "" {
		return ""
	}
	host := strings.TrimSuffix(u.Hostname(), ".")
	var similar []peer.ID
	for _, n := range nodes {
		if addr, _, _ := net.SplitHostPort(n.Addr); host == n.Name || host == addr {
			return n.ID
		}
		if net.ParseIP(host) == nil && (strings.HasPrefix(host, n.Name+".") || strings.HasPrefix(n.Name, host+".")) {
			similar = append(similar, n.ID)
		}
	}
	if len(similar) != 1 {
		return ""
	}
	return similar[0]
}

// userOf converts "UserDirectory=CORP; UserId=ada" to CORP\ada. It returns "" if a part is missing.
func userOf(header string) string {
	parts := map[string]string{}
	for part := range strings.SplitSeq(header, ";") {
		key, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		if plain, err := url.PathUnescape(value); err == nil {
			value = plain
		}
		parts[strings.ToLower(key)] = value
	}
	if parts["userdirectory"] == "" || parts["userid"] == "" {
		return ""
	}
	return parts["userdirectory"] + `\` + parts["userid"]
}
