package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

// rowsFrom returns an export response with entries of the given revisions, complete up to revision end. If end is 0, the response
// is truncated.
func rowsFrom(t *testing.T, end uint64, revisions ...uint64) answer {
	t.Helper()
	text := lines(t, revisions...)
	if end > 0 {
		text += fmt.Sprintf(`{"end":%d}`+"\n", end)
	}
	return answer{status: 200, body: []byte(text)}
}

// lines returns audit entries of the given revisions in export format.
func lines(t *testing.T, revisions ...uint64) string {
	t.Helper()
	var b strings.Builder
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	for _, rev := range revisions {
		if err := enc.Encode(api.Audit{Revision: rev, At: testNow(), Actor: "token:<a>", Result: api.AuditDone}); err != nil {
			t.Fatal(err)
		}
	}
	return b.String()
}

func TestExportContinuesTheFile(t *testing.T) {
	whole := lines(t, 3, 5)
	for name, c := range map[string]struct {
		before string // the file's initial content, or "-" if it does not exist
		after  int
		want   string
	}{
		"a new file": {"-", 0, lines(t, 9)}, "an empty one": {"", 0, lines(t, 9)}, "some rows": {whole, 5, whole + lines(t, 9)},
		"a torn row": {whole + lines(t, 7)[:40], 5, whole + lines(t, 9)}, "a torn row alone": {lines(t, 7)[:40], 0, lines(t, 9)},
		"a few bytes of a row": {whole + `{"rev`, 5, whole + lines(t, 9)},
		"something else":       {"root:x:0:0\n", -1, "root:x:0:0\n"}, "something else, torn": {whole + "root", -1, whole + "root"},
		"much": {strings.Repeat(whole, 5000), 5, strings.Repeat(whole, 5000) + lines(t, 9)},
	} {
		t.Run(name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			api.on("GET /v1/audit/export", rowsFrom(t, 12, 9))
			path := filepath.Join(t.TempDir(), "audit.jsonl")
			if c.before != "-" {
				if err := os.WriteFile(path, []byte(c.before), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			got := runCommand(t, f, api, "audit", "export", "--to", path)
			if received := fmt.Sprintf("after=%d\n", c.after); c.after >= 0 != strings.Contains(got, received) {
				t.Errorf("want %s: %s", received, got)
			}
			if b, err := os.ReadFile(path); err != nil || string(b) != c.want {
				t.Errorf("%v: the file holds %.200q, want %.200q", err, b, c.want)
			}
		})
	}
}

// TestExportFollows checks that no entry is lost or repeated after a truncated response or a loss of quorum.
func TestExportFollows(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	client.on("GET /v1/audit/export", rowsFrom(t, 3, 1, 2), rowsFrom(t, 0, 5), refused(503, api.CodeNoQuorum, "no quorum", ""), rowsFrom(t, 9, 6),
		refused(403, api.CodeDenied, "the token was revoked", ""))
	got := runCommand(t, f, client, "audit", "export", "--follow", "--since", "2h")
	if f.out.String() != lines(t, 1, 2, 5, 6) || !strings.Contains(got, "exit 5") {
		t.Errorf("%s", got)
	}
	for _, received := range []string{"after=0&since=2h\n", "after=3&index=3&wait=55s\n", "after=5&index=5&wait=55s\n", "after=9&index=9&wait=55s\n"} {
		if !strings.Contains(got, received) {
			t.Errorf("not asked for %s", received)
		}
	}
}

func TestInterruptedExportShowsTheRevision(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	api.on("GET /v1/audit/export", rowsFrom(t, 3, 1))
	f.signal <- syscall.SIGTERM
	got := runCommand(t, f, api, "audit", "export", "--follow")
	if !strings.Contains(got, "exit 0") || !strings.Contains(got, "to continue: --after ") {
		t.Errorf("%s", got)
	}
}

func TestAuditFollow(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	client.fill()
	client.on("GET /v1/audit/export", rowsFrom(t, 900, 850), refused(403, api.CodeDenied, "the token was revoked", ""))
	golden(t, filepath.Join("commands", "audit-follow.txt"), runCommand(t, f, client, "audit", "list", "--follow", "--limit", "3"))
}

func TestSyslog(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("there are no datagram sockets in files")
	}
	path := filepath.Join(t.TempDir(), "log")
	listen := func() *net.UnixConn {
		conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	log := listen()
	out, err := dialSyslog([]string{path + ".none", path}, "bi 1")
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	a := api.Audit{Revision: 7, At: testNow(), Result: api.AuditRefused}
	line, _ := auditLine(a)
	for range 2 { // syslog restarts before the second round
		if err := out.put(a, line); err != nil {
			t.Fatal(err)
		}
		b := make([]byte, 4096)
		n, err := log.Read(b)
		want := fmt.Sprintf("<84>1 2030-01-02T03:04:05.000000Z - usher %d audit - %s", os.Getpid(), bytes.TrimSpace(line))
		if err != nil || string(b[:n]) != want {
			t.Errorf("%v: %s\nwant %s", err, b[:n], want)
		}
		log.Close()
		if err := os.Remove(path); err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
		log = listen()
	}
	log.Close()
	if _, err := dialSyslog([]string{path + ".none"}, ""); err == nil || !strings.Contains(err.Error(), path+".none") {
		t.Errorf("without a log: %v", err)
	}
}
