package cluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Debug provides an agent's diagnostic data.
type Debug struct {
	// Diagnose runs the checks of usher doctor on this node.
	Diagnose func(ctx context.Context) ([]api.Line, error)
	// Reach opens a new connection to another node and closes it.
	Reach func(ctx context.Context, id peer.ID) error
	// Installation describes what a restart of this node would start.
	Installation func(ctx context.Context) api.Installation
	// Config writes the effective configuration, without secrets.
	Config func(w io.Writer) error
	// Reload reads the node's configuration again and applies it.
	Reload func(ctx context.Context) (api.ConfigReload, error)
	// Machine describes the process and its machine as JSON.
	Machine func(ctx context.Context) ([]byte, error)
	// Logs returns the last lines of the log, oldest first, and how many came before them.
	// It is nil if the agent keeps no log in memory.
	Logs func() (lines [][]byte, before uint64)
	// Scrub removes secrets from a text.
	Scrub func(text []byte) []byte
}

func (h *handlers) doctorRoutes() []rest.Route {
	return []rest.Route{
		rest.ActionRoute(http.MethodPost, "/v1/reload", fsm.RoleAdmin, "Apply the changes in this node's configuration file",
			h.reloadConfig, rest.WithOptionalBody, rest.WithoutDoor),
		rest.ActionRoute(http.MethodPost, "/v1/doctor", fsm.RoleOperator, "Check this node, its machine and its connections to other nodes",
			h.runDoctor, rest.WithOptionalBody, rest.WithAnyLevel),
		rest.ActionRoute(http.MethodPost, "/v1/nodes/{id}/doctor", fsm.RoleOperator,
			"Check a node, its machine and its connections to other nodes", h.runDoctorOf, rest.WithOptionalBody, rest.WithAnyLevel),
		rest.ReadRoute("/v1/nodes/{id}/log", fsm.RoleOperator,
			"Read the last lines of a node's log, without secrets; the audit log records the access", h.showLog,
			rest.WithTables(fsm.InNodes), logQuery, rest.WithQuery("engines", "read the archived log files of the node's engines instead")),
		rest.InternalRoute(http.MethodGet, "/v1/internal/log", "Read the last lines of this node's log, without secrets",
			h.internalLog, logQuery),
	}
}

// debugRoutes returns routes that only administrators on the agent's own machine may use. They could attach a debugger anyway.
func (h *handlers) debugRoutes() []rest.Route {
	plain := func(pattern, summary string, handle func(*rest.Call), as ...rest.Option) rest.Route {
		return rest.RawRoute(http.MethodGet, "/v1/debug/"+pattern, fsm.RoleAdmin, summary, handle, append(as, rest.WithLocalOnly)...)
	}
	return []rest.Route{
		plain("config", "Show the effective configuration as YAML, without secrets", h.debugConfig),
		plain("machine", "Describe the process and its machine", h.debugMachine),
		plain("logs", "Read the last lines of the log, one JSON object per line", h.debugLogs),
		plain("goroutines", "Dump the stacks of all goroutines", h.debugGoroutines),
		plain("heap", "Show a heap profile as text", h.debugHeap,
			rest.WithQuery("format", "pprof for the binary format, which is much smaller; text by default")),
		plain("cpu", "Record a CPU profile in pprof format", debugCPU,
			rest.WithQuery("seconds", "how long to measure, 1 to 60, 1 by default")),
	}
}

// The shortest and the longest duration of a CPU profile.
const (
	minProfile = time.Second
	maxProfile = time.Minute
)

// sendScrubbed removes secrets from body and sends it as the response.
func (h *handlers) sendScrubbed(c *rest.Call, contentType string, body []byte) {
	c.Send(http.StatusOK, contentType, h.Debug.Scrub(body))
}

const plainText = "text/plain; charset=utf-8"

func (h *handlers) debugConfig(c *rest.Call) {
	var b bytes.Buffer
	if err := h.Debug.Config(&b); err != nil {
		c.Fail(err)
		return
	}
	h.sendScrubbed(c, "application/yaml", b.Bytes())
}

func (h *handlers) reloadConfig(c *rest.Call, _ api.Nothing) (api.ConfigReload, error) {
	c.SetView(c.Backend().View())
	ctx := c.BoundedContext()
	out, err := h.Debug.Reload(ctx)
	if err != nil && ctx.Err() == nil {
		return out, rest.Invalid("the configuration was not reloaded: "+string(h.Debug.Scrub([]byte(err.Error()))),
			"correct it and reload again; until then the previous configuration stays in effect")
	}
	return out, err
}

func (h *handlers) debugMachine(c *rest.Call) {
	b, err := h.Debug.Machine(c.BoundedContext())
	if err != nil {
		c.Fail(err)
		return
	}
	h.sendScrubbed(c, "application/json", b)
}

// headerBefore is the response header with the number of log lines that are no longer in memory.
const headerBefore = "X-Usher-Lines-Before"

func (h *handlers) debugLogs(c *rest.Call) {
	show := h.Debug.Logs
	if show == nil {
		c.Fail(rest.NotFound("this agent does not keep its log"))
		return
	}
	lines, before := show()
	c.Writer.Header().Set(headerBefore, strconv.FormatUint(before, 10))
	body := bytes.Join(lines, []byte("\n"))
	if len(lines) > 0 {
		body = append(body, '\n')
	}
	h.sendScrubbed(c, "application/jsonl", body)
}

func (h *handlers) debugGoroutines(c *rest.Call) { h.profile(c, "goroutine", 2) }

// headerLiveHeap is the response header with the exact size of the live heap in bytes, of which a profile has only samples.
const headerLiveHeap = "X-Usher-Live-Heap"

// debugHeap collects the garbage first, because a profile shows the heap as of the last collection, which may be two minutes old.
func (h *handlers) debugHeap(c *rest.Call) {
	level, known := map[string]int{"": 1, "text": 1, "pprof": 0}[c.Param("format")]
	if !known {
		c.Fail(rest.InvalidParameter("format", c.Param("format"), "use text or pprof"))
		return
	}
	runtime.GC()
	runtime.GC() // the second one empties the pools of buffers
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	c.Writer.Header().Set(headerLiveHeap, strconv.FormatUint(stats.HeapAlloc, 10))
	h.profile(c, "heap", level)
}

// profile responds with a runtime profile as text or, at level 0, in pprof format, which holds only function names and counts.
func (h *handlers) profile(c *rest.Call, name string, level int) {
	var b bytes.Buffer
	if err := pprof.Lookup(name).WriteTo(&b, level); err != nil {
		c.Fail(err)
		return
	}
	if level == 0 {
		c.Send(http.StatusOK, "application/octet-stream", b.Bytes())
		return
	}
	h.sendScrubbed(c, plainText, b.Bytes())
}

// debugCPU records a CPU profile, which may take longer than callTimeout. The profile holds only function names and counts, so it
// needs no scrubbing.
func debugCPU(c *rest.Call) {
	length := minProfile
	if text := c.Param("seconds"); text != "" {
		n, err := strconv.Atoi(text)
		if length = time.Duration(n) * time.Second; err != nil || length < minProfile || length > maxProfile {
			c.Fail(rest.InvalidParameter("seconds", text, "use 1 to 60"))
			return
		}
	}
	var b bytes.Buffer
	if err := pprof.StartCPUProfile(&b); err != nil {
		c.Fail(rest.WithRetry(rest.NewProblem(http.StatusConflict, api.CodeConflict, "another profile of this agent is being taken",
			"try again in a minute")))
		return
	}
	t := time.NewTimer(length)
	defer t.Stop()
	select {
	case <-t.C:
	case <-c.Ctx.Done():
	case <-c.Stopping():
	}
	pprof.StopCPUProfile()
	if c.Ctx.Err() != nil {
		return // The client has disconnected.
	}
	c.Send(http.StatusOK, "application/octet-stream", b.Bytes())
}

// runDoctor runs all diagnostic checks. It does not change the state, but it writes a few blocks to disk and makes the other nodes
// connect to this one. It takes several seconds if they do not respond.
func (h *handlers) runDoctor(c *rest.Call, _ api.Nothing) (api.Doctor, error) {
	v := c.Backend().View()
	c.SetView(v)
	lines, err := h.Debug.Diagnose(c.BoundedContext())
	if err != nil {
		return api.Doctor{}, err
	}
	return api.Doctor{Node: rest.RefOf(v, c.Self()), At: c.Now().UTC(), Checks: rest.NonNil(lines)}, nil
}

const (
	defaultLogLines = 200
	// LogAuditEvery is the minimum time between audit rows for the same caller reading the same node's log. Otherwise a page that
	// refreshes every few seconds would flood the audit log.
	LogAuditEvery = 10 * time.Minute
	// doctorTime is the timeout for running the checks on another node, which take at most ten seconds.
	doctorTime = 12 * time.Second
)

func logQuery(r *rest.Route) {
	rest.WithQuery("level", "minimum level: debug, info, warn or error")(r)
	rest.WithQuery("search", "only lines that contain all of these words, ignoring case")(r)
	rest.WithQuery("since", "only lines after this time (RFC 3339, or a duration before now such as 2h)")(r)
	rest.WithQuery("lines",
		fmt.Sprintf("maximum number of lines, counted from the end: 1 to %d, %d by default", logs.RingLines, defaultLogLines))(r)
}

// showLog records the access in the audit log before it returns any lines. If that fails, the caller sees nothing.
func (h *handlers) showLog(c *rest.Call) (api.NodeLog, error) {
	f, err := parseLogFilter(c)
	if err != nil {
		return api.NodeLog{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.NodeLog{}, err
	}
	n, err := logOwner(v, c.Request.PathValue("id"))
	if err != nil {
		return api.NodeLog{}, err
	}
	if !readRecently(c, v, n.ID) {
		if _, err := c.Propose(&fsm.ReadLog{Node: n.ID}); err != nil {
			return api.NodeLog{}, err
		}
	}
	out, err := h.logOf(c, v, n, f)
	out.Node = n
	return out, err
}

// logOf reads a log from its node or, if that is gone, from the archive.
func (h *handlers) logOf(c *rest.Call, v fsm.View, n api.Ref, f logFilter) (out api.NodeLog, err error) {
	switch {
	case f.engines:
		return h.archivedLog(c, n.Name, logarchive.Engine, f, rest.NewProblem(http.StatusNotFound, api.CodeNotFound,
			"node "+n.Name+" has archived no engine logs",
			"turn on log.archive, and list the files under engine.logs in the node's configuration"))
	case n.ID == c.Self():
		return h.localLog(c)
	case v.Removed(n.ID):
		return h.archivedLog(c, n.Name, logarchive.Agent, f, rest.UnknownNode(n.Name))
	}
	err = c.CallNode(n.Name, rest.PeerTimeout, func(ctx context.Context, p *rpc.Client) (err error) {
		out, err = p.Log(ctx, n.ID, c.Request.URL.RawQuery)
		return err
	})
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeUnreachable {
		return h.archivedLog(c, n.Name, logarchive.Agent, f, err)
	}
	return out, err
}

// readRecently reports whether the audit log shows that the caller recently read the given node's log.
func readRecently(c *rest.Call, v fsm.View, node peer.ID) bool {
	who := c.Caller.Actor(c.Self()).String()
	for a := range v.AuditBefore(math.MaxUint64) {
		if c.Now().Sub(a.At.Time()) > LogAuditEvery {
			return false
		}
		if a.Action == fsm.KindReadLog.String() && a.Target == string(node) && a.Actor == who && a.Code == "" {
			return true
		}
	}
	return false
}

func (h *handlers) internalLog(c *rest.Call, _ api.Nothing) (api.NodeLog, error) {
	return h.localLog(c)
}

// levels returns the log levels, least severe first.
func levels() []string { return []string{"debug", "info", "warn", "error", "fatal", "panic"} }

type logFilter struct {
	level int
	words rest.FindRequest
	since time.Time
	lines int

	until   time.Time // exclusive
	engines bool
}

func parseLogFilter(c *rest.Call) (logFilter, error) {
	f := logFilter{words: rest.FindRequest{Words: strings.Fields(strings.ToLower(c.Param("search")))}}
	var err error
	if f.since, err = c.SinceParam(); err != nil {
		return f, err
	}
	if f.engines, err = c.BoolParam("engines"); err != nil {
		return f, err
	}
	if text := c.Param("level"); text != "" {
		if f.level = slices.Index(levels()[:4], text); f.level < 0 {
			return f, rest.InvalidParameter("level", text, "use debug, info, warn or error")
		}
	}
	n, err := c.IntParam("lines", logs.RingLines)
	if f.lines = int(n); n == 0 {
		f.lines = defaultLogLines
	}
	return f, err
}

// localLog returns the log lines in this node's memory, preceded by archived ones. It removes secrets before it applies the search, so
// that searches cannot be used to guess them.
func (h *handlers) localLog(c *rest.Call) (api.NodeLog, error) {
	f, err := parseLogFilter(c)
	if err != nil {
		return api.NodeLog{}, err
	}
	show := h.Debug.Logs
	if show == nil {
		return api.NodeLog{}, rest.NotFound("this agent does not keep its log")
	}
	lines, before := show()
	lines = slices.Clone(lines)
	out := api.NodeLog{Lines: []api.LogLine{}, Before: before}
	var oldest time.Time
	// Drop the lines before f.since first, because removing secrets is slow and --follow polls every second.
	lines = slices.DeleteFunc(lines, func(line []byte) bool {
		at := timeOfLine(line)
		oldest, out.Newest = cmp.Or(oldest, at), cmp.Or(at, out.Newest)
		return at.Before(f.since)
	})
	cut := max(0, len(lines)-f.lines)
	for _, part := range [][][]byte{lines[cut:], lines[:cut]} { // Search the newest lines first, because they are usually enough.
		if len(part) == 0 || len(out.Lines) == f.lines {
			break
		}
		text := bytes.Join(part, []byte("\n"))
		text = h.Debug.Scrub(text)
		out.Lines = f.appendBackward(out.Lines, text)
	}
	if f.until = oldest; f.since.Before(oldest) {
		v := c.Backend().View()
		files := logarchive.List(v, api.Ref{Name: rest.RefOf(v, c.Self()).Name}, logarchive.Agent)
		// Ignore an error of the archive, because the lines in memory are still useful. out.Reached says where the search ended.
		_ = h.appendArchived(c, &out, files, f)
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
		if at := timeOfLine(line); at.Before(f.since) || !f.until.IsZero() && (at.IsZero() || !at.Before(f.until)) {
			continue
		}
		if len(line) == 0 || !f.words.Matches(string(line)) {
			continue
		}
		if l := readLogLine(line); slices.Index(levels(), l.Level) >= f.level && (f.since.IsZero() || l.At.After(f.since)) {
			dst = append(dst, l)
		}
	}
	return dst
}

// timeOfLine finds a line's time without parsing the line. It returns zero if there is none.
func timeOfLine(line []byte) time.Time {
	_, text, _ := bytes.Cut(line, []byte(`"time":"`))
	text, _, _ = bytes.Cut(text, []byte(`"`))
	at, _ := time.Parse(time.RFC3339, string(text))
	return at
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
			text = string(raw) // The value is a number, an array or an object, so show it as JSON.
		}
		if out.Fields == nil {
			out.Fields = map[string]string{}
		}
		out.Fields[key] = text
	}
	return out
}

func (h *handlers) runDoctorOf(c *rest.Call, in api.Nothing) (api.Doctor, error) {
	n, err := rest.FindNode(c.Backend().View(), c.Request.PathValue("id"))
	if err != nil {
		return api.Doctor{}, err
	}
	if n.ID == c.Self() {
		return h.runDoctor(c, in)
	}
	var out api.Doctor
	err = c.CallNode(n.Name, doctorTime, func(ctx context.Context, p *rpc.Client) (err error) {
		out, err = p.Doctor(ctx, n.ID)
		return err
	})
	return out, err
}
