package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	defaultLogLines = 200
	// logAuditEvery is the minimum time between audit rows for the same caller reading the same node's log. Otherwise a page that
	// refreshes every few seconds would flood the audit log.
	logAuditEvery = 10 * time.Minute
	// doctorTime is the timeout for running the checks on another node, which take at most ten seconds.
	doctorTime = 12 * time.Second
)

// nodeRoutesRemote returns the routes that fetch diagnostic data from other nodes.
func nodeRoutesRemote() []route {
	return []route{
		readRoute("/v1/nodes/{id}/log", fsm.RoleOperator, "Read the last lines of a node's log, without secrets; the audit log records the access", showLog, withTables(fsm.InNodes), logQuery),
		actionRoute(http.MethodPost, "/v1/nodes/{id}/doctor", fsm.RoleOperator, "Check a node, its machine and its connections to other nodes", runDoctorOf, withOptionalBody),
		readRoute("/v1/snapshots", fsm.RoleViewer, "List the snapshots that nodes have saved automatically, newest first", listSnapshots, withFallback, withSoon,
			withQuery("limit", "maximum number of items, 1 to 1000; all by default")),
	}
}

func logQuery(r *route) {
	withQuery("level", "minimum level: debug, info, warn or error")(r)
	withQuery("search", "only lines that contain all of these words, ignoring case")(r)
	withQuery("since", "only lines after this time (RFC 3339, or a duration before now such as 2h)")(r)
	withQuery("lines", fmt.Sprintf("maximum number of lines, counted from the end: 1 to %d, %d by default", logs.RingLines, defaultLogLines))(r)
}

// showLog records the access in the audit log before it returns any lines. If that fails, the caller sees nothing.
func showLog(c *call) (api.NodeLog, error) {
	if _, err := c.logFilter(); err != nil {
		return api.NodeLog{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.NodeLog{}, err
	}
	n, err := findNode(v, c.r.PathValue("id"))
	if err != nil {
		return api.NodeLog{}, err
	}
	if !c.readRecently(v, n.ID) {
		if _, err := c.propose(&fsm.ReadLog{Node: n.ID}); err != nil {
			return api.NodeLog{}, err
		}
	}
	var out api.NodeLog
	if n.ID == c.self() {
		out, err = c.localLog()
	} else {
		err = c.callNode(n.Name, peerTimeout, func(ctx context.Context, p *rpc.Client) (err error) {
			out, err = p.Log(ctx, n.ID, c.r.URL.RawQuery)
			return err
		})
	}
	out.Node = api.Ref{ID: n.ID, Name: n.Name}
	return out, err
}

// readRecently reports whether the audit log shows that the caller recently read the given node's log.
func (c *call) readRecently(v fsm.View, node peer.ID) bool {
	who := c.caller.actor(c.self()).String()
	for a := range v.AuditBefore(math.MaxUint64) {
		if c.now().Sub(a.At.Time()) > logAuditEvery {
			return false
		}
		if a.Action == fsm.KindReadLog.String() && a.Target == string(node) && a.Actor == who && a.Code == "" {
			return true
		}
	}
	return false
}

func internalLog(c *call, _ api.Nothing) (api.NodeLog, error) { return c.localLog() }

// levels returns the log levels, least severe first.
func levels() []string { return []string{"debug", "info", "warn", "error", "fatal", "panic"} }

type logFilter struct {
	level int
	words findRequest
	since time.Time
	lines int
}

func (c *call) logFilter() (logFilter, error) {
	f := logFilter{words: findRequest{words: strings.Fields(strings.ToLower(c.param("search")))}}
	var err error
	if f.since, err = c.sinceParam(); err != nil {
		return f, err
	}
	if text := c.param("level"); text != "" {
		if f.level = slices.Index(levels()[:4], text); f.level < 0 {
			return f, invalidParameter("level", text, "use debug, info, warn or error")
		}
	}
	n, err := c.intParam("lines", logs.RingLines)
	if f.lines = int(n); n == 0 {
		f.lines = defaultLogLines
	}
	return f, err
}

// localLog returns the log lines in this node's memory. It removes secrets before it applies the search, so that searches cannot be
// used to guess them.
func (c *call) localLog() (api.NodeLog, error) {
	f, err := c.logFilter()
	if err != nil {
		return api.NodeLog{}, err
	}
	show := c.s.cfg.Debug.Logs
	if show == nil {
		return api.NodeLog{}, notFound("this agent does not keep its log")
	}
	lines, before := show()
	out, cut := api.NodeLog{Lines: []api.LogLine{}, Before: before}, max(0, len(lines)-f.lines)
	for _, part := range [][][]byte{lines[cut:], lines[:cut]} { // The newest lines are usually enough.
		if len(part) == 0 || len(out.Lines) == f.lines {
			break
		}
		text := bytes.Join(part, []byte("\n"))
		text = c.s.cfg.Debug.Scrub(text)
		out.Lines = f.appendBackward(out.Lines, text)
	}
	slices.Reverse(out.Lines)
	return out, nil
}

// appendBackward appends the matching lines of text to dst, last line first, until the limit is reached.
func (f logFilter) appendBackward(dst []api.LogLine, text []byte) []api.LogLine {
	for _, line := range slices.Backward(bytes.Split(text, []byte("\n"))) {
		if len(dst) == f.lines {
			break
		}
		if len(line) == 0 || !f.words.matches(string(line)) {
			continue
		}
		if l := readLogLine(line); slices.Index(levels(), l.Level) >= f.level && (f.since.IsZero() || l.At.After(f.since)) {
			dst = append(dst, l)
		}
	}
	return dst
}

// readLogLine parses a JSON log line. A line that does not parse, because it was truncated, becomes the message.
func readLogLine(line []byte) api.LogLine {
	var fields map[string]json.RawMessage
	out := api.LogLine{Level: "info"}
	if json.Unmarshal(line, &fields) != nil {
		out.Message = strings.ToValidUTF8(string(line), "\uFFFD")
		return out
	}
	for key, to := range map[string]any{"time": &out.At, "level": &out.Level, "message": &out.Message} {
		if raw, ok := fields[key]; ok && json.Unmarshal(raw, to) == nil {
			delete(fields, key)
		}
	}
	for key, raw := range fields {
		var text string
		if json.Unmarshal(raw, &text) != nil {
			text = string(raw) // a number, an array or an object
		}
		if out.Fields == nil {
			out.Fields = map[string]string{}
		}
		out.Fields[key] = text
	}
	return out
}

func runDoctorOf(c *call, in api.Nothing) (api.Doctor, error) {
	n, err := findNode(c.s.cfg.Backend.View(), c.r.PathValue("id"))
	if err != nil {
		return api.Doctor{}, err
	}
	if n.ID == c.self() {
		return runDoctor(c, in)
	}
	var out api.Doctor
	err = c.callNode(n.Name, doctorTime, func(ctx context.Context, p *rpc.Client) (err error) {
		out, err = p.Doctor(ctx, n.ID)
		return err
	})
	return out, err
}
