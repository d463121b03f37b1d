package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPrintConfig(t *testing.T) {
	f := newFixture(t)
	f.facts.UserDir = "/home/ada/.local/share"
	path := filepath.Join(t.TempDir(), "usher.yaml")
	if err := os.WriteFile(path, []byte("door: {listen: ':80'}\nlog: {level: debug}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f.vars["USHER_LOG_LEVEL"] = "warn"
	f.vars["USHER_ENGINE"] = "http://127.0.0.1:1" // the flag overrides this
	args := []string{"agent", "--print-config", "--config", path, "--engine", "http://127.0.0.1:3838", "--engine", "py=http://127.0.0.1:8888"}
	code, out, err := f.do(args...)
	golden(t, "print-config.txt", strings.ReplaceAll(transcript(args, code, out, err, ""), path, "usher.yaml"))
	if f.machine.cfg.DataDir != "" {
		t.Error("an agent was opened")
	}
	code, out, err = f.do(append(args, "--door", "nonsense")...)
	if code != exitPermanent || !strings.Contains(out, "listen: nonsense # from --door") || !strings.Contains(err, "is not a valid address") {
		t.Errorf("a bad one: exit %d\n%s%s", code, out, err)
	}
}

// A boolean flag may have a value, but does not need one.
func TestSwitchFields(t *testing.T) {
	path := filepath.Join(t.TempDir(), "usher.yaml")
	if err := os.WriteFile(path, []byte("door: {proxy_protocol: true}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, env, flag, want string
	}{
		{"file", "", "", "proxy_protocol: true # from " + path + ":1"},
		{"environment", "false", "", "proxy_protocol: false # from USHER_DOOR_PROXY_PROTOCOL"},
		{"flag", "false", "--door-proxy-protocol", "proxy_protocol: true # from --door-proxy-protocol"},
		{"flag with a value", "true", "--door-proxy-protocol=false", "proxy_protocol: false # from --door-proxy-protocol"},
		{"neither", "on", "", "\"on\" is neither true nor false"},
	} {
		f := newFixture(t)
		f.facts.UserDir, f.vars["USHER_DOOR_PROXY_PROTOCOL"] = "/home/ada/.local/share", c.env
		args := []string{"agent", "--print-config", "--config", path}
		if c.flag != "" {
			args = append(args, c.flag)
		}
		if _, out, err := f.do(args...); !strings.Contains(out+err, c.want) {
			t.Errorf("%s:\n%s%s", c.name, out, err)
		}
	}
}

func TestValidate(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	tests := []struct {
		path, want string
		code       int
	}{
		{write("good.yaml", "engines: [http://127.0.0.1:3838]\n"), "valid configuration", 0},
		{write("capitals.yaml", "door: {proxy_protocol: True}\nlog: {level: WARN}\n"), "valid configuration", 0},
		{write("bad.yaml", "engines: [http://127.0.0.1:3838, ftp://x]\ndor: 1\n"), "bad.yaml:2: dor: there is no such key", exitPermanent},
		{write("engine.yaml", "engines: [ftp://x]\ndoor: {listen: x}\n"), "engine.yaml:2: door.listen", exitPermanent},
		{write("engine2.yaml", "engines: [ftp://x]\n"), "engine2.yaml:1: engines: engine \"ftp://x\"", exitPermanent},
		{write("good.csv", "a,b\n1,2\n3,4\n"), "valid document with 2 rows", 0},
		{write("Umsätze 2026.CSV", "Monat;Umsatz\n2026.10;1.234\n"), `text, because "1.234" may be more than a thousand or not`, 0},
		{write("a;b.csv", "a\n1\n"), "the engine cannot serve a file with this name: its name has a ;", exitFailed},
		{write("bad.csv", "a,b\n1,2\n3\n"), "bad.csv: line 3", exitFailed},
		{write("tasks.yaml", "# all\ntasks:\n  a: {document: d, every: 1h}\n"), "next: usher task import " + filepath.Join(dir, "tasks.yaml") + " --dry-run checks such a file", exitFailed},
		{write("settings.json", `{"settings": {}}`), "cluster settings", exitFailed},
		{write("site.lef", "1600000000000123\nSample;;;\nPRODUCTLEVEL;50;;\nAB12-CD34-EF56-GH78-JK90\n"), "next: usher license check", exitFailed},
		{write("config.xml", "\uFEFF<?xml version=\"1.0\"?>\n<Config/>"), "next: usher import qlikview --config", exitFailed},
		{filepath.Join(dir, "absent.csv"), "no such file", exitFailed},
		{filepath.Join(dir, "absent.yaml"), "no such file or directory\nnext: specify a readable file\n", exitPermanent},
	}
	for _, tt := range tests {
		t.Run(filepath.Base(tt.path), func(t *testing.T) {
			f := newFixture(t)
			code, out, err := f.do("validate", tt.path)
			if code != tt.code || !strings.Contains(out+err, tt.want) {
				t.Errorf("exit %d, want %q:\n%s%s", code, tt.want, out, err)
			}
		})
	}
}
