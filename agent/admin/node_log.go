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
	// logAuditEvery is how long one row in the audit stands for all that somebody reads of a node's log. A page that
	// is renewed every few seconds would push everything else out.
	logAuditEvery = 10 * time.Minute
	// doctorTime bounds the examination of another node, which takes ten seconds at most.
	doctorTime = 12 * time.Second
)

// nodeRoutesRemote answer for other nodes than the one that is asked.
func nodeRoutesRemote() []route {
	return []route{
		readRoute("/v1/nodes/{id}/log", fsm.RoleOperator, "The last lines of a node's log, without secrets; the audit says who read them", showLog, withTables(fsm.InNodes), logQuery),
		actionRoute(http.MethodPost, "/v1/nodes/{id}/doctor", fsm.RoleOperator, "Check a node, its machine and its connections to the others", runDoctorOf, withOptionalBody),
		readRoute("/v1/snapshots", fsm.RoleViewer, "The snapshots that servers have saved by themselves, the latest first", listSnapshots, withFallback, withSoon,
			withQuery("limit", "at most so many: 1 to 1000; without it all")),
	}
}

func logQuery(r *route) {
	withQuery("level", "only this level and worse: debug, info, warn or error")(r)
	withQuery("search", "only lines in which each of these words stands, in any case")(r)
	withQuery("since", "only lines after this time (RFC 3339), or from this long ago, such as 2h")(r)
	withQuery("lines", fmt.Sprintf("at most so many, the last ones: 1 to %d, %d by default", logs.RingLines, defaultLogLines))(r)
}

// showLog writes the row in the audit first: whoever is refused there sees nothing.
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
	if !c.readLately(v, n.ID) {
		if _, err := c.propose(&fsm.ReadLog{Node: n.ID}); err != nil {
			return api.NodeLog{}, err
		}
	}
	var out api.NodeLog
	if n.ID == c.self() {
		out, err = c.ownLog()
	} else {
		err = c.askNode(n.Name, askTimeout, func(ctx context.Context, p *rpc.Client) (err error) {
			out, err = p.Log(ctx, n.ID, c.r.URL.RawQuery)
			return err
		})
	}
	out.Node = api.Ref{ID: n.ID, Name: n.Name}
	return out, err
}

// readLately reports whether the audit has a young row that the caller read this node's log.
func (c *call) readLately(v fsm.View, node peer.ID) bool {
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

func internalLog(c *call, _ api.Nothing) (api.NodeLog, error) { return c.ownLog() }

// levels are those of a log, the least first.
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

// ownLog is what this node has in memory. Secrets are taken out before anything is searched: nobody can guess at them.
func (c *call) ownLog() (api.NodeLog, error) {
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
	for _, part := range [][][]byte{lines[cut:], lines[:cut]} { // mostly the last ones are enough
		if len(part) == 0 || len(out.Lines) == f.lines {
			break
		}
		text := bytes.Join(part, []byte("\n"))
		if clean := c.s.cfg.Debug.Scrub; clean != nil {
			text = clean(text)
		}
		out.Lines = f.appendBackward(out.Lines, text)
	}
	slices.Reverse(out.Lines)
	return out, nil
}

// appendBackward appends the lines of a text that are wanted, the last one first, until there are enough.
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

// readLogLine takes a line of JSON apart. One that was too long to be kept whole is its own message.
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
			text = string(raw) // a number, or what holds several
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
	err = c.askNode(n.Name, doctorTime, func(ctx context.Context, p *rpc.Client) (err error) {
		out, err = p.Doctor(ctx, n.ID)
		return err
	})
	return out, err
}
