//go:build unix

package demo

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func TestDemoKeepsItsOwnCopyOfTheExecutable(t *testing.T) {
	const inTemp, inCache = "temp/usher-demo-1/bin/usher", "cache/usher-demo-1/usher"
	for name, c := range map[string]struct {
		tempMode os.FileMode
		cache    string
		noExec   bool
		want     string
	}{
		"private temporary directory":     {tempMode: 0o700, cache: "cache", want: inTemp},
		"shared temporary directory":      {tempMode: 0o777, cache: "cache", want: inCache},
		"no cache directory":              {tempMode: 0o777, want: inTemp},
		"unusable cache directory":        {tempMode: 0o777, cache: "build/other-name/cache", want: inTemp},
		"programs cannot be run in there": {tempMode: 0o700, noExec: true, want: inTemp},
	} {
		t.Run(name, func(t *testing.T) {
			root, mode := t.TempDir(), os.FileMode(0o700)
			if c.noExec { // the hard link then fails the same check as on a noexec mount
				mode = 0o600
			}
			d := &demo{p: commandtest.NewFixture(t).Program, dir: filepath.Join(root, "temp", DirPrefix+"1")}
			d.p.Executable = commandtest.PutFile(t, filepath.Join(root, "build", "other-name"), "the program", mode)
			if c.cache != "" {
				d.p.CacheDir = filepath.Join(root, c.cache)
			}
			testkit.OK(t, errors.Join(os.MkdirAll(d.dir, 0o700), os.Chmod(filepath.Dir(d.dir), c.tempMode), d.installExecutable()))
			if want := filepath.Join(root, c.want); d.program != want {
				t.Errorf("the program is at %s, want %s", d.program, want)
			}
			if c.noExec {
				if target, err := os.Readlink(d.program); target != d.p.Executable {
					t.Errorf("the program links to %q (%v), want %s", target, err, d.p.Executable)
				}
			} else if err := os.Remove(d.p.Executable); err != nil { // as go clean -cache does
				t.Fatal(err)
			}
			if text, err := os.ReadFile(d.program); string(text) != "the program" {
				t.Errorf("the installed program contains %q (%v), want the original's contents", text, err)
			}
			testkit.OK(t, removeDemo(d.dir))
			for _, dir := range []string{d.dir, filepath.Dir(d.program)} {
				if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
					t.Errorf("Lstat(%s) after removeDemo = %v, want no such file", dir, err)
				}
			}
		})
	}
}

func TestDemoCopiesItsProgramOnWindows(t *testing.T) {
	d := &demo{p: commandtest.NewFixture(t).Program, dir: t.TempDir()}
	d.p.Facts.Windows, d.p.Executable = true, commandtest.PutFile(t, filepath.Join(t.TempDir(), "main.exe"), "the program", 0o700)
	testkit.OK(t, d.installExecutable())
	commandtest.PutFile(t, d.p.Executable, "overwritten", 0o700)
	if text, err := os.ReadFile(d.program); string(text) != "the program" || filepath.Base(d.program) != "usher.exe" {
		t.Errorf("%s contains %q (%v), want a usher.exe with the original contents", d.program, text, err)
	}
}

func TestRemoveDemoKeepsTheTargetOfAnUnrelatedSymlink(t *testing.T) {
	dir, other := t.TempDir(), commandtest.PutFile(t, filepath.Join(t.TempDir(), "thesis.txt"), "", 0o600)
	testkit.OK(t, errors.Join(os.Symlink(filepath.Dir(other), filepath.Join(dir, demoBin)), removeDemo(dir)))
	if _, err := os.Stat(other); err != nil {
		t.Errorf("Stat(unrelated file) after removeDemo = %v, want it kept", err)
	}
}

func TestDemoEnvSetsPath(t *testing.T) {
	temp, elsewhere := commandtest.ShortTempDir(t), t.TempDir()
	installed := commandtest.PutFile(t, filepath.Join(t.TempDir(), "usher"), "this version", 0o700)
	older := commandtest.PutFile(t, filepath.Join(t.TempDir(), "usher"), "an older version", 0o700)
	start := func(name string, base int, age time.Duration, keeps bool) *demo {
		d := &demo{p: commandtest.NewFixture(t).Program, dir: filepath.Join(temp, DirPrefix+name), base: base, began: commandtest.Ago(age)}
		d.p.Executable = installed
		err := os.Mkdir(d.dir, 0o700)
		if keeps {
			err = errors.Join(err, d.installExecutable())
		}
		guard, guardErr := OpenOrphanGuard(d.dir)
		// The address is not valid, so that demo env sends no request.
		testkit.OK(t,
			errors.Join(err, guardErr, d.writeState(&Ready{Token: name, Program: d.program, Nodes: []ReadyNode{{API: "none://"}}})))
		t.Cleanup(func() { guard.Release(time.Second) })
		return d
	}
	start("released", 1, time.Hour, false)
	first, newest := start("first", 2, time.Minute, true), start("newest", 3, time.Second, true)
	variables := func(token string) string { return "export USHER_ADDRESS=none://\nexport USHER_TOKEN=" + token + "\n" }
	path := func(d *demo) string {
		return "export PATH=" + output.ShellQuote(filepath.Dir(d.program)) + ":\"$PATH\"\n"
	}
	for name, c := range map[string]struct {
		executable, onPath, temp, flags string
		windows                         bool
		want                            string
	}{
		"no usher on the PATH":       {executable: installed, want: variables("newest") + path(newest)},
		"an older usher on the PATH": {executable: installed, onPath: older, want: variables("newest") + path(newest)},
		"this usher on the PATH":     {executable: installed, onPath: installed, want: variables("newest")},
		"printed by the first demo":  {executable: first.program, want: variables("first") + path(first)},
		"repeated":                   {executable: first.program, onPath: first.program, want: variables("first")},
		"another TMPDIR":             {executable: first.program, temp: elsewhere, want: variables("first") + path(first)},
		"--port-base decides":        {executable: first.program, flags: "--port-base 3", want: variables("newest") + path(newest)},
		"demo of a released version": {executable: installed, flags: "--port-base 1", want: variables("released")},
		"JSON": {
			executable: installed, flags: "--output json",
			want: "{\n  \"USHER_ADDRESS\": \"none://\",\n  \"USHER_TOKEN\": \"newest\"\n}\n",
		},
		"PowerShell": {executable: installed, windows: true, want: "$env:USHER_ADDRESS = 'none://'\n$env:USHER_TOKEN = 'newest'\n" +
			"$env:PATH = " + powerShellQuote(filepath.Dir(newest.program)+";") + " + $env:PATH\n"},
	} {
		t.Run(name, func(t *testing.T) {
			f := envFixture(t)
			f.Executable, f.Facts.Windows = c.executable, c.windows
			t.Setenv("PATH", strings.TrimSuffix(c.onPath, "usher"))
			t.Setenv("TMPDIR", temp)
			if c.temp != "" {
				t.Setenv("TMPDIR", c.temp)
			}
			if code, out, err := f.Do(strings.Fields("demo env " + c.flags)...); code != command.ExitDone || out != c.want {
				t.Errorf("demo env: exit %d, %q; want %q\n%s", code, out, c.want, err)
			}
		})
	}
}

func TestDemoCommandsAreQuotedForShAndPowerShell(t *testing.T) {
	for word, powerShell := range map[string]string{
		"reload-sales":          "reload-sales",
		`C:\Temp\usher.exe`:     `'C:\Temp\usher.exe'`,
		"two words":             "'two words'",
		"Ada's":                 "'Ada''s'",
		"Ada’s":                 "'Ada’’s'",
		"$HOME `id` \"x\" *;&!": "'$HOME `id` \"x\" *;&!'",
		"@a,b":                  "'@a,b'",
	} {
		d := &demo{p: commandtest.NewFixture(t).Program, program: "printf"}
		line := d.command("%s|", word)
		if out, err := exec.Command("sh", "-c", line).Output(); string(out) != word+"|" {
			t.Errorf("%s printed %q (%v), want %q", line, out, err, word+"|")
		}
		d.p.Facts.Windows = true
		if got := d.command(word); got != "& printf "+powerShell {
			t.Errorf("for PowerShell, %s is quoted as %s, want %s", word, got, powerShell)
		}
	}
}

func TestDemoRecognizesGoRun(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	for executable, want := range map[string]string{
		"/tmp/go-build123/b001/exe/usher":                        "go run ./cmd/usher demo",
		"/any/cache/ab/" + strings.Repeat("ab", 32) + "-d/usher": "go run ./cmd/usher demo",
		"/tmp/go-build123/b001/usher.test":                       "usher demo",
		"/home/ada/go/bin/usher":                                 "usher demo",
		"/home/ada/go-build/usher":                               "usher demo",
	} {
		f := envFixture(t)
		f.Executable = executable
		if _, _, err := f.Do("demo", "env"); !strings.HasSuffix(err, "next: start one with "+want+"\n") {
			t.Errorf("demo env run as %s printed %q, want the hint %q", executable, err, want)
		}
	}
}

func TestUntilOrphanedEndsWhenTheParentExits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var parent atomic.Int32
		parent.Store(100)
		ctx, stop := untilOrphaned(context.Background(), func() int { return int(parent.Load()) })
		defer stop()
		time.Sleep(time.Minute)
		if ctx.Err() != nil {
			t.Fatal("the context ended while the parent was alive")
		}
		parent.Store(1)
		time.Sleep(time.Second)
		if ctx.Err() == nil {
			t.Error("the context outlived the parent")
		}
	})
}
