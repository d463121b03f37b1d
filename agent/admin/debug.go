package admin

import (
	"bytes"
	"net/http"
	"runtime/pprof"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// Limits for a CPU profile.
const (
	minProfile = time.Second
	maxProfile = time.Minute
)

// text removes secrets from body and sends it as the response.
func (c *call) text(contentType string, body []byte) {
	c.send(http.StatusOK, contentType, c.s.cfg.Debug.Scrub(body))
}

const plainText = "text/plain; charset=utf-8"

func debugConfig(c *call) {
	var b bytes.Buffer
	if err := c.s.cfg.Debug.Config(&b); err != nil {
		c.fail(err)
		return
	}
	c.text("application/yaml", b.Bytes())
}

func debugMachine(c *call) {
	b, err := c.s.cfg.Debug.Machine(c.boundedContext())
	if err != nil {
		c.fail(err)
		return
	}
	c.text("application/json", b)
}

// headerBefore is the response header with the number of log lines that are no longer in memory.
const headerBefore = "X-Usher-Lines-Before"

func debugLogs(c *call) {
	show := c.s.cfg.Debug.Logs
	if show == nil {
		c.fail(notFound("this agent does not keep its log"))
		return
	}
	lines, before := show()
	c.w.Header().Set(headerBefore, strconv.FormatUint(before, 10))
	body := bytes.Join(lines, []byte("\n"))
	if len(lines) > 0 {
		body = append(body, '\n')
	}
	c.text("application/jsonl", body)
}

func debugGoroutines(c *call) { c.profile("goroutine", 2) }

func debugHeap(c *call) { c.profile("heap", 1) }

// profile responds with a runtime profile in text format.
func (c *call) profile(name string, level int) {
	var b bytes.Buffer
	if err := pprof.Lookup(name).WriteTo(&b, level); err != nil {
		c.fail(err)
		return
	}
	c.text(plainText, b.Bytes())
}

// debugCPU records a CPU profile, which may take longer than callTimeout. The profile holds only function names and counts, so it
// needs no scrubbing.
func debugCPU(c *call) {
	length := minProfile
	if text := c.param("seconds"); text != "" {
		n, err := strconv.Atoi(text)
		if length = time.Duration(n) * time.Second; err != nil || length < minProfile || length > maxProfile {
			c.fail(invalidParameter("seconds", text, "use 1 to 60"))
			return
		}
	}
	var b bytes.Buffer
	if err := pprof.StartCPUProfile(&b); err != nil {
		c.fail(withRetry(problem(http.StatusConflict, api.CodeConflict, "another profile of this agent is being taken", "try again in a minute")))
		return
	}
	t := time.NewTimer(length)
	defer t.Stop()
	select {
	case <-t.C:
	case <-c.ctx.Done():
	case <-c.stopping():
	}
	pprof.StopCPUProfile()
	if c.ctx.Err() != nil {
		return // The client has disconnected.
	}
	c.send(http.StatusOK, "application/octet-stream", b.Bytes())
}

// runDoctor runs all diagnostic checks. It does not change the state, but it writes a few blocks to disk and makes the other nodes
// connect to this one. It takes several seconds if they do not respond.
func runDoctor(c *call, _ api.Nothing) (api.Doctor, error) {
	v := c.s.cfg.Backend.View()
	c.setView(v)
	lines, err := c.s.cfg.Debug.Diagnose(c.boundedContext())
	if err != nil {
		return api.Doctor{}, err
	}
	return api.Doctor{Node: refOf(v, c.self()), At: c.now().UTC(), Checks: list(lines)}, nil
}
