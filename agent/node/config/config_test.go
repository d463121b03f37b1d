package config

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func rootFacts() Facts {
	return Facts{Root: true, UserDir: "/root/.local/share", Hostname: "bi-1.example.com"}
}

func load(t *testing.T, text string) Layer {
	t.Helper()
	l, err := Load("usher.yaml", []byte(text))
	testkit.OK(t, err)
	return l
}

func TestEveryFieldCanBeSetByFlagEnvironmentAndFile(t *testing.T) {
	// Duration fields need a duration, boolean fields true or false, the others take any text.
	value := func(f Field) string {
		if f.IsBool() {
			return "true"
		}
		if _, ok := f.pointer(new(Config)).(*time.Duration); ok {
			return "7s"
		}
		return "v"
	}
	for _, f := range Fields() {
		t.Run(f.Key, func(t *testing.T) {
			file := f.Key + ": " + value(f)
			if section, name, ok := strings.Cut(f.Key, "."); ok {
				file = section + ":\n  " + name + ": " + value(f)
			}
			layers := map[Origin]Layer{
				Origin("--" + f.Flag): Flags(map[string][]string{f.Flag: {value(f)}}),
				Origin(f.Env):         Environment(func(k string) (string, bool) { return value(f), k == f.Env }),
				"usher.yaml":          load(t, file),
			}
			for origin, l := range layers {
				c, origins, err := Merge(l, Defaults(rootFacts()))
				testkit.OK(t, err)
				if got := f.texts(c); !slices.Equal(got, []string{value(f)}) {
					t.Errorf("from %s: the value is %q, want %q", origin, got, value(f))
				}
				if !strings.HasPrefix(string(origins[f.Key]), string(origin)) {
					t.Errorf("origin %q, want %q", origins[f.Key], origin)
				}
			}
		})
	}
}

func TestEveryFieldHasUniqueNamesAndHelp(t *testing.T) {
	seen := map[string]string{}
	for _, f := range Fields() {
		for _, name := range []string{f.Key, "--" + f.Flag, f.Env} {
			if other, twice := seen[name]; twice {
				t.Errorf("%s names both %s and %s, want one field", name, other, f.Key)
			}
			seen[name] = f.Key
		}
		if f.Help == "" || f.Value == "" || !strings.HasPrefix(f.Env, "USHER_") {
			t.Errorf("%s lacks help, a value's name or a variable", f.Key)
		}
	}
}

func TestFlagsOverrideEnvironmentFileAndDefaults(t *testing.T) {
	flags := Flags(map[string][]string{"bind": {":1"}})
	env := Environment(func(k string) (string, bool) {
		v, ok := map[string]string{"USHER_BIND": ":2", "USHER_DOOR": ":2", "USHER_JOIN": " a , b:1,", "USHER_NAME": ""}[k]
		return v, ok
	})
	file := load(t, "cluster: {bind: ':3', join: [x, y, z]}\ndoor: {listen: ':3'}\nnode: {name: file}\n")
	c, origins, err := Merge(flags, env, file, Defaults(rootFacts()))
	testkit.OK(t, err)
	want := Config{
		DataDir: "/var/lib/usher",
		Node:    Node{Name: "file"},
		Cluster: Cluster{Bind: ":1", Join: []string{"a", "b:1"}, ElectionTimeout: 400 * time.Millisecond},
		Door:    Door{Listen: ":2"},
		API:     API{Listen: "127.0.0.1:14748", Socket: "/run/usher/usher.sock"},
		Engine:  Engine{Health: "/"},
		Log:     Log{Level: "info", Format: "json"},
		Stop:    Stop{Timeout: 30 * time.Second},
	}
	if diff := cmp.Diff(want, c); diff != "" {
		t.Errorf("config (-want +got):\n%s", diff)
	}
	wantOrigins := map[string]Origin{
		"cluster.bind": "--bind", "door.listen": "USHER_DOOR", "cluster.join": "USHER_JOIN", "node.name": "usher.yaml:3", "log.level": "",
	}
	for key, want := range wantOrigins {
		if origins[key] != want {
			t.Errorf("%s is from %q, want %q", key, origins[key], want)
		}
	}
}

func TestDefaultSocketPathDependsOnDataDirectory(t *testing.T) {
	user := Facts{UserDir: "/home/ada/.local/share"}
	service := Facts{StateDir: "/var/lib/usher", RuntimeDir: "/run/usher"}
	dir, socket := map[string][]string{"data-dir": {"/srv/a"}}, map[string][]string{"data-dir": {"/srv/a"}, "socket": {"/tmp/s"}}
	tests := []struct {
		name  string
		facts Facts
		flags map[string][]string
		want  string
	}{
		{"system", rootFacts(), nil, "/run/usher/usher.sock"},
		{"system, own directory", rootFacts(), dir, "/srv/a/usher.sock"},
		{"user", user, nil, "/home/ada/.local/share/usher/usher.sock"},
		{"user, own directory", user, dir, "/srv/a/usher.sock"},
		{"service manager", service, nil, "/run/usher/usher.sock"},
		{"service manager, own directory", service, dir, "/run/usher/usher.sock"},
		{"said", rootFacts(), socket, "/tmp/s"},
		{"off", rootFacts(), map[string][]string{"socket": {"off"}}, ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c, _, err := Merge(Flags(tt.flags), Defaults(tt.facts))
			testkit.OK(t, err)
			if filepath.ToSlash(c.API.Socket) != tt.want {
				t.Errorf("socket %q, want %q", c.API.Socket, tt.want)
			}
		})
	}
}

func TestValuesOffAndNoneDisableAPIAndEngines(t *testing.T) {
	c, _, err := Merge(Flags(map[string][]string{"api": {"off"}, "engine": {"none"}}), Defaults(rootFacts()))
	testkit.OK(t, err)
	if c.API.Listen != "" || c.HasEngines() || c.TakesClusterEngines() {
		t.Errorf("the API listens on %q and the engines are %q, want neither", c.API.Listen, c.Engines)
	}
	if unset, _, _ := Merge(Defaults(rootFacts())); unset.Engines != nil || !unset.TakesClusterEngines() {
		t.Errorf("by default, the engines are %q, want none of its own but those that applications define", unset.Engines)
	}
	if err := c.Validate(); err != nil {
		t.Error(err)
	}
}

// The cluster's node table does not accept 17 engines on one node. Released versions nevertheless start and serve users with such a
// configuration, so Validate must keep accepting it.
func TestConfigurationWithSeventeenEnginesIsValid(t *testing.T) {
	c, _, err := Merge(Defaults(rootFacts()))
	testkit.OK(t, err)
	for i := range 17 {
		c.Engines = append(c.Engines, fmt.Sprintf("e%d=http://127.0.0.1:3838", i))
	}
	if err := c.Validate(); err != nil {
		t.Error(err)
	}
}

func TestNodeNameIsDerivedFromTheHostName(t *testing.T) {
	for in, want := range map[string]string{
		"bi-1.example.com": "bi-1", "BI_2": "bi-2", "": "", "---": "", "_x_": "x",
		strings.Repeat("a", 80): strings.Repeat("a", 63), "säule": "s-ule",
	} {
		if got := NodeName(in); got != want {
			t.Errorf("NodeName(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestPrintShowsOriginsAndHidesPasswords(t *testing.T) {
	file := load(t, "cluster:\n  join: [10.0.0.1, 10.0.0.2]\nengines:\n  - builtin\n  - shiny=http://ada:geheim@127.0.0.1:3838\nengine: {documents: /srv/docs}\nprograms: [\"a=/bin/a --b\", \"c=/bin/curl http://ada:geheim@x/\"]\n")
	flags := Flags(map[string][]string{"name": {"n1"}, "api": {"off"}})
	c, origins, err := Merge(flags, file, Defaults(rootFacts()))
	testkit.OK(t, err)
	var b bytes.Buffer
	testkit.OK(t, c.Print(&b, origins))
	testkit.Golden(t, "testdata/print.yaml", b.String())
	if strings.Contains(b.String(), "geheim") {
		t.Error("Print shows the password, want it hidden")
	}
}

func TestElectionTimeoutIsFixedOnlyIfItIsSet(t *testing.T) {
	for text, want := range map[string]bool{"node: {name: a}": false, "cluster: {election_timeout: 400ms}": true} {
		for range 2 { // The printed configuration must mean the same.
			c, origins, err := Merge(load(t, text), Defaults(rootFacts()))
			if testkit.OK(t, err); c.Cluster.FixedElection != want {
				t.Errorf("FixedElection = %v, want %v, for:\n%s", !want, want, text)
			}
			var b bytes.Buffer
			testkit.OK(t, c.Print(&b, origins))
			text = b.String()
		}
	}
}

func TestPrintedConfigurationLoadsBackUnchanged(t *testing.T) {
	flags := map[string][]string{}
	for _, f := range Fields() {
		if f.Multiple {
			flags[f.Flag] = []string{"a: b", "#c", "12"}
		} else if f.Flag == "stop-timeout" || f.Flag == "election-timeout" {
			flags[f.Flag] = []string{"1m1s"}
		} else if f.IsBool() {
			flags[f.Flag] = []string{"true"}
		} else {
			flags[f.Flag] = []string{"yes # no: " + f.Flag}
		}
	}
	c, origins, err := Merge(Flags(flags), Defaults(rootFacts()))
	testkit.OK(t, err)
	var b bytes.Buffer
	testkit.OK(t, c.Print(&b, origins))
	back, _, err := Merge(load(t, b.String()), Defaults(rootFacts()))
	testkit.OK(t, err)
	if diff := cmp.Diff(c, back); diff != "" {
		t.Errorf("printed and read back (-printed +read):\n%s\n%s", diff, &b)
	}
}

func TestInvalidFilesAreReportedWithProblemAndNextStep(t *testing.T) {
	entries, err := filepath.Glob("testdata/bad/*.yaml")
	if err != nil || len(entries) == 0 {
		t.Fatalf("Glob found no files in testdata/bad (%v), want some", err)
	}
	for _, path := range entries {
		name := filepath.Base(path)
		t.Run(strings.TrimSuffix(name, ".yaml"), func(t *testing.T) {
			text, err := os.ReadFile(path)
			testkit.OK(t, err)
			testkit.Golden(t, filepath.Join("testdata", "bad", strings.TrimSuffix(name, ".yaml")+".txt"), errorOutput(name, text))
		})
	}
}

// errorOutput is what the command shows for a bad file.
func errorOutput(name string, text []byte) string {
	l, err := Load(name, text)
	if err != nil {
		return err.Error() + "\n"
	}
	c, origins, err := Merge(l, Defaults(rootFacts()))
	if err != nil {
		return err.Error() + "\n"
	}
	if p, ok := errors.AsType[Problems](c.Validate()); ok {
		return p.Locate(origins).Error() + "\n"
	}
	return "valid\n"
}

func TestReadFileRejectsMissingAndHugeFiles(t *testing.T) {
	_, err := ReadFile(filepath.Join(t.TempDir(), "absent.yaml"))
	if !errors.Is(err, os.ErrNotExist) || !strings.Contains(err.Error(), "absent.yaml") {
		t.Errorf("ReadFile of a missing file = %v, want ErrNotExist with the file's name", err)
	}
	big := filepath.Join(t.TempDir(), "big.yaml")
	testkit.OK(t, os.WriteFile(big, bytes.Repeat([]byte("# filler\n"), MaxFileBytes/8), 0o600))
	var p Problems
	if _, err := ReadFile(big); !errors.As(err, &p) {
		t.Errorf("ReadFile of a huge file = %v, want Problems", err)
	}
}

func FuzzLoad(f *testing.F) {
	files, _ := filepath.Glob("testdata/bad/*.yaml")
	for _, path := range append(files, "testdata/print.yaml") {
		text, err := os.ReadFile(path)
		testkit.OK(f, err)
		f.Add(text)
	}
	f.Add([]byte("&a [*a]"))
	f.Add([]byte("? [a]\n: b"))
	f.Fuzz(func(t *testing.T, text []byte) {
		l, err := Load("f", text)
		if err != nil {
			return
		}
		c, origins, err := Merge(l, Defaults(Facts{}))
		if err != nil {
			return
		}
		_ = c.Validate()
		var b bytes.Buffer
		testkit.OK(t, c.Print(&b, origins))
		l2, err := Load("g", b.Bytes())
		if err != nil {
			t.Fatalf("Load of the printed configuration: %v\nprinted:\n%s", err, &b)
		}
		// Print masks the passwords in URLs, so the comparison is skipped if the text contains a URL.
		if back, _, err := Merge(l2, Defaults(Facts{})); err != nil || !strings.Contains(string(text), "://") && !cmp.Equal(c, back) {
			t.Fatalf("Merge of the printed configuration = %v, want the same configuration\nprinted:\n%s\n%s", err, &b, cmp.Diff(c, back))
		}
	})
}
