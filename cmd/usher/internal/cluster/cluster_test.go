package cluster

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/clusterfile"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func TestSyslogExportSurvivesARestartOfSyslog(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("there are no datagram sockets in files")
	}
	path := filepath.Join(t.TempDir(), "log")
	listen := func() *net.UnixConn {
		conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
		testkit.OK(t, err)
		return conn
	}
	log := listen()
	out, err := dialSyslog([]string{path + ".none", path}, "bi 1")
	testkit.OK(t, err)
	defer out.Close()
	a := api.Audit{Revision: 7, At: commandtest.Now(), Result: api.AuditRefused}
	line, _ := auditLine(a)
	for range 2 { // syslog restarts before the second round
		testkit.OK(t, out.put(a, line))
		b := make([]byte, 4096)
		n, err := log.Read(b)
		want := fmt.Sprintf("<84>1 2030-01-02T03:04:05.000000Z - usher %d audit - %s", os.Getpid(), bytes.TrimSpace(line))
		if err != nil || string(b[:n]) != want {
			t.Errorf("syslog received %s (%v)\nwant %s", b[:n], err, want)
		}
		log.Close()
		if err := os.Remove(path); err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
		log = listen()
	}
	log.Close()
	if _, err := dialSyslog([]string{path + ".none"}, ""); err == nil || !strings.Contains(err.Error(), path+".none") {
		t.Errorf("dialSyslog without a socket = %v, want an error that names the path", err)
	}
}

func TestSettingChangesListsOnlyChangedWatchedKeys(t *testing.T) {
	set := func(key, value, source string, modified uint64) api.Setting {
		return api.Setting{Key: key, Value: value, Source: source, Row: api.Row{Modified: modified}}
	}
	before := ByKey([]api.Setting{set("a", "1", "default", 0), set("b", "2", "cluster", 5), set("c", "3", "cluster", 6)})
	now := ByKey([]api.Setting{set("c", "0", "default", 0), set("a", "9", "cluster", 7), set("b", "2", "cluster", 5)})
	var got []string
	for _, ch := range settingChanges(before, now, nil) {
		got = append(got, ch.Key+":"+ch.Old+">"+ch.Value)
	}
	if s := strings.Join(got, " "); s != "a:1>9 c:3>0" {
		t.Errorf("settingChanges = %s, want a:1>9 c:3>0", s)
	}
	if got := settingChanges(before, now, []string{"b"}); len(got) != 0 {
		t.Errorf("settingChanges for an unchanged key = %v, want none", got)
	}
	if got := settingChanges(nil, now, nil); len(got) != 0 {
		t.Errorf("settingChanges for the first response = %v, want none", got)
	}
}

// Values are taken as written, not as YAML would interpret them.
func TestSettingImportKeepsValuesAsWritten(t *testing.T) {
	s, err := clusterfile.ParseSettings([]byte("settings: {a: 010, b: 2022-11-28, c: yes, d: '5', e: 1_000, f: 1.10, g: &x 0x1F, h: *x}"))
	want := map[string]string{"a": "010", "b": "2022-11-28", "c": "yes", "d": "5", "e": "1_000", "f": "1.10", "g": "0x1F", "h": "0x1F"}
	if diff := cmp.Diff(want, s.Settings); diff != "" || err != nil {
		t.Errorf("ParseSettings: %v (-want +got):\n%s", err, diff)
	}
}

// Errors in a settings file are described in terms of the file, not of Go.
func TestSettingImportExplainsMalformedFiles(t *testing.T) {
	for text, want := range map[string]string{
		"a: 1":                         `line 1: "a" is not a key of an export`,
		"settings: {a: b}\nsetings: 1": `line 2: "setings" is not a key of an export`,
		"[a, b]":                       "line 1: keys and values are expected here",
		"a":                            "line 1: keys and values are expected here",
		"settings: {}\nsettings: {}":   "line 2: settings is already set in line 1",
		"settings: {}\n---\nsettings:": "line 2: a second document begins here",
		"settings: [a]":                "the key settings is missing",
		"# nothing":                    "the file is empty",
		"null":                         "the file is empty",
		"settings: {}\nreset: true":    "",
	} {
		_, err := clusterfile.ParseSettings([]byte(text))
		if want == "" && err != nil ||
			want != "" && (err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "type")) {
			t.Errorf("ParseSettings(%q) = %v, want %q without Go's types", text, err, want)
		}
	}
}

func TestSettingImportAcceptsListsAndYes(t *testing.T) {
	s, err := clusterfile.ParseSettings([]byte("settings: {door.allow_networks: [10.0.0.0/8, 192.0.2.0/24], log.archive: Yes}"))
	if got := s.Settings; err != nil || got["door.allow_networks"] != "10.0.0.0/8,192.0.2.0/24" || got["log.archive"] != "true" {
		t.Errorf("ParseSettings = %v, %v; want a comma-separated list and true", got, err)
	}
}

func TestSecretThatYAMLWouldTruncateIsReported(t *testing.T) {
	for value, shortened := range map[string]bool{
		"!Winter 2031": true, "&Tr0ub4dor x": true, "! x": true, "!!Winter 2031": true, "Winter #2031": true, "!Winter '2031'": true,
		"'!Winter 2031'": false, `"&a #b"`: false, "Win!ter&2031#": false,
		"x # rotated in May": false, "!!binary eA==": false, "|\n  !x": false,
	} {
		file := []byte("\ufeffuser/a: b\r\nuser/j\u00fcrgen: " + value + "\n")
		whole, err := yamlfile.Read(file)
		if err != nil {
			t.Fatalf("Read of the value %s = %v, want no error", value, err)
		}
		if line := shortenedSecret(file, whole); (line == 2) != shortened {
			t.Errorf("the value %s is reported in line %d, want it reported in line 2: %t", value, line, shortened)
		}
	}
}
