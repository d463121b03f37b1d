package clustertest

import (
	"bufio"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// A duplicate key in a log line is ambiguous: programs would read one value and people the other.
func TestLogLinesHaveNoDuplicateKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := new(syncBuffer)
		c := New(t, 3, func(n *Node) { n.Log = log })
		l := c.WaitCentral()
		_, err := l.API().SetSetting(t.Context(), "log.level", "debug")
		testkit.OK(t, err)
		_, err = l.API().PutTask(t.Context(), "often", api.TaskSpec{Document: "sales", Every: api.Duration(time.Minute)})
		testkit.OK(t, err)
		time.Sleep(2 * time.Minute)
		l.Crash()
		c.WaitCentral(l)
		for _, n := range c.Up() {
			n.Stop()
		}
		log.mu.Lock() // goroutines of the crashed agent may still write
		defer log.mu.Unlock()
		seen := map[string]bool{}
		for line := range strings.Lines(log.b.String()) {
			for _, key := range duplicateKeys(t, line) {
				if !seen[key] {
					t.Errorf("the key %s occurs twice in %s, want it once", key, line)
				}
				seen[key] = true
			}
		}
		if log.b.Len() == 0 {
			t.Error("the log is empty, want lines to check")
		}
	})
}

// duplicateKeys lists the keys that a JSON object has more than once.
func duplicateKeys(t *testing.T, object string) []string {
	t.Helper()
	d := json.NewDecoder(strings.NewReader(object))
	if _, err := d.Token(); err != nil {
		t.Fatalf("parse the log line %s: %v", object, err)
	}
	var out []string
	seen := map[string]bool{}
	for d.More() {
		key, err := d.Token()
		var value json.RawMessage
		if err == nil {
			err = d.Decode(&value)
		}
		if err != nil {
			t.Fatalf("parse the log line %s: %v", object, err)
		}
		if name, _ := key.(string); seen[name] {
			out = append(out, name)
		} else {
			seen[name] = true
		}
	}
	return out
}

// metric returns the value of one of the node's series, or -1 if there is none.
func (c *Cluster) metric(n *Node, name string) float64 {
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return n.Host.DialContext(ctx, "unix", n.Config.API.Socket)
		}}}
	resp, err := client.Get("http://localhost/metrics")
	if err != nil {
		c.T.Errorf("metrics of %s: %v", n.Name, err)
		return -1
	}
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		if text, ok := strings.CutPrefix(lines.Text(), name+" "); ok {
			v, err := strconv.ParseFloat(text, 64)
			if err != nil {
				c.T.Errorf("metric %s of %s: %v", name, n.Name, err)
			}
			return v
		}
	}
	return -1
}
